//! The project's automation: the demo, the full test run, packages and benchmarks. `cargo xtask` lists the
//! commands.

mod applications;
mod bench;
mod changed;
mod ci;
mod commands;
mod console;
mod cost;
mod demo;
mod dist;
mod dist_test;
mod failover;
mod first_tier;
mod fuzz;
mod interop;
mod monitoring;
mod openapi;
mod orchestrate;
mod packages;
mod portable;
mod process;
mod releases;
mod schedule;
mod semver;
mod sizes;
mod sqlite;
mod sweep;
#[cfg(test)]
mod tidy;
mod tmpfs;
mod tools;
mod upgrade;
mod workspace;

use anyhow::Result;
use std::process::ExitCode;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("{}{error:#}", ci::ERROR_PREFIX);
    ExitCode::FAILURE
}

fn run() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        // Only CI calls this, so the help leaves it out.
        ["step", name] => ci::step(name),
        words => commands::run(words),
    }
}
