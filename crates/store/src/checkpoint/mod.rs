//! A checkpoint moves payload from the WAL into data files and records it in the index.
//!
//! The index file is a *base* that lists all objects, followed by one *delta* of changes per checkpoint. An *extent*
//! locates part of an object's bytes, and a *run* is the consecutive blocks written for one object. The *active* data
//! file is the one that takes new runs.

mod payload;
pub(crate) mod sweep;

use crate::compaction::Relocation;
use crate::extent::{FileExtent, LogExtent};
use crate::files::{FileError, Files};
use crate::index::{self, AppendFault, Head, Position, Record, ScanError};
use crate::log::{LogError, LogSource};
use crate::options::Options;
use crate::runs::{Active, RunWriter, WriteFault};
use crate::state::State;
use bytes::Bytes;
use payload::WrittenPayload;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use sweep::Sweep;
use thiserror::Error;

/// A lookup checks a filter of each delta, and a scan holds a block of each.
const DELTAS_MAX: usize = 128;

/// Why a checkpoint failed.
#[derive(Debug, Error)]
pub enum CheckpointFault {
    /// The disk is full. Partial writes are undone, and the next checkpoint may succeed.
    #[error("{}: the disk is full", path.display())]
    Full {
        /// The file that did not grow.
        path: PathBuf,
    },
    /// The disk failed. A file whose sync failed is not written again.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// A file of the store is corrupt.
    #[error("{}: {what}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The position and the fault.
        what: String,
    },
    /// An object's payload could not be read from the WAL.
    #[error("object {object}: {source}")]
    Log {
        /// The object's key.
        object: u64,
        /// The WAL's error.
        source: LogError,
    },
}

/// A failed checkpoint. Pass it to [`crate::Store::fail_checkpoint`].
#[derive(Debug, Error)]
#[error("the checkpoint failed: {fault}")]
pub struct CheckpointError {
    /// The cause.
    pub fault: CheckpointFault,
    pub(crate) after: Box<FileState>,
}

impl CheckpointError {
    /// Whether data that it needs is corrupt, so that a retry will also fail.
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        self.is_wal_corruption() || matches!(self.fault, CheckpointFault::Damaged { .. })
    }

    /// Whether the corrupt data is in the WAL, which has the only local copy.
    #[must_use]
    pub fn is_wal_corruption(&self) -> bool {
        matches!(self.fault, CheckpointFault::Log { source: LogError::Failed(_), .. })
    }

    /// Whether the disk was full, so that a retry needs only space.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self.fault, CheckpointFault::Full { .. })
    }
}

/// The state of the store's files after a checkpoint, whether it succeeded or failed.
#[derive(Debug)]
pub(crate) struct FileState {
    pub index: Position,
    pub active: Option<Active>,
    pub next_file: u32,
    /// Data files that a failed attempt's index may reference. They stay until a later index is durable.
    pub orphans: Vec<u32>,
    /// The data files that were written, with their new sizes.
    pub file_sizes: Vec<(u32, u64)>,
}

/// The new location of an object's payload.
#[derive(Debug)]
pub(crate) struct NewExtents {
    pub key: u64,
    /// Not empty. These extents replace everything from the first one's start.
    pub added: Vec<FileExtent>,
    /// The replaced extents, if the checkpoint read them from the index instead of memory.
    pub replaced: Option<Vec<FileExtent>>,
}

/// A durable checkpoint. Pass it to [`crate::Store::finish_checkpoint`].
#[derive(Debug)]
pub struct CheckpointDone {
    pub(crate) applied: u64,
    pub(crate) new_extents: Vec<NewExtents>,
    pub(crate) after: FileState,
    pub(crate) copied_bytes: u64,
    /// Data files with an extent that could not be copied.
    pub(crate) uncompactable: Vec<u32>,
}

impl CheckpointDone {
    /// The position up to which the WAL can be released, after the store has finished the checkpoint.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Bytes of payload that were copied out of mostly dead files.
    #[must_use]
    pub fn copied_bytes(&self) -> u64 {
        self.copied_bytes
    }
}

