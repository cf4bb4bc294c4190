//! SQLite's C interface, and what the extension needs to live in another program's process.
//!
//! - `ffi`: SQLite's C interface, written by hand
//! - `fork_generation`: telling a forked child from its parent
//! - `guard`: locking that ignores poisoning
//! - `json_file`: small JSON files
//! - `permissions`: owner and mode of the files beside a database
//! - `spawn`: threads inside the application's process
//! - `stdio`: keeping files off closed standard descriptors
//! - `words`: plurals in messages

pub mod ffi;
pub(crate) mod fork_generation;
pub(crate) mod guard;
pub(crate) mod json_file;
pub mod permissions;
pub mod spawn;
pub(crate) mod stdio;
pub(crate) mod words;
