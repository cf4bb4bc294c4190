//! Runs the deterministic simulator: saved seeds (the corpus), random seeds within a time budget, the same seed in
//! two processes, and deliberately planted bugs that it must find.

mod cluster;
mod corpus;
mod crash_points;
mod databases;
mod determinism;
mod jobs;
mod offsite;
mod orchestration;
mod pds;
mod planted;
mod random;
mod relay;
mod scenarios;
mod worlds;
