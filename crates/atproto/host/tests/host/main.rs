//! Tests of the PDS runtime. `memory.rs` is a separate binary because it counts all allocations.

mod authority;
mod backups;
mod batches;
mod blobs;
mod corruption;
mod floors;
mod formats;
mod indexes;
mod locks;
mod migration;
mod power_loss;
mod private;
mod rejections;
mod restore;
mod secrets;
mod server;
mod startup;
mod storage;
mod stream;
mod support;
mod tampered;
