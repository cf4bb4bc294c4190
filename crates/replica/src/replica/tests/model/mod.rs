//! Model-checks the spool protocol with `stateright`. See `docs/internals/spools.md`.
//!
//! A state holds real `SpoolCopy` values and a real topology, and the real `Elections` decide. The
//! model supplies disks, a network and a reliable control log. Leases never end, so no property depends on time.
//!
//! - `bounds`: what may happen in one run, and how often
//! - `world`: the state and its actions
//! - `ledger`: the safety properties
//! - `state`: cloning and hashing a replica
//! - `runs`: the tests

mod bounds;
mod ledger;
mod runs;
mod state;
mod world;
