//! The index file, which stores each object's state and its extents (the locations of its bytes in data files).
//!
//! It starts with a *base* that lists all objects. Each later checkpoint appends a *delta* of its changes. Both are
//! sorted by key. Writing a new base creates a new file with a higher *generation* number.

mod block;
mod load;
pub(crate) mod memory;
mod merge;
mod record;
mod scan;
mod table;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use block::Identity;
pub use block::VERSION;
pub(crate) use load::{Loaded, Opened, open};
pub(crate) use record::{Head, ObjectEntry, Record};
pub(crate) use scan::ScanError;
pub(crate) use view::View;

use block::{ALIGNMENT, BlockWriter, Kind, Layout};
use highwater_base::OwnerId;
use highwater_disk::{Disk, File, OpenMode};
use scan::Scan;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const PREFIX: &str = "index-";
const TEMPORARY: &str = ".tmp";

/// The path of the index file of a generation.
pub(crate) fn path(directory: &Path, generation: u64) -> PathBuf {
    directory.join(file_name(generation))
}

pub(crate) fn file_name(generation: u64) -> String {
    format!("{PREFIX}{generation:016x}")
}

/// The path under which that file is written.
pub(crate) fn temporary_path(directory: &Path, generation: u64) -> PathBuf {
    directory.join(format!("{PREFIX}{generation:016x}{TEMPORARY}"))
}

/// The kind of a file name in the store's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Name {
    Generation(u64),
    Temporary,
    Other,
}

/// Parses a file name.
pub(crate) fn name(text: &str) -> Name {
    let Some(rest) = text.strip_prefix(PREFIX) else { return Name::Other };
    let (digits, temporary) = rest.strip_suffix(TEMPORARY).map_or((rest, false), |digits| (digits, true));
    let canonical = digits.len() == 16 && digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    match u64::from_str_radix(digits, 16) {
        Ok(generation) if canonical && !temporary => Name::Generation(generation),
        Ok(_) if canonical => Name::Temporary,
        _ => Name::Other,
    }
}

/// The current index file, and how far it is complete and synced.
#[derive(Debug, Clone)]
pub(crate) struct Position {
    pub view: Arc<View>,
    /// Number of the last checkpoint in it.
    pub checkpoint: u64,
    /// The position after the last complete delta.
    pub end: u64,
    /// Whether deltas may be appended. False from a failed sync until a new base replaces the file.
    pub appendable: bool,
    /// Other generations whose files may still exist.
    pub stale: Vec<u64>,
}

impl Position {
    /// The position of a new base.
    pub fn of(view: View, stale: Vec<u64>) -> Self {
        Self {
            checkpoint: view.layers[0].checkpoint,
            end: view.base_bytes,
            view: Arc::new(view),
            appendable: true,
            stale,
        }
    }

    pub fn generation(&self) -> u64 {
        self.view.identity.generation
    }

    /// Bytes of deltas after one more of `added` bytes.
    pub fn delta_bytes(&self, added: u64) -> u64 {
        self.end.next_multiple_of(ALIGNMENT) + added - self.view.base_bytes
    }
}

/// Verifies an index file up to a position.
/// # Errors
/// As [`Scan::base`] and [`Scan::deltas`].
pub(crate) fn check(file: &dyn File, position: &Position) -> Result<(), ScanError> {
    let scan = Scan::new(file, position.view.identity)?.up_to(position.end)?;
    let (latest, _) = scan.deltas(scan.base()?.0)?;
    if (latest.checkpoint, latest.end) != (position.checkpoint, position.end) {
        let what = format!("the index delta of checkpoint {} is corrupt", latest.checkpoint + 1);
        return Err(ScanError::Corrupt { position: latest.end, what });
    }
    Ok(())
}

/// Writes and syncs an index file with only a base, under its temporary name.
///
/// Blocks are about `body_bytes` long, so that a lookup reads little. The returned view reads through the same handle.
/// # Errors
/// If a file operation or `fill` fails.
pub(crate) fn write_base(
    disk: &dyn Disk,
    directory: &Path,
    owner: OwnerId,
    (generation, checkpoint): (u64, u64),
    body_bytes: usize,
    fill: impl FnOnce(&mut dyn FnMut(&Record) -> Result<(), ScanError>) -> Result<Head, ScanError>,
) -> Result<View, ScanError> {
    let temporary = temporary_path(directory, generation);
    // Remove an earlier attempt's file: a file whose sync failed is never written again.
    match disk.remove(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        _ => {}
    }
    let file = disk.open(&temporary, OpenMode::CreateNew)?;
    let identity = Identity { owner, generation };
    let mut writer = BlockWriter::new(&*file, 0, Layout { kind: Kind::Base, identity, checkpoint, body_bytes });
    let head = fill(&mut |record| Ok(writer.record(record)?))?;
    let (bytes, table) = writer.finish(&head)?;
    file.sync_all()?;
    Ok(View { identity, base_bytes: bytes, path: path(directory, generation), file, layers: vec![Arc::new(table)] })
}

/// Writes the base of `generation` under its temporary name: the index at `old`, with sorted `records` and `head` as one
/// more checkpoint.
/// # Errors
/// The disk's, or what is wrong with the old index.
pub(crate) fn rewrite_base(
    disk: &dyn Disk,
    directory: &Path,
    owner: OwnerId,
    old: &Position,
    (generation, body_bytes): (u64, usize),
    records: Vec<Record>,
    head: &Head,
) -> Result<View, ScanError> {
    write_base(disk, directory, owner, (generation, old.checkpoint + 1), body_bytes, |emit| {
        for object in old.view.objects_with(0, records) {
            let (key, entry) = object?;
            for record in entry.records(key) {
                emit(&record)?;
            }
        }
        Ok(head.clone())
    })
}

/// A failure to append a delta.
#[derive(Debug)]
pub(crate) enum AppendFault {
    /// The delta is certainly not on disk.
    Clean(io::Error),
    /// The delta may be on disk.
    Unknown(io::Error),
}

/// Appends sorted records as a delta after `position`, syncs it, and returns the new position.
///
/// A failed write is truncated away durably. After a failed sync the file must not be written again.
/// # Errors
/// The error says whether the delta may be on disk.
pub(crate) fn append_delta(
    disk: &dyn Disk,
    directory: &Path,
    position: &Position,
    records: &[Record],
    head: &Head,
    body_bytes: usize,
) -> Result<Position, AppendFault> {
    let file = disk.open(&path(directory, position.generation()), OpenMode::Write).map_err(AppendFault::Clean)?;
    let identity = position.view.identity;
    let checkpoint = position.checkpoint + 1;
    let start = position.end.next_multiple_of(ALIGNMENT);
    let layout = Layout { kind: Kind::Delta, identity, checkpoint, body_bytes };
    let mut writer = BlockWriter::new(&*file, start, layout);
    let written = records.iter().try_for_each(|record| writer.record(record)).and_then(|()| writer.finish(head));
    match written {
        Ok((end, table)) => {
            file.sync_data().map_err(AppendFault::Unknown)?;
            let mut after = Position { checkpoint, end, ..position.clone() };
            if table.blocks() > 0 {
                Arc::make_mut(&mut after.view).layers.push(Arc::new(table));
            }
            Ok(after)
        }
        Err(error) => match file.set_length(position.end).and_then(|()| file.sync_all()) {
            Ok(()) => Err(AppendFault::Clean(error)),
            Err(_) => Err(AppendFault::Unknown(error)),
        },
    }
}
