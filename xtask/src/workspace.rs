//! Builds and lints the workspace for `cargo xtask test`, and runs its test binaries in parallel.

use crate::interop::target;
use crate::process::{self, checked, command, root};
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

/// The test program with the first tier's process tests.
pub(crate) const FIRST_TIER: &str = "first_tier";

/// The simulator uses virtual time, so its tests have no timeouts and can run whenever a core is idle.
const SIMULATOR: &str = "sim";

/// Test binaries that start many servers. Those of the storage crates always use the disk.
const IN_MEMORY: [&str; 4] = [END_TO_END, FIRST_TIER, "http", "xrpc"];

/// The fuzz targets are behind a feature because they have no `main`. Only clippy checks them.
const FUZZ_TARGETS: &str = "--features=highwater-fuzz/targets";

/// What CI builds. Any other selection resolves other features and compiles again.
pub(crate) const WORKSPACE: [&str; 3] = ["--locked", "--workspace", "--features=highwater/s3,highwater/system-tools"];

/// The cluster simulator is slow to compile. It turns on no feature of its own, so leaving it out changes no other crate.
const WITHOUT_SIMULATOR: &str = "--exclude=highwater-sim";

/// The unit tests: those in the source of each library and executable.
const UNIT_TESTS: [&str; 3] = ["--lib", "--bin=highwater", "--bin=xtask"];

/// The first tier's process tests, and the programs that hold the tests of the state machines and of the WAL.
const TEST_PROGRAMS: [&str; 7] = [
    "--test=first_tier",
    "--test=consensus",
    "--test=control",
    "--test=log",
    "--test=pds",
    "--test=repo",
    "--test=stream",
];

const ALL_TARGETS: [&str; 4] = ["--lib", "--bins", "--tests", "--examples"];

