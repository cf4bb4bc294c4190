//! Highwater's SQLite extension: every commit is logged locally and replicated to a stream.
//!
//! Rust applications enable the feature `rusqlite` and use the module `db`. Other programs load
//! `libhighwater_sqlite.so`. The feature `full-docs` also documents the engine, the VFS and the file formats.

// # Purpose
// A loadable extension (`libhighwater_sqlite.so`) and a Rust library. Databases bound to a stream are opened through
// its VFS, `file:app.db?vfs=highwater`; a commit is local, and one replicator per database sends it on.
//
// Binding ties a file to one stream, which has one writer at a time: the owner. A database becomes the owner by
// appending a claim with a higher epoch, which fences the previous owner. A standby only applies the owner's commits.
//
// # Modules
// - `db`: the interface for Rust applications
// - `host`: the SQLite library it is loaded into: entry points, registration, forks
// - `ffi`: SQLite's C interface, written by hand
// - `vfs`: the VFS: files, locks, the wal-index, the capture of commits, background checkpoints
// - `functions`: the SQL functions
// - `engine`: one open database: its log, checkpoints, recovery
// - `record`, `log`, `meta`: the local file formats
// - `types`, `layout`, `json_file`: what the engine and those formats share
// - `bind`: how a database gets a stream
// - `batch`, `replicator`, `push`: the batch format and replication
// - `restore`, `verify`: a database from its stream, and against it
// - `handover`: catching up with another machine, and taking over from it
// - `capture`: replicating a database that stock SQLite writes, from another process
// - `snapshot`, `follow`: snapshots with retention, and read-only replicas
// - `outbox`, `relay`: rows that become queue messages, and the task that sends them
// - `pending`: which closed databases a process attaches, until their work is sent
// - `catalog`, `branch`: what a server reads to list or branch a database, and the client's side of a branch
// - `repair`: adopting outside writes, exporting lost commits, changing the URL
// - `promote`: a standby becomes the writer on command
// - `rollback`: an earlier state as a new commit
// - `settings`: the point-in-time window
// - `permissions`: owner and mode of the files beside a database
// - `spawn`: threads inside the application's process
// - `shared`: what the processes of one database share
// - `wal_format`, `journal_format`: SQLite's `-wal` and `-journal` files
// - `guard`: locking that ignores poisoning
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

#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod batch;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod bind;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod branch;
#[doc(hidden)]
pub mod capture;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod catalog;
#[cfg(feature = "rusqlite")]
pub mod db;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod engine;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod ffi;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod follow;
mod fork_generation;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod functions;
mod guard;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod handover;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod host;
#[doc(hidden)]
pub mod journal_format;
mod json_file;
mod layout;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod log;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod meta;
#[doc(hidden)]
pub mod outbox;
#[doc(hidden)]
pub mod pending;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod permissions;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod promote;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod push;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod record;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod rejoin;
mod relay;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod repair;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod replicator;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod restore;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod rollback;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod settings;
mod shared;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod snapshot;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod spawn;
mod types;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod verify;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod vfs;
#[doc(hidden)]
pub mod wal_format;
