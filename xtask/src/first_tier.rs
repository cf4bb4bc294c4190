//! The one build of `cargo xtask demo` and `cargo xtask test`, and the tests that the latter runs on it.
//!
//! The build is not optimized. The second tier would be too slow on it, so `--all` runs both tiers in the profile `dev`.

use crate::dist::compile::target_directory;
use crate::process;
use crate::workspace;
use anyhow::{Context as _, Result, ensure};
use std::path::PathBuf;
use std::process::Command;

const PROFILE: &str = "unoptimized";

/// Both commands select the same packages, because any other selection resolves other features and compiles again.
const SELECTION: [&str; 4] =
    ["--locked", "--package=highwater", "--package=highwater-protect", "--features=highwater/system-tools"];

fn cargo(subcommand: &str) -> Command {
    let mut cargo = process::cargo();
    cargo.args([subcommand, "--profile", PROFILE]).args(SELECTION);
    // The bundled SQLite lets the demo build on a machine without SQLite's headers.
    cargo.env_remove(process::SYSTEM_SQLITE);
    cargo
}

/// Builds the executable and the extension, and returns the executable's directory.
pub(crate) fn build_product() -> Result<PathBuf> {
    // There are no examples. The flag turns on the features that the tests' dependencies need, without compiling those.
    let targets = ["--bin=highwater", "--examples"];
    let status = cargo("build").args(targets).status().context("cargo could not be started")?;
    ensure!(status.success(), "the build ended with {status}");
    Ok(target_directory().join(PROFILE))
}

/// Builds what is missing. Then runs the process tests, and the unit tests of `protect`, which include its simulation.
pub(crate) fn test() -> Result<()> {
    workspace::build_and_test(cargo("test").args(["--no-run", "--lib", "--test", workspace::FIRST_TIER]))
}

#[cfg(test)]
mod tests {
    use crate::process::{files_below, root};

    #[test]
    fn every_marked_test_is_in_the_program() {
        let directory = root().join("crates/cli/tests/e2e");
        let program = std::fs::read_to_string(directory.join("first_tier.rs")).expect("readable");
        let mut marks = 0;
        for file in files_below(&directory).expect("readable") {
            let source = std::fs::read_to_string(&file).expect("readable");
            let path = file.strip_prefix(&directory).expect("below it").with_extension("");
            let module = path.iter().next().expect("a name").display();
            for (before, line) in source.lines().zip(source.lines().skip(1)) {
                if line.trim().starts_with("#[first_tier(") {
                    assert_eq!(before.trim(), "#[test]", "in {}, put {line} below #[test]", file.display());
                    assert!(program.contains(&format!("mod {module};")), "add `mod {module};` to first_tier.rs");
                    marks += 1;
                }
            }
        }
        assert!(marks > 100, "only {marks} tests are marked");
    }
}
