//! The entry point for simulating a single-node PDS under random faults. It runs the cluster simulation with one node.

use crate::run::{Failure, Report};

/// Runs one seed to completion. `print` shows the trace as it is produced.
/// # Errors
/// The first violated invariant.
pub fn run(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    crate::cluster::run_single_pds(seed, print)
}
