//! Highwater's HTTP server, built on axum. This is the only place where errors become HTTP responses.
//!
//! # Purpose
//! Translates requests into node commands, and outcomes into responses. This crate checks syntax, limits resource use
//! and renders output. All other decisions belong to the state machines.
//!
//! # Modules
//! From the bottom up. A module imports only those listed before it, and no service imports another.
//! - `names`, [`error`]: header names, error codes and their mapping to responses
//! - `core`: listeners, [`tls`], connections, [`bounded`] bodies, [`cors`], the rate [`limiter`], [`outbound`] requests
//!   and metrics
//! - [`service`]: the node as a trait, so that tests can inject faults
//! - `auth`: keys, scopes, rate limits and quotas
//! - `context`: the state that all services share
//! - `streams`, `queues`, `admin`: the services, each with its own state
//! - `sqs`: the Amazon SQS protocol, a second front end over `queues`
//! - `router`, [`server`]: all services behind authentication, on any number of listeners
//!
//! To add a service, write `fn routes(Context<Handle>) -> Router` in a new folder and list it in
//! `router::NODE_SERVICES`. It calls the node's `Handle` directly and needs no method in [`Service`].
//!
//! # Invariants
//! Every body, queue and wait has a limit. A rejected request's body is drained, so that the client receives the whole
//! error. `NO_LEADER` proves that nothing was proposed, and `OUTCOME_UNKNOWN` never does. A HEAD on a stream's path
//! identifies the server to every authorized client. No request reaches the node before its key, scope and path are
//! checked.
//!
//! A connection stays on one thread. SSE clients at the end of a stream share one read and one encoding.
//!
//! # Must not depend on
//! `disk`, `wal`, `store` or `consensus`. All storage access goes through the node.

mod admin;
mod auth;
mod compat;
mod console;
mod context;
mod core;
pub mod error;
mod names;
#[doc(hidden)]
pub mod problems;
mod queues;
mod router;
pub mod server;
pub mod service;
mod sqs;
mod streams;

pub use crate::core::waiting::serve_waiting;
pub use crate::core::{
    bounded, closing, cors, limiter, mount, network, options, outbound, permits, policy, threads, tls,
};
pub use admin::manage::keys::describe as describe_key;
pub use admin::process::count_dropped_log_line;
pub use closing::Closing;
#[doc(hidden)]
pub use compat::*;
pub use error::{Code, Error};
pub use mount::Mounted;
pub use network::Network;
pub use options::HttpOptions;
pub use policy::{ListenerPolicy, Services};
#[doc(hidden)]
pub use queues::parse_undone_header;
#[doc(hidden)]
pub use queues::restore as queue_restore;
pub use router::router;
pub use server::{Listener, ServeError, Server, serve};
pub use service::Service;
pub use sqs::parse_sqs_request;
pub use streams::databases::format as database_format;
pub use streams::{json_anything, parse_anything};
pub use threads::ConnectionThreads;
#[doc(hidden)]
pub use tls::Standing;
pub use tls::{CertificateStatus, Reloaded, Tls, TlsError, Validity};