/// What a checkpoint does for one object.
#[derive(Debug)]
pub(crate) enum Work {
    Remove {
        key: u64,
    },
    /// Bytes below `start_offset` were released. Extents before `relocations` stay, and `absorbed` extents are merged
    /// with the data from the WAL into one run.
    Store {
        key: u64,
        state: Option<State>,
        start_offset: u64,
        relocations: Vec<Relocation>,
        absorbed: Vec<FileExtent>,
    },
}

/// Each object's extents in the WAL.
pub(crate) type LogExtents = BTreeMap<u64, Vec<LogExtent>>;

/// A checkpoint whose I/O is still to be done. It can run on any thread.
pub struct Checkpoint {
    pub(crate) files: Arc<Files>,
    pub(crate) options: Options,
    pub(crate) index: Position,
    pub(crate) active: Option<Active>,
    pub(crate) next_file: u32,
    pub(crate) applied: u64,
    pub(crate) meta: Bytes,
    pub(crate) work: Vec<Work>,
    /// Compaction of objects that are not in memory.
    pub(crate) sweep: Option<Box<Sweep>>,
    pub(crate) moving: Arc<LogExtents>,
}

impl Checkpoint {
    /// Writes and syncs the data files, syncs their directory, then writes and syncs the index.
    /// # Errors
    /// The store on disk is unchanged. Whatever was written is removed or unreferenced.
    pub fn run(self, log: &dyn LogSource) -> Result<CheckpointDone, CheckpointError> {
        let mut writer = RunWriter::new(&self.files, self.options.file_bytes_max, self.active, self.next_file);
        let WrittenPayload { records, new_extents, copied_bytes, uncompactable } =
            match self.move_payload(log, &mut writer) {
                Ok(moved) => moved,
                Err((fault, reusable)) => {
                    let next_file = writer.next_file();
                    let active = writer.undo(reusable);
                    let after =
                        FileState { index: self.index, active, next_file, orphans: Vec::new(), file_sizes: Vec::new() };
                    return Err(CheckpointError { fault, after: Box::new(after) });
                }
            };
        let head = Head { applied: self.applied, meta: self.meta.clone(), file_next: writer.next_file() };
        match self.write_index(records, &head) {
            Ok(index) => {
                let active = writer.active();
                let next_file = writer.next_file();
                let file_sizes = writer.file_sizes();
                let after = FileState { index, active, next_file, orphans: Vec::new(), file_sizes };
                Ok(CheckpointDone { applied: self.applied, new_extents, after, copied_bytes, uncompactable })
            }
            Err(IndexFault { fault, index: Some(index) }) => {
                // The index on disk may reference the new data, so keep it, and never write to those files again.
                let orphans = writer.created().to_vec();
                let next_file = writer.next_file();
                let file_sizes = writer.file_sizes();
                let after = FileState { index, active: None, next_file, orphans, file_sizes };
                Err(CheckpointError { fault, after: Box::new(after) })
            }
            Err(IndexFault { fault, index: None }) => {
                let next_file = writer.next_file();
                let active = writer.undo(true);
                let after =
                    FileState { index: self.index, active, next_file, orphans: Vec::new(), file_sizes: Vec::new() };
                Err(CheckpointError { fault, after: Box::new(after) })
            }
        }
    }

    /// Appends a delta, or writes a new base once the deltas would be as large as the old one. Rewriting thus costs a
    /// constant amount per record, however many objects there are.
    fn write_index(&self, mut records: Vec<Record>, head: &Head) -> Result<Position, IndexFault> {
        // Stable, so that a removal stays before the record that creates its key again.
        records.sort_by_key(Record::key);
        let view = &self.index.view;
        let added = records.iter().map(Record::encoded_bytes).sum::<usize>();
        let allowed = view.base_bytes.clamp(self.options.index_delta_bytes_min, self.options.index_delta_bytes_max);
        if self.index.appendable && view.layers.len() <= DELTAS_MAX && self.index.delta_bytes(added as u64) <= allowed {
            self.append(&records, head)
        } else {
            self.rewrite_base(records, head)
        }
    }

