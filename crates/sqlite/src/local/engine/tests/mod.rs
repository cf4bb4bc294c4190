//! Tests the engine on a simulated disk that crashes, fills up and loses unsynced writes.

mod catch_up;
mod crash;
mod golden;
mod hooked;
pub(crate) mod host;
mod races;
mod scenarios;
mod watching;
