//! What every service needs and none owns: listeners, TLS, connections, request bodies, CORS and metrics.

pub(crate) mod access;
pub(crate) mod body;
pub mod bounded;
pub(crate) mod bounds;
pub mod closing;
pub(crate) mod connection;
pub mod cors;
pub(crate) mod date;
pub(crate) mod drain;
pub mod front;
mod head_timer;
pub(crate) mod headers;
pub mod lanes;
pub mod limiter;
pub(crate) mod listener;
pub(crate) mod metrics;
pub mod mount;
pub mod network;
pub(crate) mod observe;
pub mod options;
pub mod outbound;
pub(crate) mod paths;
pub(crate) mod places;
pub(crate) mod routes;
mod timed;
pub mod tls;
pub(crate) mod traffic;
