//! Tests the store against a simple model, with and without crashes and disk failures.

mod cold;
mod cold_crash;
mod compaction;
mod corruption;
mod crash;
mod failure;
mod golden;
mod memory;
mod mirror;
mod model;
mod object_stores;
mod pinned;
mod release;
mod residence;
mod restart;
mod scrub;
mod stale_plans;
mod with_log;
mod world;
