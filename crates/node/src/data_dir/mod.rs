//! The small files that identify a data directory: cluster file, member file and restore marker.

pub mod clock_jump;
pub mod cluster_file;
pub(crate) mod copy_marker;
mod error;
pub mod forming;
pub(crate) mod generation;
pub mod member;
pub(crate) mod move_marker;
pub(crate) mod pds_run;
pub mod pending_keys;
pub mod rehearsal;
pub mod restore_marker;
pub mod rotation;
pub(crate) mod small_file;

pub use error::OpenError;
