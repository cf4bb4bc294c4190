//! Builds and lints the workspace once for all steps of `cargo xtask test`, and runs its test binaries in parallel.

use crate::interop::target;
use crate::process::{self, command, root};
use crate::tmpfs;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// Cargo runs one test binary at a time, which leaves cores idle while tests sleep or the last one finishes.
const PARALLEL_BINARIES: usize = 2;

/// The output lists each binary's slowest tests, if they take at least this long.
const SLOW_SECONDS: u64 = 10;
const SLOW_TESTS_MAX: usize = 15;

/// The end-to-end tests mostly wait for servers, so they get more threads than there are cores.
const END_TO_END: &str = "e2e";
const END_TO_END_SPARE_THREADS: usize = 2;

/// The simulator uses virtual time, so its tests have no timeouts and can run whenever a core is idle.
const SIMULATOR: &str = "sim";

/// Selects the short simulation: random faults on a cluster, for each service and for capture.
const SHORT_SIMULATION: &str = "::random_faults_";

/// Test binaries that start many servers. Those of the storage crates always use the disk.
const IN_MEMORY: [&str; 3] = [END_TO_END, "http", "xrpc"];

/// The fuzz targets are behind a feature because they have no `main`. Here they only have to compile.
const FUZZ_TARGETS: &str = "--features=highwater-fuzz/targets";

/// What the gate builds. Any other selection resolves other features and compiles again.
const WORKSPACE: [&str; 4] =
    ["--locked", "--workspace", "--features=highwater/s3,highwater/system-tools", FUZZ_TARGETS];

/// The targets that the tests need. Choosing targets instead of packages keeps the features of [`WORKSPACE`].
const TEST_TARGETS: [&str; 3] = ["--lib", "--bin=highwater", "--tests"];

/// Adds the benchmarks, the fuzz targets, the examples and xtask.
const ALL_TARGETS: [&str; 4] = ["--lib", "--bins", "--tests", "--examples"];

/// The files that keep cargo's messages from [`build`] and from [`build_rest`]. A step may read the first while the
/// second is written.
const TEST_MESSAGES: &str = "build-messages.json";
const ALL_MESSAGES: &str = "build-rest-messages.json";

/// A part of the simulator's tests. Each test is in exactly one.
#[derive(Debug, Clone, Copy)]
pub enum Simulations {
    Short,
    Rest,
}

/// A tool whose warnings the build collects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Linter {
    /// Includes the compiler's own warnings.
    Clippy,
    Rustdoc,
}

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

    fn run(&self, filters: &[&str]) -> Result<()> {
        let name = format!("{} in {}", self.name, self.package.display());
        println!("-- started {name}");
        let begun = Instant::now();
        let mut harness = command(&self.executable);
        // Prints each test's time. That option is unstable, and the harness accepts it if the variable has any value.
        // The value 1 would also affect the tests that start cargo.
        harness.args(["-Zunstable-options", "--report-time"]).env("RUSTC_BOOTSTRAP", "harness_only");
        if self.name == END_TO_END && std::env::var_os("RUST_TEST_THREADS").is_none() {
            harness.arg(format!(
                "--test-threads={}",
                std::thread::available_parallelism()?.get() + END_TO_END_SPARE_THREADS
            ));
        }
        let memory = if IN_MEMORY.contains(&self.name.as_str()) { tmpfs::directory() } else { None };
        if let Some(directory) = &memory {
            harness.env("TMPDIR", directory.path());
        }
        let output = harness.args(filters).current_dir(&self.package).output().context(name.clone())?;
        let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        println!("-- finished {name} in {} s{stdout}{stderr}", begun.elapsed().as_secs());
        for (seconds, test) in slowest(&stdout) {
            println!("-- slow in {}: {seconds:>4} s {test}", self.name);
        }
        let failed = results(&stdout).filter(|(_, verdict)| verdict.starts_with("FAILED")).map(|(test, _)| test);
        ensure!(output.status.success(), "{name}: {} {:?}", output.status, Vec::from_iter(failed));
        Ok(())
    }
}

/// Each test in a harness's output, with its verdict, such as `ok <1.250s>`.
fn results(output: &str) -> impl Iterator<Item = (&str, &str)> {
    output.lines().filter_map(|line| line.strip_prefix("test ")?.split_once(" ... "))
}

/// The slow tests in a harness's output with their whole seconds, slowest first.
fn slowest(output: &str) -> Vec<(u64, &str)> {
    let seconds = |verdict: &str| verdict.split_once('<')?.1.split_once('.')?.0.parse().ok();
    let mut tests = Vec::from_iter(results(output).filter_map(|(test, verdict)| Some((seconds(verdict)?, test))));
    tests.retain(|(seconds, _)| *seconds >= SLOW_SECONDS);
    tests.sort_by(|a, b| b.cmp(a));
    tests.truncate(SLOW_TESTS_MAX);
    tests
}