/// The files that keep cargo's messages from [`build`] and from [`build_rest`]. A step may read the first while the
/// second is written.
const TEST_MESSAGES: &str = "build-messages.json";
const ALL_MESSAGES: &str = "build-rest-messages.json";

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

    fn is_end_to_end(&self) -> bool {
        self.name == END_TO_END || self.name == FIRST_TIER
    }

    fn run(&self, filters: &[&str]) -> Result<()> {
        let name = format!("{} in {}", self.name, self.package.display());
        println!("-- started {name}");
        let begun = Instant::now();
        let mut harness = command(&self.executable);
        // Prints each test's time. That option is unstable, and the harness accepts it if the variable has any value.
        // The value 1 would also affect the tests that start cargo.
        harness.args(["-Zunstable-options", "--report-time"]).env("RUSTC_BOOTSTRAP", "harness_only");
        if self.is_end_to_end() && std::env::var_os("RUST_TEST_THREADS").is_none() {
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

/// Builds the executable, the extension, the unit tests and [`TEST_PROGRAMS`].
pub fn build() -> Result<()> {
    let selection = [&WORKSPACE[..], &[WITHOUT_SIMULATOR], &TEST_PROGRAMS].concat();
    // Only `cargo test` can select the unit tests without every other test program.
    let tests = messages(cargo().args(["test", "--no-run"]).args(&selection).args(UNIT_TESTS))?;
    // That leaves the extension among the dependencies. This puts it beside the executable.
    compile(&selection, &["--lib", "--bin=highwater"])?;
    store_messages(TEST_MESSAGES, &tests)
}

/// Builds every target that is not built yet.
pub fn build_rest() -> Result<()> {
    store_messages(ALL_MESSAGES, &compile(&WORKSPACE, &ALL_TARGETS)?)
}

/// Fails on any warning of clippy or the compiler.
pub fn lints() -> Result<()> {
    clippy(&[&WORKSPACE[..], &[FUZZ_TARGETS]].concat())
}

/// Fails on any warning of rustdoc.
pub fn docs() -> Result<()> {
    rustdoc(&WORKSPACE)
}

fn clippy(selection: &[&str]) -> Result<()> {
    let mut cargo = process::cargo();
    cargo.args(["clippy", "--keep-going"]).args(selection).args(ALL_TARGETS);
    ensure_no_warnings(&messages(&mut cargo)?)
}

fn rustdoc(selection: &[&str]) -> Result<()> {
    ensure_no_warnings(&messages(doc_command()?.arg("--bins").args(selection))?)
}

/// `cargo doc` for libraries and examples. The caller selects the packages.
pub(crate) fn doc_command() -> Result<Command> {
    let mut cargo = process::cargo();
    // Rustdoc needs every crate checked. It reuses clippy's results if it has the same compiler, and the features of the
    // tests, which `--examples` turns on.
    cargo.args(["doc", "--no-deps", "--keep-going", "--lib", "--examples"]);
    let sysroot = checked(command("rustc").arg("--print=sysroot"))?;
    let driver = Path::new(sysroot.trim()).join("bin/clippy-driver");
    if driver.exists() {
        cargo.env("RUSTC_WORKSPACE_WRAPPER", driver).env("CLIPPY_ARGS", "");
    }
    Ok(cargo)
}

pub fn doctests() -> Result<()> {
    let status = cargo().args(["test", "--doc", "--quiet"]).args(WORKSPACE).status()?;
    ensure!(status.success(), "the doctests ended with {status}");
    Ok(())
}

/// Runs the tests of the last [`build`], which include the first tier.
///
/// It does not call cargo, which another step may have locked.
pub fn test() -> Result<()> {
    run_tests(test_binaries(&last_messages(TEST_MESSAGES)?), &[])
}

/// Runs a cargo command, and then the test binaries that it has built.
pub(crate) fn build_and_test(cargo: &mut Command) -> Result<()> {
    run_tests(test_binaries(&messages(cargo)?), &[])
}

/// Runs every test of the last [`build_rest`] that neither [`test()`] nor [`simulate`] runs.
pub fn test_rest() -> Result<()> {
    let first = last_messages(TEST_MESSAGES)?;
    let listing = checked(test_command_in(&first, FIRST_TIER)?.arg("--list"))?;
    let all = test_binaries(&last_messages(ALL_MESSAGES)?);
    run_tests(remaining(all, &test_binaries(&first)), &except(&listing))
}

/// The arguments with which a harness skips the tests in `listing`, the output of another harness's `--list`.
fn except(listing: &str) -> Vec<&str> {
    let tests = listing.lines().filter_map(|line| line.strip_suffix(": test"));
    std::iter::once("--exact").chain(tests.flat_map(|test| ["--skip", test])).collect()
}

fn remaining(mut all: Vec<TestBinary>, first: &[TestBinary]) -> Vec<TestBinary> {
    let is_first = |binary: &TestBinary| first.iter().any(|other| other.executable == binary.executable);
    all.retain(|binary| binary.name != SIMULATOR && !is_first(binary));
    all
}

/// Runs the cluster simulator's tests from the last [`build_rest`].
pub fn simulate() -> Result<()> {
    let mut binaries = test_binaries(&last_messages(ALL_MESSAGES)?);
    binaries.retain(|binary| binary.name == SIMULATOR);
    run_tests(binaries, &[])
}

/// The command that runs one integration test binary of the last [`build_rest`].
pub fn test_command(name: &str) -> Result<Command> {
    test_command_in(&last_messages(ALL_MESSAGES)?, name)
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
    clippy(selection)?;
    rustdoc(selection)?;
    compile(selection, &ALL_TARGETS)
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

/// Cargo, with the compiler wrapper that leaves test harnesses unoptimized.
fn cargo() -> Command {
    let mut cargo = process::cargo();
    cargo.env("RUSTC_WORKSPACE_WRAPPER", root().join("xtask/rustc-wrapper.sh"));
    cargo
}

fn compile(selection: &[&str], targets: &[&str]) -> Result<Vec<Value>> {
    messages(cargo().args(["build", "--keep-going"]).args(selection).args(targets))
}

/// Runs cargo and returns its JSON messages, which name the test binaries and hold the warnings, also of unchanged crates.
fn messages(cargo: &mut Command) -> Result<Vec<Value>> {
    cargo.arg("--message-format=json").stderr(Stdio::inherit());
    let output = cargo.output().context("cargo could not be started")?;
    let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter().collect::<Result<Vec<_>, _>>()?;
    ensure!(output.status.success(), "cargo failed\n{}", String::from_iter(diagnostics(&messages)));
    Ok(messages)
}

fn ensure_no_warnings(messages: &[Value]) -> Result<()> {
    let warnings = diagnostics(messages);
    ensure!(warnings.is_empty(), "there are {} warnings\n{}", warnings.len(), String::from_iter(warnings));
    Ok(())
}

/// The distinct warnings and errors in cargo's messages.
fn diagnostics(messages: &[Value]) -> BTreeSet<&str> {
    messages.iter().filter_map(|message| message["message"]["rendered"].as_str()).collect()
}

/// Runs all test binaries, even after a failure. `filters` apply only to [`END_TO_END`].
fn run_tests(mut binaries: Vec<TestBinary>, filters: &[&str]) -> Result<()> {
    ensure!(!binaries.is_empty(), "cargo reported no test binaries");
    // The slowest start first.
    binaries.sort_by_key(|binary| (!binary.is_end_to_end(), !binary.integration, binary.name.clone()));
    let failures = run_all(&binaries, filters);
    ensure!(failures.is_empty(), "tests failed:\n{}", failures.join("\n"));
    Ok(())
}

/// Returns one line for each binary that failed.
fn run_all(binaries: &[TestBinary], filters: &[&str]) -> Vec<String> {
    let queue = Mutex::new(binaries.iter());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let run = |binary: &TestBinary| binary.run(if binary.name == END_TO_END { filters } else { &[] });
    let work = || std::iter::from_fn(next).filter_map(|binary| run(binary).err()).collect::<Vec<_>>();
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
        assert_eq!(diagnostics(&messages), BTreeSet::from(["unused"]));
    }

    #[test]
    fn warnings_of_clippy_and_rustdoc_fail_even_for_an_unchanged_crate() {
        let package = tempfile::tempdir().expect("a directory");
        let manifest = package.path().join("Cargo.toml");
        let settings = "[package]\nname = 'planted'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n[workspace]\n";
        std::fs::write(&manifest, settings).expect("the manifest is written");
        let source =
            "/// See [`Missing`].\npub fn same(a: u8) -> bool { return a == 1; }\n#[test]\nfn t() { let unused = 1; }";
        std::fs::write(package.path().join("lib.rs"), source).expect("the source is written");
        let manifest = format!("--manifest-path={}", manifest.display());
        let target = format!("--target-dir={}", package.path().join("target").display());
        for _ in 0..2 {
            let lints = clippy(&[&manifest, &target, "--quiet"]).expect_err("warnings").to_string();
            assert!(lints.contains("needless_return") && lints.contains("unused variable"), "{lints}");
            let docs = rustdoc(&[&manifest, &target, "--quiet"]).expect_err("warnings").to_string();
            assert!(docs.contains("unresolved link"), "{docs}");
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

    fn listing(filters: &[&str]) -> String {
        let harness = std::env::current_exe().expect("this harness");
        checked(Command::new(harness).args(["--list", "--format=terse"]).args(filters)).expect("a list")
    }

    #[test]
    fn each_test_is_in_exactly_one_tier() {
        const TEST: &str = "workspace::tests::each_test_is_in_exactly_one_tier";
        // A name that is only the start of other names skips nothing.
        let first = listing(&[TEST]) + "workspace::tests: test\n";
        let second = listing(&except(&first));
        assert!(!second.contains(TEST));
        assert_eq!(second.lines().count() + 1, listing(&[]).lines().count());
    }

    #[test]
    fn second_tier_runs_the_process_tests_and_every_binary_that_the_first_lacks() {
        let binary = |name: &str| TestBinary {
            name: name.to_owned(),
            executable: name.to_owned(),
            package: root(),
            integration: true,
        };
        let all = [END_TO_END, "log", "new", SIMULATOR].map(binary);
        let second = remaining(all.into(), &[FIRST_TIER, "log"].map(binary));
        assert_eq!(Vec::from_iter(second.iter().map(|binary| &binary.name)), [END_TO_END, "new"]);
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
