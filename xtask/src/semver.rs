//! Checks that the crates meant for other programs keep their released Rust API.

use crate::process::{command, run};
use crate::releases;
use anyhow::{Result, ensure};

const LIBRARIES: [&str; 4] = ["highwater-client", "highwater-sqlite", "highwater-repo", "highwater-consumer"];

/// Compares with `baseline`, or with the latest release.
pub fn check(baseline: Option<&str>) -> Result<()> {
    let installed = command("cargo").args(["semver-checks", "--version"]).output()?.status.success();
    ensure!(installed, "cargo-semver-checks is missing: cargo install --locked cargo-semver-checks");
    let baseline = baseline.unwrap_or(releases::LATEST);
    let known = command("git").args(["cat-file", "-e", &format!("{baseline}^{{commit}}")]).output()?.status.success();
    ensure!(known, "{baseline} is not a commit of this repository. In a shallow clone, run `git fetch --unshallow`");
    // Without a release type, version 0.x would permit any break.
    let mut arguments = vec!["semver-checks", "--release-type=minor", "--baseline-rev", baseline];
    // Without the feature `full-docs`, most modules are hidden, which counts as removed.
    arguments.push("--all-features");
    for name in LIBRARIES {
        arguments.extend(["--package", name]);
    }
    run("cargo", &arguments)
}