/// Builds the executable, the extension and the tests together.
pub fn build() -> Result<()> {
    store_messages(TEST_MESSAGES, &compile(&WORKSPACE, &TEST_TARGETS)?)
}

/// Builds what [`build`] left out. Cargo repeats the warnings of the crates that were already built.
pub fn build_rest() -> Result<()> {
    store_messages(ALL_MESSAGES, &compile(&WORKSPACE, &ALL_TARGETS)?)
}

/// Fails if `linter` had warnings in the last [`build_rest`].
pub fn report_warnings(linter: Linter) -> Result<()> {
    ensure_no_warnings(&last_messages(ALL_MESSAGES)?, linter)
}

pub fn doctests() -> Result<()> {
    let status = cargo().args(["test", "--doc", "--quiet"]).args(WORKSPACE).status()?;
    ensure!(status.success(), "the doctests ended with {status}");
    Ok(())
}

/// Runs the test binaries of the last [`build`], except the simulator's.
///
/// It does not call cargo, which another step may have locked.
pub fn test() -> Result<()> {
    let mut binaries = test_binaries(&last_messages(TEST_MESSAGES)?);
    binaries.retain(|binary| binary.name != SIMULATOR);
    run_tests(binaries, &[])
}

/// Runs the simulator's tests from the last [`build`].
pub fn simulate(part: Simulations) -> Result<()> {
    let mut binaries = test_binaries(&last_messages(TEST_MESSAGES)?);
    binaries.retain(|binary| binary.name == SIMULATOR);
    match part {
        Simulations::Short => run_tests(binaries, &[SHORT_SIMULATION]),
        Simulations::Rest => run_tests(binaries, &["--skip", SHORT_SIMULATION]),
    }
}

/// The command that runs one integration test binary of the last [`build`].
pub fn test_command(name: &str) -> Result<Command> {
    test_command_in(&last_messages(TEST_MESSAGES)?, name)
}

/// As [`test_command`], for the build that returned `messages`.
pub fn test_command_in(messages: &[Value], name: &str) -> Result<Command> {
    let binaries = test_binaries(messages);
    let binary = binaries.iter().find(|binary| binary.name == name).with_context(|| format!("{name} was not built"))?;
    let mut test = command(&binary.executable);
    test.current_dir(&binary.package);
    Ok(test)
}

fn test_binaries(messages: &[Value]) -> Vec<TestBinary> {
    messages.iter().filter_map(TestBinary::of).collect()
}

/// Builds and lints the workspace, which compiles only what has changed. Then tests the crates in these directories.
pub fn check_crates(directories: &BTreeSet<&Path>) -> Result<()> {
    let mut binaries = test_binaries(&build_selection(&WORKSPACE)?);
    binaries.retain(|binary| directories.contains(binary.package.as_path()));
    run_tests(binaries, &[])
}

/// Builds and lints the crates that these cargo arguments select, and returns cargo's messages.
pub fn build_selection(selection: &[&str]) -> Result<Vec<Value>> {
    let messages = compile(selection, &ALL_TARGETS)?;
    ensure_no_warnings(&messages, Linter::Clippy)?;
    ensure_no_warnings(&messages, Linter::Rustdoc)?;
    Ok(messages)
}

fn messages_path(file: &str) -> PathBuf {
    root().join(target()).join("debug").join(file)
}

fn store_messages(file: &str, messages: &[Value]) -> Result<()> {
    Ok(std::fs::write(messages_path(file), serde_json::to_vec(messages)?)?)
}

fn last_messages(file: &str) -> Result<Vec<Value>> {
    let stored = std::fs::read(messages_path(file)).context("run `cargo xtask test build` first")?;
    Ok(serde_json::from_slice(&stored)?)
}

/// Cargo, with the compiler wrapper that runs clippy and rustdoc.
fn cargo() -> Command {
    let mut cargo = process::cargo();
    cargo.env("RUSTC_WORKSPACE_WRAPPER", root().join("xtask/rustc-wrapper.sh"));
    cargo
}

/// Returns cargo's JSON messages, which name the test binaries and hold the warnings, also of unchanged crates.
fn compile(selection: &[&str], targets: &[&str]) -> Result<Vec<Value>> {
    let output = cargo()
        .args(["build", "--keep-going", "--message-format=json"])
        .args(selection)
        .args(targets)
        .stderr(Stdio::inherit())
        .output()
        .context("cargo could not be started")?;
    let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter().collect::<Result<Vec<_>, _>>()?;
    ensure!(output.status.success(), "the build failed\n{}", String::from_iter(diagnostics(&messages, Linter::Clippy)));
    Ok(messages)
}

fn ensure_no_warnings(messages: &[Value], linter: Linter) -> Result<()> {
    let warnings = diagnostics(messages, linter);
    ensure!(warnings.is_empty(), "{linter:?} has {} warnings\n{}", warnings.len(), String::from_iter(warnings));
    Ok(())
}

