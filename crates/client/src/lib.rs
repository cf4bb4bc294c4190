//! The blocking client for durable streams and queues.
//!
//! # Purpose
//! Sends typed requests and returns typed results. A write's result is done, rejected, redirected or unknown, and the
//! caller decides what to do next. The client never repeats a write that may have applied, and never follows a
//! redirect.
//!
//! # Modules
//! - [`stream`]: create, append, claim, close, head, read and delete; [`snapshot`]: snapshots and retention
//! - [`queue`]: send, receive and settle. Only this module retries, and only when that is safe
//! - [`mod@classify`]: what a response proves, as a pure function
//! - [`producer`]: receipts and producer rejections; [`head`]: server identity and stream state
//! - [`headers`], [`error_body`], [`retry_after`], [`url`]: strict parsers
//! - [`manage`]: requests about keys, accounts and plans; [`backup`]: downloading backups
//! - [`exchange`]: the HTTP connection; `transport`: its progress-based timeouts
//! - [`nodes`], `failover`: the other nodes of a cluster, and the choice among them
//! - [`websocket`]: a WebSocket reader
//! - `roots`: trusted certificate authorities; [`token`]: the bearer token, reread when its file changes
//!
//! # Invariants
//! - A success status without the required headers is an unknown outcome.
//! - An attempt times out after ten seconds without progress. It has no total time limit.
//! - Response sizes are limited, and a truncated response counts as no response.
//! - A token is never logged, printed or stored in an error.
//!
//! # Must not depend on
//! Any workspace crate other than `base`. It is embedded in other programs, so it has no async runtime and starts no
//! threads.

pub mod backup;
pub mod classify;
pub mod error_body;
pub mod exchange;
mod failover;
pub mod head;
pub mod headers;
pub mod manage;
mod message;
mod mistake;
pub mod nodes;
pub mod producer;
pub mod queue;
pub mod retry_after;
mod roots;
pub mod snapshot;
pub mod stream;
pub mod token;
mod transport;
pub mod url;
pub mod websocket;

pub use backup::{BackupClient, BackupRefused};
pub use classify::{Answer, Outcome, Rejection, WriteKind, Written, classify};
pub use exchange::{Client, Options, SetupError, Unanswered, Why};
pub use head::{Head, Identity, PROTOCOL};
pub use highwater_base::{Incarnation, Offset};
pub use manage::{Managed, Verb};
pub use mistake::{Mistake, Setting};
pub use nodes::{Nodes, NodesError};
pub use producer::{ClosedBy, ClosedEpoch, ProducerRejection, Receipt};
pub use queue::{QueueError, Queues};
pub use roots::{trusted_certificates, trusted_roots};
pub use stream::{Append, Create, Expiry, From, HeadAnswer, Key, Read, ReadResponse, Stream};
pub use token::{TokenId, TokenSource};
pub use transport::with_deadline;
pub use url::{StreamUrl, UrlError};

// Old names. They are deprecated as well as hidden, because `cargo xtask semver` counts an item that is only hidden as removed.
#[doc(hidden)]
#[deprecated = "renamed to `Rejection`, `ProducerRejection` and `ReadResponse`"]
pub use {
    classify::Rejection as Refusal, producer::ProducerRejection as ProducerRefusal, stream::ReadResponse as Piece,
};
