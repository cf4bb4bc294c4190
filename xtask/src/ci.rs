//! `cargo xtask test`, which changes no source file. Its first tier is the main process tests and a short simulation.
//! With `--all`, as in CI, it also runs the second: all other tests, lints and packages.
//!
//! Both tiers are one schedule, so that the second uses the cores that are idle while the first one's tests wait.

use crate::demo::Demo;
use crate::process::{self, run};
use crate::schedule::Concurrency::{Background, Exclusive, Shared};
use crate::schedule::{self, State, Step};
use crate::{console, dist, first_tier, interop, packages, sqlite, tools, workspace};
use anyhow::{Context as _, Result, anyhow, ensure};
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Marks the error in a step's output, so that CI can repeat it at the end.
pub const ERROR_PREFIX: &str = "xtask: ";

/// Lines of a step's error that the final report repeats.
const ERROR_LINES_MAX: usize = 40;

/// The default step, which reuses the demo's build. `--all` runs the same tests in the step `tests` instead, so that it
/// too needs only one build.
const FIRST_TIER: Step = Step { name: "first-tier", concurrency: Exclusive, needs: &[], run: first_tier::test };

/// Defaults for the steps' builds. In a single build, incremental state, debug information and splitting crates into
/// units only cost time and space.
const BUILD_SETTINGS: [(&str, &str); 3] =
    [("CARGO_INCREMENTAL", "0"), ("CARGO_PROFILE_DEV_DEBUG", "false"), ("CARGO_PROFILE_DEV_CODEGEN_UNITS", "1")];

const BUILD: &[&str] = &["build"];
const BUILD_REST: &[&str] = &["build-rest"];

/// Steps with the same concurrency start in this order, so the long ones come first.
const STEPS: &[Step] = &[
    Step { name: "build", concurrency: Exclusive, needs: &[], run: workspace::build },
    Step { name: "tests", concurrency: Exclusive, needs: BUILD, run: workspace::test },
    // Its tests of expiry leave the server only half a second.
    Step { name: "suite", concurrency: Exclusive, needs: BUILD, run: || interop::suite(&[]) },
    Step { name: "build-rest", concurrency: Background, needs: BUILD, run: workspace::build_rest },
    Step { name: "tests-rest", concurrency: Exclusive, needs: BUILD_REST, run: workspace::test_rest },
    Step { name: "packages", concurrency: Shared, needs: BUILD, run: packages::test },
    Step { name: "clients", concurrency: Shared, needs: BUILD, run: || interop::clients(&[]) },
    Step { name: "console", concurrency: Shared, needs: BUILD, run: console::test },
    Step { name: "bench", concurrency: Shared, needs: BUILD_REST, run: bench },
    Step { name: "demo-full", concurrency: Shared, needs: BUILD, run: || Demo::Quick.test() },
    Step { name: "haproxy", concurrency: Shared, needs: BUILD, run: crate::failover::haproxy },
    Step { name: "sqlite", concurrency: Shared, needs: BUILD_REST, run: sqlite::test },
    Step { name: "demo-short", concurrency: Shared, needs: BUILD, run: || Demo::Short.test() },
    Step { name: "format", concurrency: Background, needs: &[], run: || run("cargo", &["fmt", "--all", "--check"]) },
    Step { name: "downloads", concurrency: Background, needs: &[], run: downloads },
    Step { name: "lints", concurrency: Background, needs: BUILD, run: workspace::lints },
    Step { name: "docs", concurrency: Background, needs: BUILD, run: workspace::docs },
    Step { name: "scripts", concurrency: Background, needs: &["downloads"], run: lint_scripts },
    Step { name: "doctests", concurrency: Background, needs: BUILD, run: workspace::doctests },
    Step { name: "simulator", concurrency: Background, needs: BUILD_REST, run: workspace::simulate },
];

