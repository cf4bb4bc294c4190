//! Runs the seeded and stress tests for longer than `cargo xtask test` does.

use crate::process::command;
use anyhow::{Result, ensure};

/// The variables that lengthen the tests. One that is already set keeps its value.
const LONG_RUN_VARIABLES: [(&str, &str); 4] = [
    ("HIGHWATER_SIM_SECONDS", "120"),
    ("HIGHWATER_SIM_CLUSTER_SEEDS", "300"),
    ("HIGHWATER_SEEDS", "32"),
    ("HIGHWATER_STRESS_SECONDS", "120"),
];

/// Arguments of `cargo test` that select the tests which read those variables.
const TEST_SELECTIONS: [&str; 2] = [
    "--package highwater-sim --package highwater-sqlite --package highwater-store --package highwater-fuzz",
    "--package highwater --test e2e -- stress:: processes::workers_killed_at_random",
];

/// Runs every selection, even after a failure.
pub fn run() -> Result<()> {
    let mut failed = Vec::new();
    for selection in TEST_SELECTIONS {
        let mut cargo = command("cargo");
        cargo.args(["test", "--locked", "--no-fail-fast"]).args(selection.split(' '));
        for (name, value) in LONG_RUN_VARIABLES {
            cargo.env(name, std::env::var_os(name).unwrap_or_else(|| value.into()));
        }
        if !cargo.status()?.success() {
            failed.push(format!("cargo test {selection}"));
        }
    }
    ensure!(failed.is_empty(), "the sweep failed in:\n{}", failed.join("\n"));
    Ok(())
}
