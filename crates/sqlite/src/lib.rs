//! Highwater's SQLite extension: every commit is logged locally and replicated to a stream.
//!
//! # Purpose
//! A loadable extension (`libhighwater_sqlite.so`) and a Rust library. Databases bound to a stream are opened through
//! its VFS, `file:app.db?vfs=highwater`; a commit is local, and one replicator per database sends it on.
//!
//! Binding ties a file to one stream, which has one writer at a time: the owner. A database becomes the owner by
//! appending a claim with a higher epoch, which fences the previous owner. A standby only applies the owner's commits.
//!
//! # Modules
//! - [`host`]: the SQLite library it is loaded into: entry points, registration, forks
//! - [`ffi`]: SQLite's C interface, written by hand
//! - [`vfs`]: the VFS: files, locks, the wal-index, the capture of commits, background checkpoints
//! - [`functions`]: the SQL functions
//! - [`engine`]: one open database: its log, checkpoints, recovery
//! - [`record`], [`log`], [`meta`]: the local file formats
//! - [`bind`]: how a database gets a stream
//! - [`batch`], [`replicator`], [`push`]: the batch format and replication
//! - [`restore`], [`verify`]: a database from its stream, and against it
//! - [`handover`]: catching up with another machine, and taking over from it
//! - [`snapshot`], [`follow`]: snapshots with retention, and read-only replicas
//! - `outbox`, `relay`: rows that become queue messages, and the task that sends them
//! - `pending`: which closed databases a process attaches, until their work is sent
//! - [`catalog`], [`branch`]: what a server reads to list or branch a database, and the client's side of a branch
//! - [`repair`]: adopting outside writes, exporting lost commits, changing the URL
//! - [`rollback`]: an earlier state as a new commit
//! - [`settings`]: the point-in-time window
//! - [`permissions`]: owner and mode of the files beside a database
//! - [`spawn`]: threads inside the application's process
//! - `shared`: what the processes of one database share
//! - `wal_format`, `journal_format`: SQLite's `-wal` and `-journal` files
//! - `guard`: locking that ignores poisoning
//!
//! # Invariants
//! A commit is in the log before SQLite shows it to anyone, or it is rolled back. The database file changes in
//! checkpoints only. No callback panics into SQLite, or writes to the standard streams. Only a standby's
//! write transaction waits for the network, and for a limited time.
//!
//! A record is logged before its commit is published, and reaches the replicator only once the published wal-index
//! covers its frame. Batches are slices of the log. Recovery finishes before SQLite opens the file; `-wal` is scratch
//! space.
//!
//! # Must not depend on
//! `wal`, `store`, `consensus`, `node`: the server's parts. Nor on a SQLite library at build time: the host brings it.

pub mod batch;
pub mod bind;
pub mod branch;
pub mod catalog;
pub mod engine;
pub mod ffi;
pub mod follow;
mod fork_generation;
pub mod functions;
mod guard;
pub mod handover;
pub mod host;
#[doc(hidden)]
pub mod journal_format;
pub mod log;
pub mod meta;
#[doc(hidden)]
pub mod outbox;
#[doc(hidden)]
pub mod pending;
pub mod permissions;
pub mod push;
pub mod record;
pub mod rejoin;
mod relay;
pub mod repair;
pub mod replicator;
pub mod restore;
pub mod rollback;
pub mod settings;
mod shared;
pub mod snapshot;
pub mod spawn;
pub mod verify;
pub mod vfs;
#[doc(hidden)]
pub mod wal_format;