/// Runs the named steps, or else the first tier, or with `--all` both tiers.
/// `--install` first installs the system packages that are missing.
pub fn test(arguments: &[&str]) -> Result<()> {
    let steps = select(arguments)?;
    let names: Vec<_> = steps.iter().map(|step| step.name).collect();
    if arguments.contains(&"--install") {
        tools::install(&names)?;
    }
    tools::check(&names)?;
    // Read now, because the build replaces this executable.
    let xtask = std::env::current_exe()?;
    let started = Instant::now();
    let results = schedule::run(&steps, |step| run_in_child(&xtask, step, started));
    let mut failures = Vec::new();
    for (step, (state, seconds)) in steps.iter().zip(results) {
        match state {
            State::Passed => println!("== {:<15} passed in {seconds} s", step.name),
            State::Failed(why) => failures.push(format!("{} failed after {seconds} s: {why}", step.name)),
            _ => failures.push(format!("{} did not run: it needs {}", step.name, step.needs.join(" and "))),
        }
    }
    let seconds = started.elapsed().as_secs();
    ensure!(failures.is_empty(), "the tests failed after {seconds} s\n== {}", failures.join("\n== "));
    println!("== all passed in {seconds} s");
    Ok(())
}

/// Runs one step in this process, without the steps that it needs.
pub fn step(name: &str) -> Result<()> {
    (find(name)?.run)()
}

fn find(name: &str) -> Result<&'static Step> {
    STEPS.iter().chain([&FIRST_TIER]).find(|step| step.name == name).ok_or_else(|| unknown_step(name))
}

fn unknown_step(name: &str) -> anyhow::Error {
    let names: Vec<_> = STEPS.iter().map(|step| step.name).collect();
    anyhow!("there is no step {name}; there are {}", names.join(", "))
}

/// The steps that the command line asks for, and those that they need.
fn select(arguments: &[&str]) -> Result<Vec<&'static Step>> {
    let mut wanted = Vec::new();
    for name in arguments.iter().copied().filter(|word| !["--install", "--all"].contains(word)) {
        // `tests` selects `tests` and `tests-rest`.
        let matches = |step: &&str| *step == name || step.split('-').next() == Some(name);
        let parts = Vec::from_iter(STEPS.iter().map(|step| step.name).filter(matches));
        ensure!(!parts.is_empty(), unknown_step(name));
        wanted.extend(parts);
    }
    if wanted.is_empty() {
        if arguments.contains(&"--all") {
            return Ok(STEPS.iter().collect());
        }
        return Ok(vec![&FIRST_TIER]);
    }
    // A step needs only earlier ones, so one pass backwards finds indirect needs too.
    for step in STEPS.iter().rev() {
        if wanted.contains(&step.name) {
            wanted.extend(step.needs);
        }
    }
    Ok(STEPS.iter().filter(|step| wanted.contains(&step.name)).collect())
}

/// Runs a step as a process, so that it has its own priority and its output can be labelled.
fn run_in_child(xtask: &Path, step: &Step, gate_started: Instant) -> Result<()> {
    let name = step.name;
    println!("== {name} started");
    let started = Instant::now();
    let (output, input) = std::io::pipe()?;
    let mut child = process::command("nice")
        .args(["-n", if step.concurrency == Background { "19" } else { "0" }])
        .arg(xtask)
        .args(["step", name])
        .envs(BUILD_SETTINGS.into_iter().filter(|(variable, _)| std::env::var_os(variable).is_none()))
        .stdout(input.try_clone()?)
        .stderr(input)
        .spawn()
        .context("cannot start nice")?;
    let (sender, errors) = mpsc::channel();
    std::thread::spawn(move || {
        let lines = BufReader::new(output).split(b'\n').map_while(Result::ok);
        let lines = lines.map(|line| String::from_utf8_lossy(&line).into_owned());
        drop(sender.send(error_lines(lines.inspect(|line| println!("[{name}] {line}"))).join("\n   ")));
    });
    let status = child.wait()?;
    // A process that the step left running keeps the pipe open, and must not block CI.
    let error = errors.recv_timeout(Duration::from_secs(5)).unwrap_or_default();
    let verdict = if status.success() { "passed" } else { "FAILED" };
    let (seconds, total_seconds) = (started.elapsed().as_secs(), gate_started.elapsed().as_secs());
    println!("== {name} {verdict} in {seconds} s, {total_seconds} s after the start");
    ensure!(status.success(), "{}", if error.is_empty() { status.to_string() } else { error });
    Ok(())
}

