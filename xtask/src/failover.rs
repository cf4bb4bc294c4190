//! Runs Django on three machines behind a load balancer, and makes the writer fail.

use crate::{dist, interop, process};
use anyhow::Result;

/// Runs `demo/failover.py` on the last debug build.
pub fn run(options: &[&str]) -> Result<()> {
    let built = interop::target().join("debug").display().to_string();
    process::run(&dist::python()?, &[&["demo/failover.py", &built], options].concat())
}

/// CI's step for HAProxy. The demo covers nginx.
pub fn haproxy() -> Result<()> {
    run(&["--balancer", "haproxy", "--faults", "1"])
}

/// Runs `demo/switch.py`, on the last debug build unless `--binaries` names another directory.
pub fn switch(options: &[&str]) -> Result<()> {
    let built = interop::target().join("debug").display().to_string();
    process::run(&dist::python()?, &[&["demo/switch.py", "--binaries", &built], options].concat())
}
