//! Runs the deterministic simulator: saved seeds (the corpus), each scenario's ordinary seeds, the same seed in
//! two processes, and deliberately planted bugs that it must find.

mod cluster;
mod crash_points;
mod databases;
mod determinism;
mod jobs;
mod offsite;
mod orchestration;
mod pds;
mod planted;
mod relay;
mod scenarios;
mod single_node;
