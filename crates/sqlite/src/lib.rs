//! Highwater's SQLite extension: every commit is logged locally and replicated to a stream.
//!
//! Rust applications enable the feature `rusqlite` and use the module `db`. Other programs load
//! `libhighwater_sqlite.so`. The feature `full-docs` also documents the engine, the VFS and the file formats.

// # Purpose
// A loadable extension (`libhighwater_sqlite.so`) and a Rust library. Databases bound to a stream are opened through
// its VFS, `file:app.db?vfs=highwater`; a commit is local, and one replicator per database sends it on.
//
// Binding ties a file to one stream, which has one writer at a time, here called the owner. A database becomes that by
// appending a claim with a higher epoch, which fences the previous owner. A standby only applies the owner's commits.
//
// # Modules
// A commit enters through `frontend`, is logged by `local`, and is sent by `remote`. Each layer imports only those
// below it, and lists its own modules.
// - `db`: the interface for Rust applications
// - `commands`: operations on a whole database
// - `frontend`: the VFS, the SQL functions and capture
// - `remote`: replication, restores and changes of writer
// - `local`: the engine and its log
// - `formats`: records, batches and SQLite's files
// - `sys`: SQLite's C interface, threads and forks
//
// # Invariants
// A commit is in the log before SQLite shows it to anyone, or it is rolled back. The database file changes in
// checkpoints only. No callback panics into SQLite, or writes to the standard streams. Only a standby's
// write transaction waits for the network, and for a limited time.
//
// A record is logged before its commit is published, and reaches the replicator only once the published wal-index
// covers its frame. Batches are slices of the log. Recovery finishes before SQLite opens the file; `-wal` is scratch
// space.
//
// # Must not depend on
// `wal`, `store`, `consensus`, `node`: the server's parts. Nor on a SQLite library at build time, except in `db`.

mod commands;
mod compat;
#[cfg(feature = "rusqlite")]
pub mod db;
mod formats;
mod frontend;
mod local;
mod remote;
mod sys;

pub use compat::*;
