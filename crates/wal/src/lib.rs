//! The write-ahead log (WAL): one per data directory, shared by all of its partitions.
//!
//! # Purpose
//! Appends the frames of many owners in batches, and makes each batch durable with one `fdatasync`. After a crash it
//! finds which frames survived. It reclaims segments that no owner needs. `docs/formats/wal.md` describes the format.
//!
//! An *owner* is a partition or store that appends frames. An owner is *flagged* when its recorded [`Verdict`] says
//! that it may have lost frames.
//!
//! # Modules
//! - `format`: encoding and decoding; `files`: the directory
//! - `scan`, `verdicts`: recovery of one segment, and of the whole log
//! - `anchor`: a file outside the directory that reveals a rollback
//! - [`types`]: frames, locations, options and errors
//! - [`log`]: the log itself, with blocking calls and no threads or clocks
//! - [`recovered`]: the result of recovery: each owner's verdict, and the surviving frames
//! - [`reader`]: reads frames by location, from any thread
//! - [`writer`]: group commit on a writer thread
//!
//! # Invariants
//! - `write_pos >= record_pos >= flush_pos`.
//! - Every later open finds a frame that was reported durable, or flags its owner.
//! - After the first failed write or sync, no frame is written again.
//! - A segment is removed only after the state file that drops it is durable.
//!
//! # Must not depend on
//! Any workspace crate except `base` and `disk`. Payloads are opaque to it.

mod anchor;
mod compat;
mod files;
mod format;
pub mod log;
pub mod reader;
pub mod recovered;
mod scan;
pub mod types;
mod verdicts;
pub mod writer;

pub use log::Log;
pub use reader::LogReader;
pub use recovered::{LastRun, OwnerRecovery, Recovered, ReplayError, ReplayedFrame, Survivor, Verdict};
pub use types::{
    AppendError, Frame, Location, OpenError, Options, Poisoned, ReadError, ReleaseError, Released, Rollback,
};
pub use writer::{Done, Metrics, Writer, WriterHandle};

/// Runs every decoder on `bytes`, for fuzzing, and returns how many accept them. None may panic.
#[doc(hidden)]
#[must_use]
pub fn decode_anything(bytes: &[u8], offset: u64) -> usize {
    format::decode_anything(bytes, offset) + usize::from(anchor::Anchor::decode(bytes).is_some())
}
