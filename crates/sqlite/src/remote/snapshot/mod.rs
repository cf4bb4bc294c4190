//! Snapshots and retention.
//!
//! A snapshot holds images of the database: the latest for a fast restore, and older ones for the point-in-time window.
//! Where the server stores chunks, the latest is copied from the local file and only its new chunks are uploaded.
//! Elsewhere the images are rebuilt from the stream and uploaded whole. Writers never wait for either.

mod build;
mod incremental;
mod live;
mod policy;
mod scheduler;
mod trial;
mod upload;
mod uploader;

#[doc(hidden)]
pub use live::LiveImage;
#[doc(hidden)]
pub use policy::PolicyInput;
pub use policy::State;
#[doc(hidden)]
pub use scheduler::owner_epoch;
pub(crate) use scheduler::{Scheduler, is_marked_damaged};
pub use scheduler::{request_repair, snapshot};
