//! The stream service, below `/v1/stream`.
//!
//! `dispatch` picks the handler, one module per operation. `fields`, `expiry`, `path` and `query` parse requests, and
//! `fuzz` exposes those parsers to fuzzers. `response`, `chunked`, `json` and `sse` render responses, and `fanout`
//! shares events among SSE clients.

mod answer;
mod anything;
mod append;
mod create;
mod cursor;
mod delete;
mod dispatch;
mod expiry;
mod fields;
mod fork;
mod head;
mod immutable;
mod json;
mod path;
mod pieces;
mod query;
mod read;
mod relay;
mod retention;
mod snapshot;
mod sse;
mod state;
pub(crate) mod subscriptions;

pub use anything::{json_anything, parse_anything};
pub(crate) use dispatch::dispatch;
pub(crate) use head::identify;
pub(crate) use state::Streams;
