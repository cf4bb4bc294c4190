//! Runs the code for macOS on Linux, through the feature `portable`.

use crate::dist::compile::target_directory;
use crate::workspace;
use anyhow::{Result, ensure};

/// The test binaries that reach platform code, each with its arguments.
const TESTS: [(&str, &[&str]); 3] = [
    ("highwater_disk", &[]),
    ("vfs", &["hosts::"]),
    ("e2e", &["processes::", "handover::exec", "queues::work::", "lab::", "activation::", "upgrade::"]),
];

pub fn test() -> Result<()> {
    // Its file locks do not exclude those of an ordinary build, so it must not replace that build's executable.
    let directory = format!("--target-dir={}", target_directory().join("portable").display());
    let packages = ["--package=highwater", "--package=highwater-sqlite", "--package=highwater-disk"];
    let options = ["--locked", "--features=highwater/portable,highwater/system-tools", &directory];
    let messages = workspace::build_selection(&[&packages[..], &options].concat())?;
    let mut failed = Vec::new();
    for (binary, arguments) in TESTS {
        if !workspace::test_command_in(&messages, binary)?.args(arguments).status()?.success() {
            failed.push(binary);
        }
    }
    ensure!(failed.is_empty(), "tests failed in {}", failed.join(", "));
    Ok(())
}
