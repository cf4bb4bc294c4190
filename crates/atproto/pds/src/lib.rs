//! The state machine of an AT Protocol Personal Data Server (PDS).
//!
//! # Purpose
//! Tracks accounts, what has been announced to relays, firehose sequence numbers and restores. It decides what to store
//! and send, and the runtime performs the I/O.
//!
//! # Modules
//! - [`takeover`]: accounts and events that come from a replaced server
//! - [`account`]: an account's row and status; [`authority`]: revalidation of a request's credential
//! - [`credentials`], [`blob`], [`private`]: passwords and sessions, blob metadata, unpublished values
//! - [`draft`], [`record`]: a transaction before and after its events are numbered
//! - [`frame`]: firehose messages
//! - [`lifecycle`], [`transaction`]: status changes, and commits with their events
//! - [`identity`]: `did:plc` accounts, handle and key changes; [`values`]: invite codes, tokens and other server values
//! - [`boot`], [`restore`]: the events sent at startup and after a restore
//! - [`witness`]: high-water marks stored outside the data directory
//! - [`names`]: allocation of DIDs and handles
//! - [`sequence`], [`cursor`], [`events`]: sequence numbers, subscriber cursors and the event index
//! - [`state`]: the state that results from applying the WAL
//! - [`time`]: timestamps; [`relay`]: crawl requests, each relay's health, and their event budget
//!
//! # Invariants
//! A WAL record is applied atomically. A sequence number is never reused. An account's announced status changes in the
//! same record as the event that announces it. A status change takes effect even if its event cannot be logged.
//!
//! # Must not depend on
//! Any workspace crate other than `base` and `repo`; clocks, entropy or files.

pub mod account;
pub mod authority;
pub mod blob;
pub mod boot;
mod compat;
pub mod credentials;
pub mod cursor;
pub mod draft;
pub mod events;
pub mod frame;
pub mod identity;
pub mod lifecycle;
pub mod names;
pub mod private;
pub mod record;
pub mod relay;
pub mod restore;
pub mod sequence;
pub mod state;
pub mod takeover;
pub mod time;
pub mod transaction;
pub mod values;
pub mod witness;

pub use account::{Account, AccountId, Head, Position, Status, StatusFlags, Unserved};
pub use authority::{AccessError, Authority, Caller};
#[doc(hidden)]
pub use compat::*;
pub use draft::{Draft, Part};
pub use record::{Entry, Fact, Record};
pub use sequence::{Seq, Sequence};
pub use state::State;
pub use time::Micros;
pub use transaction::{Refused, Signer};
pub use witness::Witness;
