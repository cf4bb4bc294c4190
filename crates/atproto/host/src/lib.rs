//! The runtime of the AT Protocol Personal Data Server (PDS): its transactions, reads and firehose (event stream).
//!
//! # Purpose
//! Accepts per-account transactions from any thread and proposes them in batches to the Raft group that stores the PDS.
//! Callers, readers and firehose subscribers see a transaction only once it is durable. At startup, sends relays any
//! events they have missed. `docs/formats/pds-directory.md` describes the files.
//!
//! # Modules
//! - [`options`], [`types`], [`error`], [`pending`]: configuration, requests, errors and pending results
//! - [`host`]: the handle; [`change`], [`mod@write`], [`read`]: account changes, record writes and reads
//! - [`identity`], `key_cache`: sign-ups, handle changes and signing keys; [`import`]: repository imports
//! - [`recent`]: the records written since a revision
//! - [`takeover`]: filling a new PDS from the server that it replaces
//! - [`export`], `export_registry`: repository exports; [`fair_share`]: per-client quotas
//! - [`subscription`], `ring`: firehose subscriptions
//! - `transaction`, `slot`, `queue`, [`worker`]: building, queueing and committing transactions
//! - `blocks`, `index`, `read_cache`, `compaction`: repository block storage; `backlinks`: records by subject
//! - `index_file`, `indexer`, `contents`: the stored indexes of large accounts, their updates and their queries
//! - `maintenance`, `background`: retention, compaction and their threads; `storage`, `clock`: the replica and its time
//! - `directory`, `legacy`, `blob_import`: checks of the PDS directory, and migration from its old layout 1
//! - [`open`], [`boot`]: opening the PDS, startup announcements and restores
//! - [`witness`]: high-water marks stored outside the directory; [`restore_marker`]: declaring a restore
//! - [`backup`], [`snapshot`]: backups; [`mod@verify`], [`scrub`]: offline and online verification
//! - [`blobs`], `blob_store`, `account_blobs`: uploads, blobs and their metadata; [`key_file`]: encryption of secrets
//! - [`files`], [`layout`]: metadata files; [`status`]: statistics
//!
//! # Invariants
//! No event, row or response is visible before the WAL is synced. An account's transactions are logged in the order in
//! which they were built. A rejected transaction changes nothing. After a failed write or sync, nothing more becomes
//! visible.
//!
//! A `Host` belongs to one session and ends with it. A session is one writer's right to propose, and lasts no longer
//! than the Raft leader's term. A blob's bytes are logged before its metadata row. Backups are verified through
//! `disk::overlay`, so verification changes nothing.
//!
//! # Must not depend on
//! HTTP crates.

mod account_blobs;
mod background;
mod backlinks;
pub mod backup;
mod backup_copy;
mod blob_import;
mod blob_store;
pub mod blobs;
mod blocks;
pub mod boot;
pub mod change;
mod clock;
mod compaction;
mod compat;
mod contents;
mod directory;
pub mod error;
pub mod export;
mod export_registry;
pub mod fair_share;
pub mod files;
pub mod host;
pub mod identity;
pub mod import;
mod index;
mod index_file;
mod indexer;
mod key_cache;
pub mod key_file;
pub mod layout;
mod legacy;
mod maintenance;
pub mod open;
pub mod options;
pub mod pending;
mod queue;
pub mod read;
mod read_cache;
pub mod recent;
pub mod restore_marker;
mod ring;
pub mod scrub;
mod shared;
mod slot;
pub mod snapshot;
pub mod status;
mod storage;
pub mod subscription;
pub mod takeover;
mod transaction;
pub mod types;
pub mod verify;
pub mod witness;
pub mod worker;
pub mod write;

pub use backup::{Backup, BackupError};
pub use backup_copy::back_up_leader;
pub use boot::{Boot, Restored};
#[doc(hidden)]
pub use compat::*;
pub use error::{CommitError, CursorRefused, OpenError, ReadError, Refused, WriteRefused};
pub use export::Export;
pub use highwater_node::pds as partition;
pub use highwater_pds::lifecycle::{Announce, Change};
pub use highwater_pds::{AccessError, Authority, Caller, Unserved};
pub use host::Host;
#[doc(hidden)]
pub use index_file::is_index_header;
pub use options::{Dependencies, Options, SecretCipher};
pub use pending::Pending;
pub use restore_marker::{MarkError, forget, mark_restored};
pub use status::{Status, Subscriber};
pub use subscription::{Delivery, Subscription};
pub use types::{Action, List, Listed, NewAccount, Page, RecordWrite, WriteBatch, WriteResult, Written};
pub use verify::{Secrets, Verified, verify};
pub use worker::{Running, Worker};
