//! Subscriptions, below `/v1/stream/__ds`. A subscription keeps a consumer's offsets in a set of streams, and sends it
//! a notification (a "wake") when any of them has new data.
//!
//! `log` replicates the state machine, `observer` feeds it stream changes, `delivery` sends its wakes, and `api` serves
//! requests. `wire` has the JSON bodies and `signing` the signatures and tokens. `limits` copies the accounts' limits
//! into the log, and `health` reports subscriptions that do not work.

mod api;
mod delivery;
mod health;
mod limits;
mod log;
mod observer;
mod signing;
mod state;
mod wire;

pub(crate) use api::{is_public, serve};
pub(crate) use state::Subscriptions;
pub(crate) use wire::parse_anything;
