//! Highwater over HTTP: the axum adapters, and the only place where errors become HTTP.
//!
//! # Purpose
//! A request becomes a command of the node, an outcome becomes an answer. Nothing is decided here that a machine
//! decides; this crate checks syntax, bounds what it reads and holds, and renders.
//!
//! # Modules
//! From the bottom up. A module imports only those listed before it, and no service imports another.
//! - `names`, [`error`]: header names, error codes and their mapping to responses
//! - `core`: listeners, [`tls`], connections, [`bounded`] bodies, [`cors`], the rate [`limiter`], [`outbound`] requests and metrics
//! - [`service`]: the node as a trait, so that tests can inject faults
//! - `auth`: keys, scopes, rate limits and quotas
//! - `context`: the state that all services share
//! - `streams`, `queues`, `admin`: the services, each with its own state
//! - `router`, [`server`]: all services behind authentication, on any number of listeners
//!
//! To add a service, write `fn routes(Context<Handle>) -> Router` in a new folder and list it in
//! `router::NODE_SERVICES`. It calls the node's `Handle` directly and needs no method in [`Service`].
//!
//! # Invariants
//! No body is larger than the request limit, no queue or wait is without a bound. A refusal is sent whole: the body
//! that belongs to it is read away afterwards. `NO_LEADER` proves that nothing was proposed, `OUTCOME_UNKNOWN` never
//! does. Every HEAD of a stream's path names the server to those whom it does not refuse. No request reaches the node before
//! its key, its scope and its path were judged.
//!
//! A connection stays on one thread. SSE clients at the end of a stream share one read and one encoding.
//!
//! # Must not depend on
//! `disk`, `wal`, `store`, `consensus`: the node is the only way to what is stored.

mod admin;
mod auth;
mod console;
mod context;
mod core;
pub mod error;
mod names;
mod queues;
mod router;
pub mod server;
pub mod service;
mod streams;

pub use crate::core::{bounded, closing, cors, front, lanes, limiter, mount, network, options, outbound, tls};
pub use closing::Closing;
pub use error::{Code, Error};
pub use front::{Front, Services};
pub use lanes::Lanes;
pub use mount::Mounted;
pub use network::Network;
pub use options::HttpOptions;
pub use router::router;
pub use server::{Listener, ServeError, Server, serve};
pub use service::Service;
pub use streams::{json_anything, parse_anything};
pub use tls::{Reloaded, Standing, Tls, TlsError, Validity};
