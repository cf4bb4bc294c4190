//! Builds the workspace once for all steps of `cargo xtask test`, and runs its test binaries in parallel.

use crate::interop::target;
use crate::process::{command, root};
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// Cargo runs one test binary at a time, which leaves cores idle while tests sleep or the last one finishes.
const PARALLEL_BINARIES: usize = 2;

/// The end-to-end tests mostly wait for servers, so they get more threads than there are cores.
const END_TO_END: &str = "e2e";

/// A compiled test harness.
struct TestBinary {
    name: String,
    executable: String,
    package: PathBuf,
    integration: bool,
}

impl TestBinary {
    fn of(message: &Value) -> Option<Self> {
        message["profile"]["test"].as_bool()?.then_some(())?;
        Some(Self {
            name: message["target"]["name"].as_str()?.to_owned(),
            executable: message["executable"].as_str()?.to_owned(),
            package: Path::new(message["manifest_path"].as_str()?).parent()?.to_owned(),
            integration: message["target"]["kind"][0] == "test",
        })
    }

    fn run(&self) -> Result<()> {
        let name = format!("{} in {}", self.name, self.package.display());
        println!("-- started {name}");
        let begun = Instant::now();
        let mut harness = command(&self.executable);
        if self.name == END_TO_END && std::env::var_os("RUST_TEST_THREADS").is_none() {
            harness.arg(format!("--test-threads={}", std::thread::available_parallelism()?.get() + 1));
        }
        let output = harness.current_dir(&self.package).output().context(name.clone())?;
        let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        println!("-- finished {name} in {} s{stdout}{stderr}", begun.elapsed().as_secs());
        let failed = stdout.lines().filter_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
        ensure!(output.status.success(), "{name}: {} {:?}", output.status, Vec::from_iter(failed));
        Ok(())
    }
}

/// Builds programs, extension and tests together. Any other selection resolves other features and compiles again.
pub fn build() -> Result<()> {
    let messages = compile(&["--locked", "--workspace", "--lib"])?;
    Ok(std::fs::write(messages_path(), messages)?)
}

/// Runs the test binaries of the last [`build`]. It does not call cargo, which another step may have locked.
pub fn test() -> Result<()> {
    run_tests(&std::fs::read(messages_path()).context("run the step `build` first")?)
}

/// The command that runs one integration test binary of the last [`build`].
pub fn test_command(name: &str) -> Result<Command> {
    let messages = std::fs::read(messages_path()).context("run the step `build` first")?;
    let binaries = test_binaries(&messages)?;
    let binary = binaries.iter().find(|binary| binary.name == name).with_context(|| format!("{name} was not built"))?;
    let mut test = command(&binary.executable);
    test.current_dir(&binary.package);
    Ok(test)
}

fn test_binaries(messages: &[u8]) -> Result<Vec<TestBinary>> {
    let messages: Result<Vec<Value>, _> = serde_json::Deserializer::from_slice(messages).into_iter().collect();
    Ok(messages?.iter().filter_map(TestBinary::of).collect())
}

/// Builds and runs the tests of the crates that these cargo arguments select.
pub fn test_selection(selection: &[&str]) -> Result<()> {
    run_tests(&compile(selection)?)
}

fn messages_path() -> PathBuf {
    root().join(target()).join("debug/build-messages.json")
}

/// Returns cargo's JSON messages, which name the test binaries.
fn compile(selection: &[&str]) -> Result<Vec<u8>> {
    let mut cargo = command("cargo");
    if std::env::var_os("RUSTC_WRAPPER").is_none() {
        cargo.env("RUSTC_WRAPPER", root().join("xtask/rustc-wrapper.sh"));
    }
    let output = cargo
        .args(["build", "--bins", "--tests", "--message-format=json-render-diagnostics"])
        .args(selection)
        .stderr(Stdio::inherit())
        .output()
        .context("cargo could not be started")?;
    ensure!(output.status.success(), "the build failed");
    Ok(output.stdout)
}

/// Runs all test binaries, even after a failure.
fn run_tests(messages: &[u8]) -> Result<()> {
    let mut binaries = test_binaries(messages)?;
    ensure!(!binaries.is_empty(), "cargo reported no test binaries");
    // The slowest start first.
    binaries.sort_by_key(|binary| (binary.name != END_TO_END, !binary.integration, binary.name.clone()));
    let failures = run_all(&binaries);
    ensure!(failures.is_empty(), "tests failed:\n{}", failures.join("\n"));
    Ok(())
}

/// Returns one line for each binary that failed.
fn run_all(binaries: &[TestBinary]) -> Vec<String> {
    let queue = Mutex::new(binaries.iter());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || std::iter::from_fn(next).filter_map(|binary| binary.run().err()).collect::<Vec<_>>();
    std::thread::scope(|scope| {
        let workers = [(); PARALLEL_BINARIES].map(|()| scope.spawn(work));
        let errors = workers.into_iter().flat_map(|worker| worker.join().expect("the runner does not panic"));
        errors.map(|error| format!("{error:#}")).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_binary_that_fails_or_cannot_start_is_reported() {
        let binaries = ["false", "true", "./missing", "true", "false"].map(|program| TestBinary {
            name: program.to_owned(),
            executable: program.to_owned(),
            package: crate::process::root(),
            integration: true,
        });
        assert_eq!(run_all(&binaries).len(), 3);
    }
}
