//! The node on simulated and real disks. Tests that count allocations are separate binaries.

mod backup;
mod chunks;
mod cluster;
mod cold;
mod control;
mod crash;
mod directory;
mod expiry;
mod faults;
mod formation;
mod harness;
mod history;
mod hot;
mod loading;
mod random;
mod reads;
mod receives;
mod reports;
mod scrub;
mod snapshots;
mod storage;
mod tampered;
mod threads;
mod writes;
