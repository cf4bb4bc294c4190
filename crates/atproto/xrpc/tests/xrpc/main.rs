//! Tests of the XRPC API over real sockets, with a PDS in a temporary directory.

mod administration;
mod blobs;
mod bodies;
mod bsky;
mod damage;
mod followed;
mod home;
mod inventory;
mod lexicons;
mod limits;
mod meanwhile;
mod names;
mod positions;
mod proxy;
mod records;
mod reference;
mod repositories;
mod server;
mod sessions;
mod stream;
mod tokens;
mod wire;
