//! The simulator's runs: the corpus, random seeds within a budget, the same seed twice, and planted faults.

mod cluster;
mod corpus;
mod crash_points;
mod determinism;
mod outbox;
mod pds;
mod planted;
mod random;
mod relay;
mod worlds;
