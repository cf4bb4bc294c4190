//! Tests of the XRPC API over real sockets, with a PDS in a temporary directory.

mod account_status;
mod administration;
mod auth_server;
mod blobs;
mod bodies;
mod bsky;
mod consumer;
mod corruption;
mod inventory;
mod lexicons;
mod limits;
mod names;
mod proxy;
mod records;
mod reference;
mod repositories;
mod revocation;
mod server;
mod sessions;
mod stream;
mod tokens;
mod wire;
