//! A deterministic simulator: one seed, one thread, virtual time.
//!
//! # Purpose
//! Runs nodes, the PDS and databases (engine, replicator) on simulated disks and a simulated network. It injects
//! faults chosen by the seed, and checks invariants. It runs the production code; only threads, clocks, entropy,
//! sockets and files are replaced.
//!
//! A run has three phases. The safety phase injects faults and checks the invariants after every step. In the liveness
//! phase the faults stop and everything must converge. The durability scan cuts the power everywhere and checks that
//! all acknowledged data survives.
//!
//! # Modules
//! - [`cluster`]: the driver, which runs one to nine nodes, and every scenario on it; [`schedule`]: virtual time
//! - [`clients`], [`database`]: a single server's clients; [`ops`]: their random requests; [`message`], [`wire`]: their
//!   communication; [`swarm`]: the random configuration of such a run
//! - [`oracle`]: a model of a single server's expected state; [`probe`]: its direct reads of the server
//! - [`pds`]: the PDS's clients, its firehose consumers and its oracles
//! - [`jobs`]: committed jobs with random options, on the queue state machine without a node
//! - [`invariants`]: the properties that are checked; [`trace`]: what happened, and its hash; [`report`]: a run's result
//!
//! # Invariants
//! One seed gives one run: nothing here, and nothing that runs here, reads a clock, draws entropy of its own or depends on
//! an order of addresses or hashes. The PDS's blocking code has threads, but only one thread runs at a time.
//! The oracle sees what clients see, and no internal state. The state machines check that themselves: see [`detection`].
//!
//! This crate's tests enable `highwater-base/planted` to plant one bug in their own thread. Only dev-dependencies
//! enable that feature, so a build without tests contains no planted bug.
//!
//! # Must not depend on
//! `http` directly: listeners and connections are not simulated. Nothing depends on this crate.

pub mod clients;
pub mod cluster;
pub mod crash;
pub mod database;
pub mod detection;
pub mod invariants;
pub mod jobs;
pub mod message;
pub mod ops;
pub mod oracle;
pub mod pds;
pub mod probe;
pub mod report;
pub mod schedule;
pub mod swarm;
pub mod trace;
pub mod wire;

pub use invariants::{Invariant, Violation};
pub use report::{Failure, Report};
pub use trace::COVERAGE_EVENTS;
