//! A commit arrives from SQLite.
//!
//! - `host`: the SQLite library that loaded the extension: entry points, registration, forks
//! - `vfs`: files, locks, the wal-index, commits, background checkpoints
//! - `functions`: the SQL functions
//! - `capture`: commits that stock SQLite makes in another process

pub mod capture;
pub mod functions;
pub mod host;
pub mod vfs;
