//! Runs the fuzz targets under libFuzzer.

use crate::dist::compile::target_directory;
use crate::dist::target::Target;
use crate::process::{checked, command, files_below, root};
use anyhow::{Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The instrumentation that guides libFuzzer.
const COVERAGE: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";

/// Runs the named targets, or all of them, for `seconds` each. It goes on after a failure.
pub fn run(seconds: &str, names: &[&str]) -> Result<()> {
    ensure!(seconds.parse::<u32>().is_ok_and(|seconds| seconds > 0), "--seconds takes a positive whole number");
    let mut names = Vec::from_iter(names.iter().map(ToString::to_string));
    if names.is_empty() {
        let sources = files_below(&root().join("fuzz/fuzz_targets"))?;
        names.extend(sources.iter().filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned())));
        names.sort();
    }
    let directory = target_directory().join("fuzz");
    let built = build(&names, &directory)?;
    let failures = directory.join("failures");
    fs::create_dir_all(&failures)?;
    let mut failed = Vec::new();
    for name in names {
        println!("== {name}");
        // libFuzzer adds inputs only to the first directory.
        let found = directory.join("corpus").join(&name);
        fs::create_dir_all(&found)?;
        let mut fuzzer = Command::new(built.join(&name));
        fuzzer.args(["-verbosity=0", "-print_final_stats=1", "-timeout=60", "-max_len=131072"]);
        fuzzer.args([format!("-max_total_time={seconds}"), format!("-artifact_prefix={}/{name}-", failures.display())]);
        if !fuzzer.arg(found).args(seed_directories(&name)?).status()?.success() {
            failed.push(name);
        }
    }
    ensure!(failed.is_empty(), "{} failed; the inputs are in {}", failed.join(", "), failures.display());
    Ok(())
}

fn build(names: &[String], directory: &Path) -> Result<PathBuf> {
    // With `--target`, build scripts are not instrumented.
    let triple = Target::HOST.triple();
    let mut cargo = command("cargo");
    cargo.args(["build", "--locked", "--package=highwater-fuzz", "--features=link", "--target", &triple]);
    cargo.args(names.iter().map(|name| format!("--bin={name}"))).arg("--target-dir").arg(directory);
    checked(cargo.env("RUSTFLAGS", format!("{COVERAGE} {}", std::env::var("RUSTFLAGS").unwrap_or_default())))?;
    Ok(directory.join(triple).join("debug"))
}

/// The target's corpus and every crate's golden files. libFuzzer drops those that add no coverage.
fn seed_directories(name: &str) -> Result<Vec<PathBuf>> {
    let mut directories = vec![root().join("fuzz/corpus").join(name)];
    for entry in fs::read_dir(root().join("crates"))?.chain(fs::read_dir(root().join("crates/atproto"))?) {
        directories.push(entry?.path().join("golden"));
    }
    directories.retain(|directory| directory.is_dir());
    Ok(directories)
}
