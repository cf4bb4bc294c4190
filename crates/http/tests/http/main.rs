//! Tests of the HTTP API over real connections.
//!
//! Every test runs a production node. `hooked` adds the failures that a healthy one never has.

mod backups;
mod bodies;
mod browsers;
mod directories;
mod event_source;
mod events;
mod expiry;
mod floods;
mod forks;
mod hooked;
mod http2;
mod hung_sync;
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
mod retention;
mod revoked;
mod snapshots;
mod sse;
mod subscriptions;
mod tenants;
mod test_node;
mod tls;
mod tokens;
mod upgrades;
mod wire;
mod writes;
