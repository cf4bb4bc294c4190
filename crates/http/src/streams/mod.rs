//! The HTTP API of streams (append-only logs at a URL), below `/v1/stream`.
//!
//! `dispatch` picks the handler, one module per operation. `fields`, `expiry`, `path` and `query` parse requests, and
//! `fuzz` exposes those parsers to fuzzers. `response`, `chunked`, `json` and `sse` render responses, and `fanout`
//! shares events among SSE clients. `event_source` and `tokens` serve browsers.

mod append;
mod chunked;
mod create;
mod cursor;
pub(crate) mod databases;
mod delete;
mod dispatch;
pub(crate) mod event_source;
mod expired_branch;
mod expiry;
mod fanout;
mod fields;
mod fork;
mod fuzz;
mod head;
mod immutable;
mod json;
mod owner;
mod path;
mod query;
mod read;
mod response;
mod retention;
mod retention_policy;
mod snapshot;
mod sse;
mod state;
pub(crate) mod subscriptions;
pub(crate) mod tokens;

pub(crate) use dispatch::dispatch;
pub use fuzz::{json_anything, parse_anything};
pub(crate) use head::identify;
pub(crate) use state::Streams;
