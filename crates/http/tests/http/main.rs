//! Tests of the HTTP API over real connections.
//!
//! `fake` is an in-memory node around the real stream machine. It injects faults that a healthy node never has.

mod backups;
mod bodies;
mod browsers;
mod events;
mod expiry;
mod fake;
mod floods;
mod forks;
mod http2;
mod inventory;
mod json;
mod keys;
mod mounted;
mod node;
mod operations;
mod order;
mod queues;
mod random;
mod reads;
mod real;
mod revoked;
mod snapshots;
mod sse;
mod subscriptions;
mod tenants;
mod tls;
mod upgrades;
mod wire;
mod writes;
