//! Reading an index file from start to end, object by object.

use super::Position;
use super::block::Identity;
use super::record::{Head, Image};
use super::scan::{Scan, ScanError};
use super::table::Table;
use super::view::View;
use highwater_base::OwnerId;
use highwater_disk::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// An index file whose end and whose deltas were read, and whose base is still to be.
pub(crate) struct Opened {
    file: Arc<dyn File>,
    path: PathBuf,
    identity: Identity,
    deltas: Vec<Table>,
    pub head: Head,
    /// Number of the last whole checkpoint.
    pub checkpoint: u64,
    /// Position behind it.
    pub end: u64,
    /// Position of its first block; 0 if that is the base.
    last_start: u64,
    /// Bytes behind it, which are no part of the index.
    pub torn_bytes: u64,
}

/// Looks through an index file: where its base ends, and all that stands behind it.
/// # Errors
/// As [`Scan`] says.
pub(crate) fn open(file: Arc<dyn File>, path: PathBuf, owner: OwnerId, generation: u64) -> Result<Opened, ScanError> {
    let identity = Identity { owner, generation };
    let scan = Scan::new(&*file, identity)?;
    let (reached, deltas) = scan.deltas(scan.base_end()?)?;
    let torn_bytes = scan.file_bytes() - reached.end;
    Ok(Opened {
        path,
        identity,
        deltas,
        head: reached.head,
        checkpoint: reached.checkpoint,
        end: reached.end,
        last_start: reached.start,
        torn_bytes,
        file,
    })
}

/// What an index file was found to be.
pub(crate) struct Loaded {
    pub position: Position,
    last_start: u64,
    /// Bytes behind the last whole checkpoint, which are no part of the index.
    pub torn_bytes: u64,
}

impl Opened {
    /// Reads the base, and hands over every object in order of the keys: the base's with the deltas laid over it.
    ///
    /// # Errors
    /// Corruption, the disk's error, or what `each` returns.
    pub fn read(self, each: &mut dyn FnMut(u64, Image) -> Result<(), ScanError>) -> Result<Loaded, ScanError> {
        let (base, table) = Scan::new(&*self.file, self.identity)?.base()?;
        let layers = std::iter::once(table).chain(self.deltas).map(Arc::new).collect();
        let view = View { identity: self.identity, base_bytes: base.end, path: self.path, file: self.file, layers };
        view.objects_from(0).try_for_each(|object| object.and_then(|(key, image)| each(key, image)))?;
        let position = Position { checkpoint: self.checkpoint, end: self.end, ..Position::of(view, Vec::new()) };
        Ok(Loaded { position, last_start: self.last_start, torn_bytes: self.torn_bytes })
    }
}

impl Loaded {
    /// Makes durable what was found, and nothing else of the file.
    ///
    /// The process before may have died with its last delta in the page cache alone, even after a sync of it failed: the kernel
    /// takes such pages for written. So the delta is written again as it is, and then synced. All before it was synced well:
    /// after a failed sync nothing is appended.
    /// # Errors
    /// The disk's.
    pub fn settle(&self) -> io::Result<()> {
        let (file, end) = (&self.position.view.file, self.position.end);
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
