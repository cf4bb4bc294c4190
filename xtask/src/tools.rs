//! The system tools that the gate needs, checked before anything is built.

use crate::{interop, process};
use anyhow::{Result, ensure};
use std::process::Command;

/// A command that must succeed, what provides it, and the steps that need it.
const TOOLS: [(&[&str], &str, &[&str]); 12] = [
    (&["cargo", "fmt", "--version"], "rustup component add rustfmt", &["format"]),
    (&["cargo", "clippy", "--version"], "rustup component add clippy", &["lints"]),
    (&["curl", "--version"], "apt-get install curl", &["tests"]),
    (&["kill", "-l"], "apt-get install procps", &["tests"]),
    (&["/usr/bin/systemd-analyze", "--version"], "apt-get install systemd", &["tests"]),
    (&["tar", "--version"], "apt-get install tar", &["tests"]),
    (&["openssl", "version"], "apt-get install openssl", &["tests", "clients"]),
    (&["/usr/bin/sqlite3", "--version"], "apt-get install sqlite3", &["tests", "packages"]),
    (
        &["/usr/bin/python3", "-c", "import sqlite3, venv, ensurepip"],
        "apt-get install python3 python3-venv",
        &["tests"],
    ),
    (&["/usr/sbin/nginx", "-v"], "apt-get install nginx-light", &["clients"]),
    (&["chromium", "--version"], "apt-get install chromium", &["console"]),
    (&["npm", "--version"], "apt-get install npm", &["suite", "clients", "console", "packages", "dist"]),
];

/// Fails with a list of everything that is missing for these steps.
pub fn check(steps: &[&str]) -> Result<()> {
    let needed = |by: &[&str]| by.iter().any(|step| steps.contains(step));
    let mut missing = Vec::new();
    for (probe, remedy, by) in TOOLS {
        if needed(by) && !Command::new(probe[0]).args(&probe[1..]).output().is_ok_and(|ran| ran.status.success()) {
            missing.push(format!("`{}` failed: {remedy}", probe.join(" ")));
        }
    }
    if needed(&["demo", "clients", "packages", "dist"]) {
        missing.extend(process::python().err().map(|error| error.to_string()));
    }
    if needed(&["suite", "clients", "console", "packages", "dist"]) {
        missing.extend(interop::check_node().err().map(|error| error.to_string()));
    }
    ensure!(
        missing.is_empty(),
        "tools are missing. On Debian, `.ci/run` installs the system packages and runs the gate.\n- {}",
        missing.join("\n- ")
    );
    Ok(())
}
