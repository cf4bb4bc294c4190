//! Loads an index file object by object, and repairs a tail that a crash left incomplete.
//!
//! The file is a *base* that lists all objects, followed by one *delta* of changes per checkpoint.

use super::Position;
use super::block::Identity;
use super::record::{Head, ObjectEntry};
use super::scan::{Scan, ScanError};
use super::table::Table;
use super::view::View;
use highwater_base::OwnerId;
use highwater_disk::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// An index file whose deltas have been read, but not yet its base.
pub(crate) struct Opened {
    file: Arc<dyn File>,
    path: PathBuf,
    identity: Identity,
    deltas: Vec<Table>,
    pub head: Head,
    /// The number of the last complete checkpoint.
    pub checkpoint: u64,
    /// The position after it.
    pub end: u64,
    /// Position of its first block; 0 if that is the base.
    last_start: u64,
    /// The size of the torn tail after it.
    pub torn_bytes: u64,
}

/// Finds the end of an index file's base, and reads the deltas after it.
/// # Errors
/// As [`Scan::base`] and [`Scan::deltas`].
pub(crate) fn open(file: Arc<dyn File>, path: PathBuf, owner: OwnerId, generation: u64) -> Result<Opened, ScanError> {
    let identity = Identity { owner, generation };
    let scan = Scan::new(&*file, identity)?;
    let (latest, deltas) = scan.deltas(scan.base_end()?)?;
    let torn_bytes = scan.file_bytes() - latest.end;
    Ok(Opened {
        path,
        identity,
        deltas,
        head: latest.head,
        checkpoint: latest.checkpoint,
        end: latest.end,
        last_start: latest.start,
        torn_bytes,
        file,
    })
}

/// A completely read index file.
pub(crate) struct Loaded {
    pub position: Position,
    last_start: u64,
    /// The size of the torn tail after the last complete checkpoint.
    pub torn_bytes: u64,
}

impl Opened {
    /// Reads the base and calls `each` for every object in key order, with the deltas applied.
    ///
    /// # Errors
    /// Corruption, the disk's error, or what `each` returns.
    pub fn read(self, each: &mut dyn FnMut(u64, ObjectEntry) -> Result<(), ScanError>) -> Result<Loaded, ScanError> {
        let (base, table) = Scan::new(&*self.file, self.identity)?.base()?;
        let layers = std::iter::once(table).chain(self.deltas).map(Arc::new).collect();
        let view = View { identity: self.identity, base_bytes: base.end, path: self.path, file: self.file, layers };
        for object in view.objects_from(0) {
            let (key, entry) = object?;
            each(key, entry)?;
        }
        let position = Position { checkpoint: self.checkpoint, end: self.end, ..Position::of(view, Vec::new()) };
        Ok(Loaded { position, last_start: self.last_start, torn_bytes: self.torn_bytes })
    }
}

impl Loaded {
    /// Cuts off the torn tail and makes the rest durable.
    ///
    /// The last delta may exist only in the page cache. If its sync failed, the kernel considers those pages clean, so
    /// the delta is rewritten before the sync. Earlier deltas are durable, because nothing is appended after a failed
    /// sync.
    /// # Errors
    /// If a file operation fails.
    pub fn repair_tail(&self) -> io::Result<()> {
        let file = &self.position.view.file;
        let end = self.position.end;
        if self.torn_bytes > 0 {
            file.set_length(end)?;
        }
        if self.last_start > 0 {
            let mut delta = vec![0; (end - self.last_start) as usize];
            file.read_exact_at(&mut delta, self.last_start)?;
            file.write_at(&delta, self.last_start)?;
        }
        file.sync_all()
    }
}
