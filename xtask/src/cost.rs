//! Counts the instructions, allocations and system calls of each operation.

use crate::dist::compile::{SELECTION, debug_bench, target_directory};
use crate::process::{self, checked, command};
use anyhow::Result;

/// Without `--from`, counts a `release` build. The packages' counts would also vary with their training.
pub fn run(arguments: &[&str]) -> Result<()> {
    let release = format!("--from={}", target_directory().join("release").display());
    let mut line = [&["cost"], arguments].concat();
    if !arguments.iter().any(|word| word.starts_with("--from") || *word == "--help") {
        checked(command("cargo").args(["build", "--release"]).args(SELECTION))?;
        line.push(&release);
    }
    process::run(&debug_bench()?, &line)
}
