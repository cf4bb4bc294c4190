//! Runs the seeded and stress tests for longer than `cargo xtask test` does.

use crate::process::command;
use crate::workspace;
use anyhow::{Result, ensure};
use std::process::Command;
use std::time::UNIX_EPOCH;

/// The variables that lengthen the tests. One that is already set keeps its value.
const LONG_RUN_VARIABLES: [(&str, &str); 3] =
    [("HIGHWATER_SIM_CLUSTER_SEEDS", "300"), ("HIGHWATER_SEEDS", "32"), ("HIGHWATER_STRESS_SECONDS", "120")];

/// The test binaries that read those variables, each with its test filters.
const TEST_BINARIES: [(&str, &[&str]); 6] = [
    ("highwater_fuzz", &[]),
    ("store", &[]),
    ("highwater_sqlite", &[]),
    ("vfs", &[]),
    ("e2e", &["stress::", "processes::workers_killed_at_random"]),
    ("sim", &[]),
];

/// Runs every binary, even after a failure.
pub fn run() -> Result<()> {
    workspace::build_rest()?;
    let mut failed = Vec::new();
    for (binary, filters) in TEST_BINARIES {
        println!("== {binary}");
        let mut tests = workspace::test_command(binary)?;
        lengthen(&mut tests);
        if !tests.args(filters).status()?.success() {
            failed.push(binary);
        }
    }
    ensure!(failed.is_empty(), "the sweep failed in {}", failed.join(", "));
    Ok(())
}

/// Runs the simulator's tests that match `filters`, or all of them, on seeds that no earlier run has used.
pub fn simulate(filters: &[&str]) -> Result<()> {
    let first = std::env::var("HIGHWATER_SIM_FIRST").unwrap_or(UNIX_EPOCH.elapsed()?.as_millis().to_string());
    println!("HIGHWATER_SIM_FIRST={first}");
    let mut tests = command("cargo");
    tests.args(["test", "--locked", "--package", "highwater-sim", "--test", "sim", "--"]).args(filters);
    lengthen(&mut tests);
    ensure!(tests.env("HIGHWATER_SIM_FIRST", &first).status()?.success(), "it failed with HIGHWATER_SIM_FIRST={first}");
    Ok(())
}

/// Model-checks the spool protocol within wider bounds than CI does.
pub fn model(filters: &[&str]) -> Result<()> {
    let mut tests = command("cargo");
    tests.args(["test", "--locked", "--package", "highwater-replica", "--lib", "--", "--nocapture"]).args(filters);
    ensure!(tests.env("HIGHWATER_MODEL_DEEP", "1").status()?.success(), "the model check failed");
    Ok(())
}

fn lengthen(tests: &mut Command) {
    for (name, value) in LONG_RUN_VARIABLES {
        tests.env(name, std::env::var_os(name).unwrap_or_else(|| value.into()));
    }
}
