//! Replicates a database that stock SQLite writes, by reading its `-wal` from another process
//! (`docs/internals/capture.md`).
//!
//! The application's file is the *source*. Each of its transactions becomes a commit of the *mirror*, a private bound
//! database that replicates like any other.
//!
//! `start::decision`, `machine`, `evidence`, `handling`, `locks`, `closing` and `hold` decide, and do no I/O. The other
//! modules serve them.

mod access;
mod advice;
mod catalog_stream;
mod ceiling;
#[cfg(target_os = "linux")]
mod close_watch;
mod closed;
mod closing;
mod code;
mod context;
mod directory;
mod emptying;
pub mod evidence;
mod frames;
mod handle;
mod handling;
mod health;
mod history;
pub mod hold;
mod image;
mod index;
mod lines;
mod lock_thread;
pub mod locks;
pub mod machine;
mod marks;
mod mirror;
mod monitor;
mod offline;
mod open_gate;
mod os;
mod pending;
mod processes;
mod queue;
mod reading;
mod removal;
mod resized;
mod retention;
mod setup;
mod sleep;
mod source;
mod start;
mod state;
mod succession;
mod tail;
mod watching;
mod worker;
mod write_counter;
mod writer;

pub use crate::remote::handover::copies::host_name;
pub use crate::remote::replicator::pacer::Pacer;
pub use access::{Original, copy_access, create_directories, forget_access, restore_journal_mode, umask_for_restore};
pub use advice::{describe_stop, key_flag, quoted};
pub use catalog_stream::CatalogStream;
pub use context::{CaptureError, Event, Options};
pub use directory::DirectoryStream;
pub use frames::read_published;
pub use handle::{Capture, Finished};
pub use handling::Sidecar;
pub use health::{Condition, Health};
pub use history::recode_history;
pub use offline::{
    awaits_first_upload, differing_pages, explain_stop, log_changes, mirror_of, move_to_extension, source_of, status,
};
pub use pending::PendingStart;
pub use retention::Retention;
pub use setup::{ClaimGuard, FileGuard, Setup, Usage};
pub use start::Started;
pub use start::stream::holds_database;
pub use writer::{WriterRecord, WriterStream};
