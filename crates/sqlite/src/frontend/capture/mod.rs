//! Replicates a database that stock SQLite writes, by reading its `-wal` from another process
//! (`docs/internals/capture.md`).
//!
//! The application's file is the *source*. Each of its transactions becomes a commit of the *mirror*, a private bound
//! database that replicates like any other.

mod context;
mod frames;
mod handle;
pub mod hold;
mod image;
mod index;
mod install;
mod lock_thread;
pub mod locks;
mod mirror;
mod offline;
mod os;
mod queue;
mod reconcile;
mod source;
mod start;
mod state;
mod worker;

pub use context::{CaptureError, Event, Options};
pub use frames::read_published;
pub use handle::{Capture, Finished};
pub use offline::{differing_pages, log_changes, mirror_of, move_to_extension, source_of, status};