    fn append(&self, records: &[Record], head: &Head) -> Result<Position, IndexFault> {
        let files = &self.files;
        let result = index::append_delta(
            &*files.disk,
            &files.directory,
            &self.index,
            records,
            head,
            self.options.index_block_bytes as usize,
        );
        let path = || index::path(&files.directory, self.index.generation());
        match result {
            Ok(position) => Ok(position),
            Err(AppendFault::Clean(error)) => Err(IndexFault { fault: io_fault(path(), error), index: None }),
            Err(AppendFault::Unknown(error)) => {
                let index = Position { appendable: false, ..self.index.clone() };
                Err(IndexFault { fault: io_fault(path(), error), index: Some(index) })
            }
        }
    }

    fn rewrite_base(&self, records: Vec<Record>, head: &Head) -> Result<Position, IndexFault> {
        let disk = &*self.files.disk;
        let directory = &self.files.directory;
        let newest = self.index.stale.iter().copied().max().unwrap_or(0).max(self.index.generation());
        let generation = newest + 1;
        let temporary = index::temporary_path(directory, generation);
        let target = (generation, self.options.index_block_bytes as usize);
        let written = index::rewrite_base(disk, directory, self.files.owner, &self.index, target, records, head);
        let base = written.map_err(|error| {
            // If this fails, the next open removes the file.
            drop(disk.remove(&temporary));
            IndexFault { fault: scan_fault(directory.clone(), error), index: None }
        })?;
        let path = index::path(directory, generation);
        let mut stale = self.index.stale.clone();
        let renamed = disk.rename(&temporary, &path).and_then(|()| disk.sync_directory(directory));
        if let Err(error) = renamed {
            stale.push(generation);
            let index = Position { appendable: false, stale, ..self.index.clone() };
            return Err(IndexFault { fault: io_fault(path, error), index: Some(index) });
        }
        stale.push(self.index.generation());
        assert!(stale.iter().all(|old| *old < generation), "only indexes older than the durable one are removed");
        // A pinned index is being copied, so it stays until a later base is written.
        if !self.files.pinned() {
            stale.retain(|old| match disk.remove(&index::path(directory, *old)) {
                Ok(()) => false,
                Err(error) => error.kind() != io::ErrorKind::NotFound,
            });
        }
        Ok(Position::of(base, stale))
    }
}

/// A failed index write. It has a position if the write may have reached the disk anyway.
struct IndexFault {
    fault: CheckpointFault,
    index: Option<Position>,
}

pub(crate) fn io_fault(path: PathBuf, source: io::Error) -> CheckpointFault {
    match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => CheckpointFault::Full { path },
        _ => CheckpointFault::Io { path, source },
    }
}

/// Also returns whether the file can still be used. After a full disk it can be truncated; after any other error, or a
/// failed sync, it cannot.
pub(crate) fn write_fault(fault: WriteFault) -> (CheckpointFault, bool) {
    let synced = !fault.sync;
    let fault = io_fault(fault.path, fault.source);
    let reusable = synced && matches!(fault, CheckpointFault::Full { .. });
    (fault, reusable)
}

pub(crate) fn file_fault(error: FileError) -> CheckpointFault {
    match error {
        FileError::Io { path, source } => io_fault(path, source),
        FileError::Corrupt { path, position, fault } => {
            CheckpointFault::Damaged { path, what: format!("byte {position}: {fault}") }
        }
        FileError::Deleted | FileError::Offloaded | FileError::Unreachable { .. } => {
            CheckpointFault::Damaged { path: PathBuf::new(), what: error.to_string() }
        }
    }
}

pub(crate) fn scan_fault(path: PathBuf, error: ScanError) -> CheckpointFault {
    match error {
        ScanError::Io(source) => io_fault(path, source),
        other => CheckpointFault::Damaged { path, what: other.to_string() },
    }
}
