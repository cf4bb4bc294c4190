//! Tests a rolling upgrade of a cluster from the previous release, under load.

use crate::process::{checked, command, root, run};
use crate::releases;
use anyhow::{Context as _, Result, ensure};
use std::path::PathBuf;

const TEST: &str =
    "test --locked --package highwater --features system-tools --test e2e -- --nocapture chaos::a_rolling_restart";

/// Runs the history checker while a cluster of the previous release is upgraded one node at a time.
pub fn check(arguments: &[&str]) -> Result<()> {
    let directory = match arguments {
        [] => build_previous()?,
        ["--from", directory] => std::fs::canonicalize(directory).context(directory.to_string())?,
        _ => anyhow::bail!("the only option is --from DIRECTORY"),
    };
    let previous = directory.join("highwater");
    ensure!(previous.is_file(), "{} does not exist", previous.display());
    let status = command("cargo").args(TEST.split(' ')).env("HIGHWATER_PREVIOUS_RELEASE", previous).status()?;
    ensure!(status.success(), "the rolling upgrade ended with {status}");
    Ok(())
}

/// Builds the previous release from git and returns the directory of its executable.
fn build_previous() -> Result<PathBuf> {
    let source = root().join("target/previous-release").join(releases::LATEST);
    let archive = source.with_extension("tar").display().to_string();
    std::fs::create_dir_all(&source)?;
    checked(command("git").args(["archive", "--output", &archive, releases::LATEST]))
        .context("the clone lacks the previous release. Run `git fetch --unshallow`, or pass --from DIRECTORY")?;
    run("tar", &["-xf", &archive, "-C", &source.to_string_lossy()])?;
    let build = "build --locked --package highwater --package highwater-sqlite --target-dir target";
    checked(command("cargo").args(build.split(' ')).current_dir(&source))?;
    Ok(source.join("target/debug"))
}
