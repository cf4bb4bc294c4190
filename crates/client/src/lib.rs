//! The blocking client for durable streams and queues.
//!
//! Start with [`Server`]. [`Error`] says whether a failed request may have taken effect.
//!
//! ```
//! use highwater_client::{Position, Server};
//!
//! let server = Server::new("http://127.0.0.1:4437")?;
//! # let running = include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../client/tests/doc_server.in"));
//! # let server = Server::new(&running.url)?;
//! let events = server.create_stream("shop/events", "text/plain")?;
//! events.append("paid\n")?;
//! events.close()?;
//!
//! let mut text = Vec::new();
//! for chunk in events.follow(Position::Start)? {
//!     text.extend(chunk?.body);
//! }
//! assert_eq!(text, b"paid\n");
//! # Ok::<(), highwater_client::Error>(())
//! ```
//!
//! Queues deliver each message until it is acked:
//!
//! ```
//! use highwater_client::Server;
//! use highwater_client::queue::{NewMessage, Receive, Settle};
//!
//! let server = Server::new("http://127.0.0.1:4437")?;
//! # let running = include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../client/tests/doc_server.in"));
//! # let server = Server::new(&running.url)?;
//! let queues = server.queues();
//! queues.create("jobs")?;
//! queues.send("jobs", &[NewMessage::new("resize photo 2")])?;
//! for message in queues.receive("jobs", &Receive { wait_seconds: 20, ..Receive::default() })? {
//!     println!("{:?}", message.body);
//!     queues.settle("jobs", &[message.lease], &Settle::Ack)?;
//! }
//! # assert_eq!(queues.get("/v1/queues/jobs")?["stats"]["acked"], 1);
//! # Ok::<(), highwater_client::Error>(())
//! ```
//!
//! The feature `full-docs` also documents the lower layer: snapshots, forks, backups and the raw responses.

// # Purpose
// Sends typed requests and returns typed results. A write's result is done, rejected, redirected or unknown, and the
// caller decides what to do next. The client never repeats a write that may have applied, and never follows a
// redirect.
//
// # Modules
// - `server`, `durable`, `error`: the interface for applications; `mistake`: wrong settings
// - `stream`: create, append, claim, close, head, read and delete; `snapshot`: snapshots and retention
// - `requests`: their arguments and results; `backend`: the same requests, served by a bucket
// - `remote`: whether a server or a bucket holds a stream
// - `rules`: the pacing, parallelism and retries of a server and of a bucket; `redact`: secrets in URLs
// - `queue`: send, receive and settle. It retries when that is safe
// - `classify`: what a response proves, as a pure function
// - `cause`: why a request failed; `code`: the codes of databases' errors and conditions
// - `producer`: receipts and producer rejections; `head`: server identity and stream state
// - `headers`, `error_body`, `retry_after`, `url`: strict parsers
// - `manage`: requests about keys, accounts and plans; `backup`: downloading backups
// - `exchange`: the HTTP connection; `transport`: its progress-based timeouts
// - `nodes`, `failover`: the other nodes of a cluster, and the choice among them
// - `websocket`: a WebSocket reader
// - `roots`: trusted certificate authorities; `token`: the bearer token, reread when its file changes
//
// # Invariants
// - A success status without the required headers is an unknown outcome.
// - An attempt times out after ten seconds without progress. It has no total time limit.
// - Response sizes are limited, and a truncated response counts as no response.
// - A token is never logged, printed or stored in an error.
//
// # Must not depend on
// Any workspace crate other than `base` and `api`. It is embedded in other programs, so it has no async runtime and starts no
// threads.

#[doc(hidden)]
pub mod backend;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod backup;
mod cause;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod classify;
pub mod code;
mod durable;
mod error;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod error_body;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod exchange;
mod failover;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod head;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod headers;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod manage;
mod message;
mod mistake;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod nodes;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod producer;
pub mod queue;
#[doc(hidden)]
pub mod redact;
mod remote;
mod requests;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod retry_after;
mod roots;
mod rules;
mod server;
#[doc(hidden)]
pub mod settings_file;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod snapshot;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod stream;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod token;
mod transport;
mod trickle;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod url;
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub mod websocket;

pub use durable::{DurableStream, Follow};
pub use error::Error;
pub use exchange::{Client, Options, SetupError};
pub use failover::observe_failovers;
pub use head::{Expiry, Head};
pub use highwater_base::{Incarnation, Offset};
pub use mistake::{Mistake, Setting};
pub use nodes::{Nodes, NodesError};
pub use producer::Receipt;
pub use queue::{QueueError, Queues};
pub use server::Server;
pub use stream::{Create, From as Position, Key, ReadResponse};
pub use token::TokenSource;

#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub use {
    backup::{BackupClient, BackupRefused},
    cause::Cause,
    classify::{Answer, Outcome, Rejection, WriteKind, Written, classify},
    exchange::{Unanswered, Why},
    head::{Identity, PROTOCOL},
    manage::{Managed, Verb},
    producer::{ClosedBy, ClosedEpoch, ProducerRejection},
    roots::{trusted_certificates, trusted_roots},
    stream::{Append, From, HeadAnswer, Read, Stream},
    token::TokenId,
    transport::with_deadline,
    url::{StreamUrl, UrlError},
};

// Old names. They are deprecated as well as hidden, because `cargo xtask semver` counts an item that is only hidden as removed.
#[doc(hidden)]
#[deprecated = "renamed to `Rejection`, `ProducerRejection` and `ReadResponse`"]
pub use {
    classify::Rejection as Refusal, producer::ProducerRejection as ProducerRefusal, stream::ReadResponse as Piece,
};