/// The distinct warnings and errors of `linter` in cargo's messages.
fn diagnostics(messages: &[Value], linter: Linter) -> BTreeSet<&str> {
    let mut found = BTreeSet::new();
    for message in messages {
        let diagnostic = &message["message"];
        let code = diagnostic["code"]["code"].as_str().unwrap_or_default();
        let source = if code.starts_with("rustdoc::") { Linter::Rustdoc } else { Linter::Clippy };
        if source == linter
            && let Some(text) = diagnostic["rendered"].as_str()
        {
            found.insert(text);
        }
    }
    found
}

/// Runs all test binaries, even after a failure.
fn run_tests(mut binaries: Vec<TestBinary>, filters: &[&str]) -> Result<()> {
    ensure!(!binaries.is_empty(), "cargo reported no test binaries");
    // The slowest start first.
    binaries.sort_by_key(|binary| (binary.name != END_TO_END, !binary.integration, binary.name.clone()));
    let failures = run_all(&binaries, filters);
    ensure!(failures.is_empty(), "tests failed:\n{}", failures.join("\n"));
    Ok(())
}

/// Returns one line for each binary that failed.
fn run_all(binaries: &[TestBinary], filters: &[&str]) -> Vec<String> {
    let queue = Mutex::new(binaries.iter());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || std::iter::from_fn(next).filter_map(|binary| binary.run(filters).err()).collect::<Vec<_>>();
    std::thread::scope(|scope| {
        let workers = [(); PARALLEL_BINARIES].map(|()| scope.spawn(work));
        let errors = workers.into_iter().flat_map(|worker| worker.join().expect("the runner does not panic"));
        errors.map(|error| format!("{error:#}")).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn warning_of_two_targets_is_reported_once() {
        let warning = json!({"reason": "compiler-message", "message": {"level": "warning", "rendered": "unused"}});
        let messages = [warning.clone(), json!({"reason": "compiler-artifact"}), warning];
        assert_eq!(diagnostics(&messages, Linter::Clippy), BTreeSet::from(["unused"]));
    }

    #[test]
    fn build_reports_warnings_of_clippy_and_rustdoc_even_for_an_unchanged_crate() {
        let package = tempfile::tempdir().expect("a directory");
        let manifest = package.path().join("Cargo.toml");
        let settings = "[package]\nname = 'planted'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n[workspace]\n";
        std::fs::write(&manifest, settings).expect("the manifest is written");
        let source = "/// See [`Missing`].\npub fn same(a: u8) -> bool { a == a }\n#[test]\nfn t() { let unused = 1; }";
        std::fs::write(package.path().join("lib.rs"), source).expect("the source is written");
        let manifest = format!("--manifest-path={}", manifest.display());
        let target = format!("--target-dir={}", package.path().join("target").display());
        for _ in 0..2 {
            let messages =
                compile(&[&manifest, &target, "--quiet"], &ALL_TARGETS).expect("lints do not stop the build");
            let error = |linter| ensure_no_warnings(&messages, linter).expect_err("warnings").to_string();
            assert!(error(Linter::Clippy).contains("eq_op"), "{}", error(Linter::Clippy));
            assert!(error(Linter::Clippy).contains("unused variable"), "{}", error(Linter::Clippy));
            assert!(error(Linter::Rustdoc).contains("unresolved link"), "{}", error(Linter::Rustdoc));
        }
    }

    #[test]
    fn slow_tests_are_listed_slowest_first() {
        let output =
            "test a ... ok <9.999s>\ntest b ... FAILED <12.500s>\ntest c ... ignored\ntest d ... ok <100.000s>";
        assert_eq!(slowest(output), [(100, "d"), (12, "b")]);
    }

    #[test]
    fn harness_accepts_the_runners_options() {
        let executable = std::env::current_exe().expect("this harness").display().to_string();
        let binary = TestBinary { name: "xtask".to_owned(), executable, package: root(), integration: false };
        binary.run(&["slow_tests_are_listed_slowest_first"]).expect("it passes");
    }

    /// A filter that matches no test passes.
    #[test]
    fn short_simulation_has_tests_of_every_service() {
        let definition = SHORT_SIMULATION.replace("::", "fn ");
        for module in ["cluster", "databases", "pds"] {
            let source = std::fs::read_to_string(root().join(format!("crates/sim/tests/sim/{module}.rs")));
            assert!(source.expect("the module exists").contains(&definition), "{module} has no `{definition}`");
        }
    }

    #[test]
    fn every_binary_that_fails_or_cannot_start_is_reported() {
        let binaries = ["false", "true", "./missing", "true", "false"].map(|program| TestBinary {
            name: program.to_owned(),
            executable: program.to_owned(),
            package: crate::process::root(),
            integration: true,
        });
        assert_eq!(run_all(&binaries, &[]).len(), 3);
    }
}
