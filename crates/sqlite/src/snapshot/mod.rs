//! Snapshots and retention.
//!
//! A snapshot is built from the stream, not from the live file, so writers never wait for it and local corruption
//! cannot enter it. The server keeps one snapshot per stream, so ours holds up to two images: the latest for a fast
//! restore, and one at the start of the point-in-time window.

mod build;
mod policy;
mod scheduler;
mod upload;

#[doc(hidden)]
pub use policy::Facts;
pub use policy::State;
pub(crate) use scheduler::Scheduler;
pub use scheduler::snapshot;
