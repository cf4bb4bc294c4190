//! Profile-guided optimization: records what an instrumented build does in the benchmarks.
//!
//! Symbol names depend on the target, so a profile fits only the target that ran here.

use super::compile::{self, PGO_SETTINGS, SELECTION, sysroot, target_directory};
use super::target::Target;
use crate::process::{checked, command, run};
use anyhow::{Context as _, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};

/// Trains a profile, or copies a recorded one. Returns its path.
pub fn profile(recorded: Option<&str>) -> Result<PathBuf> {
    let directory = target_directory().join("pgo");
    fs::create_dir_all(&directory)?;
    let profile = directory.join(format!("{}.profdata", Target::HOST.tarball_stem()));
    let bytes = match recorded {
        Some(path) => fs::read(path).context(path.to_owned())?,
        None => train(&directory)?,
    };
    // Writing it makes cargo compile everything again.
    if !fs::read(&profile).is_ok_and(|present| present == bytes) {
        fs::write(&profile, bytes)?;
    }
    Ok(profile)
}

/// Fails unless the profile names a function of the built server. The compiler silently ignores one that does not fit.
pub fn check_fit(profile: &Path, built: &Path) -> Result<()> {
    let symbols = checked(command("nm").arg(built.join("highwater")))?;
    let mut names = symbols.split_whitespace().filter(|name| name.starts_with("_ZN14highwater_http"));
    let recorded = fs::read(profile)?;
    let recorded = String::from_utf8_lossy(&recorded);
    ensure!(names.any(|name| recorded.contains(name)), "the profile data is from another version or toolchain");
    Ok(())
}

fn train(directory: &Path) -> Result<Vec<u8>> {
    let profdata = find_profdata()?;
    let raw = directory.join("raw");
    // The counters are added before inlining and LTO, so this build can do with less of both.
    let mut flags =
        ["-Clto=off", "-Clinker-plugin-lto=no", "-Cllvm-args=--inline-threshold=25"].map(String::from).to_vec();
    flags.push(format!("-Cprofile-generate={}", raw.display()));
    let triple = Target::HOST.triple();
    let mut cargo = compile::cargo("build", &flags)?;
    checked(cargo.args(SELECTION).args(PGO_SETTINGS).args(["--target", &triple, "--target-dir"]).arg(directory))?;

    if raw.exists() {
        fs::remove_dir_all(&raw)?;
    }
    run(&compile::debug_bench()?, &["train", &directory.join(triple).join("dist").to_string_lossy()])?;
    let merged = directory.join("merged");
    checked(command(&profdata).args(["merge", "--output"]).args([&merged, &raw]))?;
    Ok(fs::read(merged)?)
}

/// Only an `llvm-profdata` of the compiler's LLVM version reads its raw profiles.
fn find_profdata() -> Result<String> {
    let compiler = checked(command("rustc").arg("-vV"))?;
    let version = compiler.lines().find_map(|line| line.strip_prefix("LLVM version: "));
    let (major, _) = version.and_then(|version| version.split_once('.')).context("rustc names no LLVM version")?;
    let of_rustup = sysroot()?.join("lib/rustlib").join(Target::HOST.triple()).join("bin/llvm-profdata");
    let matches = |program: &String| {
        let output = command(program).args(["merge", "--version"]).output();
        output.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains(&format!("version {major}.")))
    };
    [of_rustup.display().to_string(), "llvm-profdata".to_owned()].into_iter().find(matches).with_context(|| {
        format!("run `rustup component add llvm-tools`, or put the llvm-profdata of LLVM {major} on the PATH")
    })
}
