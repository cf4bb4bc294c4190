//! The HTTP API of the PDS: XRPC methods, the firehose WebSocket and the well-known identity files.
//!
//! # Purpose
//! Translates requests into calls to the PDS runtime, and results into responses. This crate checks syntax, limits
//! resource use and renders output. Decisions about accounts belong to the state machine.
//!
//! # Modules
//! - [`mod@router`], [`methods`], [`error`]: routing, the method table and the error table
//! - `app_texts`: error texts that the Bluesky app matches
//! - [`call`], [`query`]: a request, its body and its parameters
//! - [`context`], [`options`]: shared state, limits and timeouts
//! - [`auth`], [`sessions`], [`jose`], [`passwords`]: authentication, sessions, tokens and password hashes
//! - [`limits`]: rate limits; `quota`, `response_budget`: per-client shares of memory and concurrency
//! - `server`, `admin`, `repo`, `sync`, `blobs`: the `com.atproto` methods; `bsky`: local `app.bsky` methods
//! - `plc`, `directory`, `migration`: PLC operations, keeping accounts in agreement with them, and moving accounts
//! - `handles`, `findings`, `reserved_keys`: the choice of handles, disagreements with documents, and keys for movers
//! - `invites`, `tokens`, `email`, [`mail`]: invite codes, emailed tokens, their methods and SMTP
//! - `two_factor`: emailed login codes; `holder`: the owner, app password or client that a limit is charged to
//! - `oauth`, `scope`, `dpop`: the authorization server with the account page, its scopes and proofs of possession
//! - `resubmissions`: the responses to recent forms, for a double click
//! - `moderator`, `appeal`: access for a moderation service, and for the owner of a taken-down account
//! - `takedown`, `read_after_write`: hidden records and blobs, and unindexed writes in AppView responses
//! - `firehose`: the `subscribeRepos` WebSocket; [`gateway`]: forwarding to the node that leads the PDS
//! - `proxy`, `identity`, [`dns`]: requests to other servers; [`services`]: their settings
//! - [`lexicons`]: built-in and operator-supplied schemas
//! - `names`, `pages`: DID documents, handle resolution and plain pages
//! - [`operator`]: the `/v1/pds` management API
//! - `response`, `streaming`, `compression`: response helpers and bodies; [`fuzz`]: the fuzzing entry point
//! - [`takeover`]: the stored form of what the reference PDS keeps about an account
//! - [`simulation`]: what the simulator replaces
//!
//! # Invariants
//! Every method and every error has a table row, from which the reference page is generated. Every body, wait and queue
//! has a limit. Every error has a JSON body with its name.
//!
//! # Must not depend on
//! `disk`, `wal` or `store`. All storage access goes through the `host` crate.

mod admin;
mod app_texts;
mod appeal;
mod blobs;
mod bsky;
mod compat;
mod compression;
mod directory;
pub mod dns;
mod dpop;
mod email;
pub mod error;
mod findings;
mod firehose;
pub mod fuzz;
pub mod gateway;
mod handles;
mod holder;
mod identity;
mod invites;
pub mod jose;
pub mod lexicons;
pub mod limits;
mod lookup_error;
pub mod mail;
pub mod methods;
mod migration;
mod moderator;
mod names;
mod oauth;
pub mod operator;
pub mod options;
mod pages;
pub mod passwords;
mod plc;
mod proxy;
pub mod query;
mod quota;
mod read_after_write;
mod repo;
mod request;
mod reserved_keys;
mod response;
mod response_budget;
mod resubmissions;
pub mod router;
mod scope;
mod server;
pub mod services;
pub mod simulation;
mod streaming;
mod sync;
mod takedown;
pub mod takeover;
mod tokens;
mod two_factor;

pub use auth::{Access, Authenticator, Scope};
pub use call::{Call, Peer};
#[doc(hidden)]
pub use compat::*;
pub use context::{Context, Dependencies};
pub use directory::audit::check_identities;
pub use error::{Error, Name};
pub use firehose::holds::SubscriptionHold;
pub use options::Options;
pub use quota::Party;
pub use request::{auth, call, context, sessions};
pub use router::router;
pub use services::{AppView, Services};
pub use sessions::{Auth, AuthError, AuthOptions};

/// Runs the background work until the server stops: expiry of uploads, and changes that wait for the PLC directory.
pub async fn upkeep(context: std::sync::Arc<Context>) {
    tokio::join!(
        blobs::upkeep(context.clone()),
        tokens::watch_mailer(context.clone()),
        directory::audit::upkeep(context)
    );
}