/// What the final report repeats of a step's output: its error, and the failures that Python's `unittest` lists.
fn error_lines(output: impl Iterator<Item = String>) -> Vec<String> {
    let (mut error, mut failures, mut in_failures) = (Vec::new(), Vec::new(), false);
    for line in output {
        // `main` prints its error last.
        if let Some(first) = line.strip_prefix(ERROR_PREFIX) {
            error = vec![first.to_owned()];
        } else if !error.is_empty() {
            error.push(line);
        } else {
            // `unittest` prints to standard error, which a command's error does not include.
            in_failures |= line.starts_with("FAIL: ") || line.starts_with("ERROR: ");
            in_failures &= !line.starts_with("Ran ");
            failures.extend(in_failures.then_some(line));
        }
    }
    let mut error = error.into_iter();
    error.next().into_iter().chain(failures).chain(error).take(ERROR_LINES_MAX).collect()
}

/// Applies the formatter and the lints' suggestions.
pub fn fix() -> Result<()> {
    run("cargo", &["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"])?;
    run("cargo", &["fmt", "--all"])
}

/// Fetches npm and Python packages during the build. The steps that use them also install what is missing.
fn downloads() -> Result<()> {
    interop::install_all()?;
    for folder in ["console", "clients/node"] {
        interop::install_packages(&process::root().join(folder))?;
    }
    dist::python().map(drop)
}

/// Lints and type-checks the Python, JavaScript and TypeScript code.
fn lint_scripts() -> Result<()> {
    let python = dist::python()?;
    run(&python, &["-m", "ruff", "check"])?;
    run(&python, &["-m", "mypy"])?;
    for (folder, script) in [("clients/node", "lint"), ("interop", "lint"), ("console", "check")] {
        run("npm", &["run", "--silent", "--prefix", folder, script])?;
    }
    Ok(())
}

fn bench() -> Result<()> {
    run(&interop::target().join("debug/highwater-bench").to_string_lossy(), &["smoke"])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(names: &[&str]) -> Vec<&'static str> {
        select(names).expect("known steps").iter().map(|step| step.name).collect()
    }

    #[test]
    fn build_is_added_only_for_steps_that_need_it() {
        assert_eq!(selected(&["demo"]), ["build", "demo-full", "demo-short"]);
        assert_eq!(selected(&["downloads", "format"]), ["format", "downloads"]);
        assert_eq!(selected(&["sqlite"]), ["build", "build-rest", "sqlite"]);
        for typo in ["typo", "sim", "--al"] {
            assert!(select(&[typo]).is_err(), "{typo}");
        }
    }

    #[test]
    fn first_tier_is_the_default_and_all_adds_every_other_step() {
        assert_eq!(selected(&["--install"]), [FIRST_TIER.name]);
        assert_eq!(selected(&["--install", "--all"]).len(), STEPS.len());
        assert_eq!(selected(&["--all", "format"]), ["format"]);
    }

    #[test]
    fn first_word_selects_all_parts_of_a_step() {
        assert_eq!(selected(&["tests"]), ["build", "tests", "build-rest", "tests-rest"]);
        assert_eq!(selected(&["tests-rest"]), ["build", "build-rest", "tests-rest"]);
        assert_eq!(selected(&["build"]), ["build", "build-rest"]);
    }

    #[test]
    fn ci_runs_both_tiers_with_the_same_build_settings() {
        let script = include_str!("../../.ci/run");
        assert!(script.contains("cargo xtask test --install --all"));
        for (variable, value) in BUILD_SETTINGS {
            assert!(script.contains(&format!("{variable}={value}")), "{variable}");
        }
    }

    #[test]
    fn report_repeats_the_failures_of_unittest_before_other_output() {
        let report = |output: &str| error_lines(output.lines().map(str::to_owned));
        let failures = "ERROR: test_a (m.C.test_a)\nOSError\nFAIL: test_b (m.C.test_b)\nAssertionError: 1 != 2";
        let output = format!("test_a ... ERROR\n{failures}\nRan 2 tests\nother suite\nxtask: python ended\nprinted\n");
        assert_eq!(report(&output).join("\n"), format!("python ended\n{failures}\nprinted"));
        assert_eq!(report(&(output.clone() + &"printed\n".repeat(100)))[..6], report(&output));
        assert_eq!(report(&format!("{}{output}", "FAIL: test_c\n".repeat(100))).len(), ERROR_LINES_MAX);
        assert_eq!(report("passed\nxtask: no Python\nCaused by"), ["no Python", "Caused by"]);
    }

    #[test]
    fn steps_need_only_earlier_steps() {
        for (index, step) in STEPS.iter().enumerate() {
            for needed in step.needs {
                assert!(STEPS[..index].iter().any(|earlier| earlier.name == *needed), "{} needs {needed}", step.name);
            }
        }
    }
}
