//! A running Personal Data Server: its log, its store, and what it answers.
//!
//! # Purpose
//! Takes turns of accounts from any thread, makes them durable together, and shows them only then: to those who wait, to readers,
//! and to the subscribers of the firehose. Keeps blocks and frames, finds them again, and tells relays at a start what they do
//! not know. `docs/formats/pds-directory.md` describes the directory.
//!
//! # Modules
//! - [`options`], [`types`], [`error`]: how it is kept, what is asked, why not; [`pending`]: answers that are still to come
//! - [`host`]: the handle; [`change`], [`mod@write`], [`read`], [`export`], `export_registry`: accounts, records, whole repositories
//! - [`subscription`], `ring`: following the stream
//! - [`worker`], `queue`, `turn`, `slot`: how a turn is built, becomes durable and is shown
//! - `blocks`, `index`, `windows`, `compaction`: where blocks are, and keeping few that nobody needs
//! - `checkpoint`, `helper`: background work, and its threads
//! - [`open`], [`boot`]: a start; what it tells relays; what it does with a directory that was put back
//! - [`witness`]: what is remembered where it does not go back with the directory
//! - [`backup`], [`mod@verify`]: copies of a running server, and whether a directory is whole; [`mark`]: the word that it was restored
//! - [`snapshot`]: the files of a backup; [`scrub`]: background verification
//! - [`blobs`], `account_blobs`: files of blobs, and their rows; [`seal`]: the key file, which encrypts secrets
//! - [`files`], [`layout`]: the small files of the directory; [`status`]: figures
//! - [`share`]: who holds how much of what all share
//!
//! # Invariants
//! Nobody sees a frame, a row or an answer before the log is synced. Turns of an account stand in the log in the order in which
//! they were built. A turn that is refused leaves everything as it was. After a failed write or sync nothing is shown any more.
//!
//! A blob file is durable before its row and is deleted after it, and never during an upload of the same blob. Backups
//! are verified through `disk::overlay`, so verification changes nothing.
//!
//! # Must not depend on
//! Any runtime of tasks; `node` and what stands above it; crates that speak HTTP.

mod account_blobs;
pub mod backup;
pub mod blobs;
mod blocks;
pub mod boot;
pub mod change;
mod checkpoint;
mod compaction;
pub mod error;
pub mod export;
mod export_registry;
pub mod files;
mod helper;
pub mod host;
mod index;
pub mod layout;
pub mod mark;
pub mod open;
pub mod options;
pub mod pending;
mod queue;
pub mod read;
mod ring;
pub mod scrub;
pub mod seal;
pub mod share;
mod shared;
mod slot;
pub mod snapshot;
pub mod status;
pub mod subscription;
mod turn;
pub mod types;
pub mod verify;
mod windows;
pub mod witness;
pub mod worker;
pub mod write;

pub use backup::{Backup, BackupError};
pub use boot::{Boot, Restored};
pub use error::{CursorRefused, OpenError, ReadError, Refused, Unsettled, WriteRefused};
pub use export::Export;
pub use highwater_pds::lifecycle::{Announce, Change};
pub use highwater_pds::{Asker, Authority, Unserved, Withdrawn};
pub use host::Host;
pub use mark::{MarkError, forget, mark_restored};
pub use options::{Options, Sealer, Seams};
pub use pending::Pending;
pub use status::{Status, Subscriber};
pub use subscription::{Delivery, Subscription};
pub use types::{Action, List, Listed, NewAccount, Page, RecordWrite, WriteBatch, WriteResult, Written};
pub use verify::{Secrets, Verified, verify};
pub use worker::{Running, Worker};
