//! Reads and verifies an object's bytes from data files and the WAL, at the locations that a `ReadPlan` lists.
//!
//! An *object* is a stored byte sequence, such as a stream. The *object store* is unrelated: it is the external storage
//! to which old data files may be offloaded.

use crate::buffers;
use crate::data::{BLOCK_BYTES, DataFault};
use crate::files::{FileError, Files, READ_STEP_BYTES};
use crate::log::{LogError, LogSource};
use crate::plan::{Fragment, ReadPlan};
use bytes::Bytes;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use thiserror::Error;

/// Why a read failed.
#[derive(Debug, Error)]
pub enum ReadError {
    /// The data moved after the plan was made. Plan again.
    #[error("the data was relocated during the read")]
    Moved,
    /// The data file does not hold what the index says.
    #[error("{}, byte {position}: {fault}", path.display())]
    Damaged {
        /// The data file.
        path: PathBuf,
        /// Position of the block in it, in bytes.
        position: u64,
        /// What is wrong.
        fault: DataFault,
    },
    /// The data is in the object store, which is unavailable. It is not known to be lost, so try again.
    #[error("{object}: {why}")]
    Unreachable {
        /// The offloaded file's full URL.
        object: String,
        /// The cause.
        why: String,
    },
    /// The WAL frame is corrupt or unreadable. The message gives its location.
    #[error("{0}")]
    LogDamaged(String),
    /// The WAL read failed for another reason.
    #[error("{0}")]
    Log(String),
    /// The disk's error.
    #[error("{}: {source}", path.display())]
    Io {
        /// The data file.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
}

impl From<FileError> for ReadError {
    fn from(error: FileError) -> Self {
        match error {
            FileError::Deleted | FileError::Offloaded => Self::Moved,
            FileError::Unreachable { object, why } => Self::Unreachable { object, why },
            FileError::Corrupt { path, position, fault } => Self::Damaged { path, position, fault },
            FileError::Io { path, source } => Self::Io { path, source },
        }
    }
}

impl From<LogError> for ReadError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Reclaimed => Self::Moved,
            LogError::Failed(why) => Self::LogDamaged(why),
        }
    }
}

/// Reads the payload of one store's objects; for any thread.
#[derive(Clone)]
pub struct StoreReader {
    pub(crate) files: Arc<Files>,
    pub(crate) log: Arc<dyn LogSource>,
}

impl StoreReader {
    /// Whether this plan reads from the object store, and so may be slow.
    #[must_use]
    pub fn reads_object_store(&self, plan: &ReadPlan) -> bool {
        plan.fragments.iter().any(|fragment| match fragment {
            Fragment::File { extent, .. } => self.files.is_offloaded(extent.file),
            Fragment::Log { .. } => false,
        })
    }

    /// Reads and verifies all bytes of a plan.
    /// # Errors
    /// `Moved` if the plan is stale; otherwise the fault and its location.
    pub fn read(&self, plan: &ReadPlan) -> Result<Bytes, ReadError> {
        let small = plan.length() <= SLACK_BYTES_MAX as u64;
        if let ([Fragment::Log { source, within }], true) = (&plan.fragments[..], small) {
            return read_log(&*self.log, *source, within.clone());
        }
        let buffers = buffers::shared();
        let mut bytes = buffers.empty(capacity_bytes(plan));
        let mut scratch = buffers.filled(plan.fragments.iter().map(scratch_bytes).max().unwrap_or(0));
        for fragment in &plan.fragments {
            match fragment {
                Fragment::File { extent, range } => {
                    self.files.read(plan.object, extent, range.clone(), &mut bytes, &mut scratch)?;
                }
                Fragment::Log { source, within } => {
                    append_log(&*self.log, *source, within.clone(), &mut bytes, &mut scratch)?;
                }
            }
        }
        buffers.recycle(scratch);
        assert_eq!(bytes.len() as u64, plan.length(), "the fragments of a plan must add up to its length");
        Ok(buffers.lend(bytes))
    }
}

/// A result may keep this many extra bytes of its frame in memory, to avoid a copy.
const SLACK_BYTES_MAX: usize = 64 << 10;

/// The buffer capacity that a plan needs. WAL frames are read whole and then trimmed. A buffer that had to grow would
/// be copied, and would return to the pool oversized.
fn capacity_bytes(plan: &ReadPlan) -> usize {
    let mut at = 0;
    let mut capacity = 0;
    for fragment in &plan.fragments {
        let (bytes, read) = match fragment {
            Fragment::File { range, .. } => (range.end - range.start, range.end - range.start),
            Fragment::Log { source, within } => (u64::from(within.end - within.start), u64::from(source.length)),
        };
        capacity = capacity.max(at + read);
        at += bytes;
    }
    capacity as usize
}

/// Bytes of a file that are read at once for a fragment.
fn scratch_bytes(fragment: &Fragment) -> usize {
    match fragment {
        Fragment::File { range, .. } => READ_STEP_BYTES.min((range.end - range.start) as usize + 2 * BLOCK_BYTES),
        // Sector trailers and the frame header add less than a fortieth of the frame, plus a page.
        Fragment::Log { source, .. } => source.length as usize / 40 * 41 + (4 << 10),
    }
}

/// Appends a part of a frame's payload.
fn append_log(
    log: &dyn LogSource,
    source: highwater_wal::Location,
    within: std::ops::Range<u32>,
    out: &mut Vec<u8>,
    scratch: &mut Vec<u8>,
) -> Result<(), ReadError> {
    let at = out.len();
    let within = within.start as usize..within.end as usize;
    log.read_into(source, out, scratch)?;
    if at + within.end > out.len() {
        return Err(short_frame_error());
    }
    out.truncate(at + within.end);
    if within.start > 0 {
        out.copy_within(at + within.start.., at);
        out.truncate(at + within.len());
    }
    Ok(())
}

fn short_frame_error() -> ReadError {
    ReadError::Log("the WAL frame is shorter than its payload range".into())
}

fn read_log(
    log: &dyn LogSource,
    source: highwater_wal::Location,
    within: std::ops::Range<u32>,
) -> Result<Bytes, ReadError> {
    let payload = log.read(source)?;
    let range = within.start as usize..within.end as usize;
    if range.end > payload.len() {
        return Err(short_frame_error());
    }
    if payload.len() - range.len() > SLACK_BYTES_MAX {
        return Ok(Bytes::copy_from_slice(&payload[range]));
    }
    Ok(payload.slice(range))
}
