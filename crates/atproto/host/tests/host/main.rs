//! Tests of the PDS runtime. `memory.rs` is a separate binary because it counts all allocations.

mod answers;
mod authority;
mod batches;
mod blobs;
mod copies;
mod damage;
mod floors;
mod formats;
mod locks;
mod power;
mod private;
mod restore;
mod secrets;
mod server;
mod start;
mod storage;
mod stream;
mod support;
mod tampered;
