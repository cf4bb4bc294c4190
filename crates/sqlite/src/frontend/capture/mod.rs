//! Replicates a database that stock SQLite writes, by reading its files from another process
//! (`docs/internals/capture.md`).
//!
//! The application's file is the *source*. Each of its transactions becomes a commit of the *mirror*, a private bound
//! database that replicates like any other.
//!
//! `start::decision`, `machine`, `evidence`, `locks`, `stray` and `hold` decide, and do no I/O. The other
//! modules serve them.

mod access;
mod advice;
mod catalog_stream;
mod ceiling;
mod closed;
mod code;
mod context;
mod directory;
pub mod evidence;
mod follower;
mod handle;
mod health;
mod history;
pub mod hold;
mod image;
mod lines;
pub mod locks;
pub mod machine;
mod mirror;
mod monitor;
mod offline;
mod open_gate;
mod pending;
mod platform;
mod queue;
mod recovery;
mod removal;
mod retention;
mod setup;
mod sleep;
mod source;
mod stage;
mod start;
mod state;
mod stray;
mod succession;
mod worker;
mod writer;

pub use crate::remote::handover::copies::host_name;
pub use crate::remote::replicator::pacer::Pacer;
pub use access::{Original, copy_access, create_directories, forget_access, restore_journal_mode, umask_for_restore};
pub use advice::{describe_stop, key_flag, quoted};
pub use catalog_stream::CatalogStream;
pub use context::{CaptureError, Event, Options};
pub use directory::DirectoryStream;
pub use handle::{Capture, Finished, Sidecar};
pub use health::{Condition, Health};
pub use history::recode_history;
pub use offline::{
    awaits_first_upload, differing_pages, explain_stop, log_changes, mirror_of, move_to_extension, source_of, status,
};
pub use pending::PendingStart;
pub use retention::Retention;
pub use setup::{ClaimGuard, FileGuard, Setup, Usage};
pub use source::read_published;
pub use start::Started;
pub use start::stream::holds_database;
pub use worker::full_comparisons;
pub use writer::{WriterRecord, WriterStream};
