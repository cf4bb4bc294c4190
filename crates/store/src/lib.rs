//! Long-term storage for the payload and state of one *owner*: a Raft group or other writer that shares the WAL.
//!
//! # Purpose
//! The WAL makes writes durable; the store keeps them. An *object* is a byte sequence with a key and an opaque state,
//! such as a stream. A [`Store`] knows where each of its bytes is, in the WAL or in a data file. A [`Checkpoint`] moves
//! applied payload into data files and records it in an index, so that the WAL can be released. `docs/formats/store.md`
//! describes the format.
//!
//! # Modules
//! - [`store`]: the store as the thread that applies commands uses it; no I/O
//! - [`open`]: loads the index, cuts its torn tail and removes leftover files
//! - [`checkpoint`]: all I/O of a checkpoint, on any thread
//! - `usage`, `victims`, `compaction`: finds mostly dead files and chooses what to copy out of them
//! - [`residence`], `residents`: loads objects into memory and evicts them
//! - [`plan`], [`reader`]: plans a read, then fetches and verifies it on any thread; `buffers`: a buffer pool
//! - [`cold`]: offloads data files to an object store
//! - [`scrub`], [`mod@verify`]: verifies all data of an open store, or of a closed one
//! - [`pin`]: keeps a checkpoint's files while they are copied
//! - [`mirror`]: keeps a copy of a store's objects in files of its own, such as in a bucket
//! - [`log`]: the interface to the WAL
//! - [`options`]: sizes and limits
//! - `extent`, `data`, `runs`, `files`, `names`, `index`: extents, data files and the index
//!
//! # Invariants
//! - Payload is never held in memory.
//! - A checkpoint syncs the payload, then the directory, then the index, and only then reports success. So a crash
//!   leaves either the last reported checkpoint or the one in progress.
//! - A data file, or its offloaded object, is deleted only when a synced index no longer references it.
//! - Neither a checkpoint nor anything that a command waits for calls the object store.
//! - A file whose sync failed is not written again.
//! - An object is evicted only when the index holds its latest state. Lookup results from an older index are discarded.
//! - A corrupt block is never copied, which would give it a valid checksum.
//! - A marker is synced before a file is offloaded, and one generation of a directory never modifies another's objects.
//!
//! # Running a checkpoint
//! Call [`Store::begin_checkpoint`], then [`Checkpoint::run`] on an I/O thread, then [`Store::finish_checkpoint`] or
//! [`Store::fail_checkpoint`]. A failure loses nothing: the next checkpoint includes its work. After a success, release
//! the WAL up to [`CheckpointDone::applied`], and drop the returned [`Reclaim`] on the I/O thread.
//!
//! # Must not depend on
//! Any workspace crate except `base`, `disk` and `wal`. States and payload are opaque to it.

mod buffers;
pub mod checkpoint;
pub mod cold;
mod compaction;
mod compat;
mod data;
mod extent;
mod files;
mod index;
pub mod log;
pub mod losses;
pub mod mirror;
mod names;
pub mod open;
pub mod options;
pub mod pin;
pub mod plan;
pub mod reader;
pub mod residence;
mod residents;
mod runs;
pub mod scrub;
mod state;
pub mod store;
mod unverified;
mod usage;
pub mod verify;
mod victims;

pub use checkpoint::{Checkpoint, CheckpointDone, CheckpointError, CheckpointFault};
pub use cold::{
    ColdCandidate, ColdError, ColdPlan, ColdStore, ColdTier, Erased, Folder, GenerationId, IncomingStore, MoveError,
    UploadId, moved_files,
};
pub use data::DataFault;
pub use log::{LogError, LogSource};
pub use open::{Loaded, OpenError, Opening};
pub use options::Options;
pub use pin::{Pin, PinnedFile, blank_range};
pub use plan::ReadPlan;
pub use reader::{ReadError, StoreReader};
pub use residence::{Found, Keep, Lookup, LookupError, Residence, Visited};
pub use scrub::{Fault, IndexSlice, Pace, ScrubCursor, ScrubSlice, Scrubbed};
pub use store::{Reclaim, Store, StoreStatus};
pub use verify::{Verified, verify};

/// The format version of data files.
pub const DATA_VERSION: u16 = data::VERSION;
/// The format version of index files.
pub const INDEX_VERSION: u16 = index::VERSION;

#[doc(hidden)]
pub use cold::{Life, Outward};
