//! A deterministic simulator: one seed, one thread, virtual time.
//!
//! # Purpose
//! Runs a server (node, log, store) and databases (engine, replicator) on simulated disks and a simulated network. It
//! injects faults chosen by the seed, and checks invariants. It runs the production code; only threads, clocks,
//! entropy, sockets and files are replaced.
//!
//! A run has three phases. The safety phase injects faults and checks the invariants after every step. In the liveness
//! phase the faults stop and everything must converge. The durability scan cuts the power everywhere and checks that
//! all acknowledged data survives.
//!
//! # Modules
//! - [`mod@run`]: a run and its phases; [`world`]: state and event loop; [`schedule`]: virtual time
//! - [`swarm`]: the random configuration of a run; [`faults`]: fault injection
//! - [`server`], [`database`], [`clients`]: the participants; [`ops`]: the clients' random requests
//! - [`network`], [`message`], [`wire`], [`exchange`], [`objects`]: their communication
//! - [`oracle`]: a model of the expected state; [`invariants`]: the properties that are checked
//! - [`trace`]: what happened, and its hash
//! - [`cluster`]: a separate simulation of one to nine nodes, which also runs the PDS, and databases with their outboxes
//! - [`jobs`]: a separate simulation of committed jobs with random queue options
//! - [`pds`]: the PDS workload, its firehose consumers and its oracles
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
pub mod database;
pub mod detection;
pub mod exchange;
pub mod faults;
pub mod invariants;
pub mod jobs;
pub mod message;
pub mod network;
pub mod objects;
pub mod ops;
pub mod oracle;
pub mod pds;
pub mod run;
pub mod schedule;
pub mod server;
pub mod swarm;
pub mod trace;
pub mod wire;
pub mod world;

pub use invariants::{Invariant, Violation};
pub use run::{Failure, Report, run};
pub use trace::COVERAGE_EVENTS;
