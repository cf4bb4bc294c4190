//! The gate: one command that checks everything and changes nothing.

use crate::process::{self, run};
use crate::{interop, tools, workspace};
use anyhow::{Context as _, Result, bail, ensure};
use std::time::Instant;

/// One step of the gate.
struct Step {
    /// How it is named on the command line and in the report.
    name: &'static str,
    /// What it may take on a machine with two cores, in minutes; more is reported, not failed.
    minutes_planned: u64,
    /// What it does.
    run: fn() -> Result<()>,
}

impl Step {
    fn run_timed(&self) -> Result<()> {
        println!("== {} (planned: {} min)", self.name, self.minutes_planned);
        let begun = Instant::now();
        (self.run)().with_context(|| format!("the step {} failed", self.name))?;
        let seconds = begun.elapsed().as_secs();
        let late = if seconds > self.minutes_planned * 60 { ", over its plan" } else { "" };
        println!("== {} passed in {seconds} s{late}", self.name);
        Ok(())
    }
}

/// Cheap and decisive steps come first.
const STEPS: [Step; 11] = [
    Step { name: "format", minutes_planned: 1, run: || run("cargo", &["fmt", "--all", "--check"]) },
    Step { name: "lints", minutes_planned: 6, run: lints },
    Step { name: "build", minutes_planned: 10, run: || workspace::build().map(drop) },
    Step { name: "tests", minutes_planned: 9, run: workspace::test },
    Step { name: "docs", minutes_planned: 2, run: docs },
    Step { name: "demo", minutes_planned: 4, run: || process::demo(&["--quick"]) },
    Step { name: "suite", minutes_planned: 5, run: || interop::suite(&[]) },
    Step { name: "clients", minutes_planned: 2, run: || interop::clients(&[]) },
    Step { name: "console", minutes_planned: 1, run: crate::console::test },
    Step { name: "packages", minutes_planned: 2, run: crate::packages::test },
    Step { name: "bench", minutes_planned: 2, run: bench },
];

/// Steps that run what the step `build` produces.
const NEED_BUILD: [&str; 7] = ["tests", "demo", "suite", "clients", "console", "packages", "bench"];

/// Runs beside the steps after it, which leave a core idle.
const BACKGROUND: &str = "docs";

/// Runs every step, or those named.
pub fn test(names: &[&str]) -> Result<()> {
    if let Some(unknown) = names.iter().find(|name| STEPS.iter().all(|step| step.name != **name)) {
        bail!("there is no step {unknown}; there are {}", STEPS.map(|step| step.name).join(", "));
    }
    let mut names = if names.is_empty() { STEPS.map(|step| step.name).to_vec() } else { names.to_vec() };
    if names.iter().any(|name| NEED_BUILD.contains(name)) {
        names.push("build");
    }
    tools::check(&names)?;
    let start = Instant::now();
    run_steps(STEPS.iter().filter(|step| names.contains(&step.name)))?;
    println!("== all passed in {} s", start.elapsed().as_secs());
    Ok(())
}

fn run_steps<'a>(steps: impl Iterator<Item = &'a Step>) -> Result<()> {
    std::thread::scope(|scope| {
        let mut background = None;
        for step in steps {
            if step.name == BACKGROUND {
                background = Some(scope.spawn(|| step.run_timed()));
            } else {
                step.run_timed()?;
            }
        }
        background.map_or(Ok(()), |thread| thread.join().expect("a step does not panic"))
    })
}

/// Writes what the gate would complain of.
pub fn fix() -> Result<()> {
    run("cargo", &["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"])?;
    run("cargo", &["fmt", "--all"])
}

/// The fuzz targets are behind a feature, because they have no `main` of their own; here they must only compile.
fn lints() -> Result<()> {
    let fuzz = "--features=highwater-fuzz/targets";
    run("cargo", &["clippy", "--workspace", "--all-targets", fuzz, "--locked", "--", "-D", "warnings"])
}

fn docs() -> Result<()> {
    let arguments = ["doc", "--workspace", "--no-deps", "--locked", "--keep-going", "--quiet"];
    let status = process::command("cargo").args(arguments).env("RUSTDOCFLAGS", "-D warnings").status()?;
    ensure!(status.success(), "cargo doc ended with {status}");
    Ok(())
}

fn bench() -> Result<()> {
    run(&interop::target().join("debug/highwater-bench").to_string_lossy(), &["smoke"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_in_the_background_fails_the_gate() {
        let steps = [
            Step { name: BACKGROUND, minutes_planned: 1, run: || bail!("broken link") },
            Step { name: "next", minutes_planned: 1, run: || Ok(()) },
        ];
        let error = run_steps(steps.iter()).expect_err("one step failed");
        assert_eq!(format!("{error:#}"), "the step docs failed: broken link");
    }
}
