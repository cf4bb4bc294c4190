//! Checks for, or installs, the system tools that `cargo xtask test` and other commands need, before anything is built.

use crate::process::{self, command, node_package, node_prefix, run};
use anyhow::{Context as _, Result, bail, ensure};

/// The major version of Node.js that the packages and the tests require.
const NODE_MIN: u32 = 26;

/// Installed from npm into the target directory when the system's Node.js is too old.
pub const NODE_FALLBACK: &str = "26.15.1";

const NEED_NODE: &[&str] =
    &["sqlite", "downloads", "suite", "clients", "console", "packages", "dist", "dist-test", "applications"];
const NEED_PYTHON: &[&str] =
    &["downloads", "demo-full", "haproxy", "clients", "packages", "dist", "dist-test", "applications"];
const NEED_PLAIN_PYTHON: &[&str] = &["demo-short"];

/// What provides a tool.
enum Source {
    Debian(&'static str),
    Rustup(&'static str),
}

use Source::{Debian, Rustup};

/// A command that must succeed, what provides it, and the steps that need it.
const TOOLS: &[(&[&str], Source, &[&str])] = &[
    (&["cargo", "fmt", "--version"], Rustup("rustfmt"), &["format"]),
    (&["cargo", "clippy", "--version"], Rustup("clippy"), &["lints", "tests"]),
    (&["test", "-f", "/usr/include/sqlite3.h"], Debian("libsqlite3-dev"), &["build"]),
    (&["curl", "--version"], Debian("curl"), &["tests"]),
    (&["git", "--version"], Debian("git"), &["tests", "applications"]),
    (&["kill", "-l"], Debian("procps"), &["tests"]),
    (&["/usr/bin/systemd-analyze", "--version"], Debian("systemd"), &["tests"]),
    (&["tar", "--version"], Debian("tar"), &["tests", "packages", "sqlite", "dist"]),
    (&["/usr/sbin/debootstrap", "--version"], Debian("debootstrap debian-archive-keyring"), &["dist-test"]),
    (&["qemu-aarch64-static", "--version"], Debian("qemu-user-static"), &["dist-test"]),
    (&["ip", "-V"], Debian("iproute2"), &["dist-test"]),
    (&["valgrind", "--version"], Debian("valgrind"), &["cost"]),
    (&["c++", "--version"], Debian("g++"), &["fuzz"]),
    (&["openssl", "version"], Debian("openssl"), &["tests", "clients"]),
    (&["/usr/bin/sqlite3", "--version"], Debian("sqlite3"), &["tests", "packages", "sqlite"]),
    (&["/usr/bin/python3", "-c", "import sqlite3, venv, ensurepip"], Debian("python3 python3-venv"), &["tests"]),
    (&["/usr/bin/python3", "-c", "import botocore"], Debian("python3-botocore"), &["tests"]),
    (&["/usr/sbin/nginx", "-v"], Debian("nginx-light"), &["clients", "console", "demo-full", "sqs"]),
    (&["/usr/sbin/haproxy", "-v"], Debian("haproxy"), &["haproxy"]),
    (&["promtool", "--version"], Debian("prometheus"), &["monitoring"]),
    (&["chromium", "--version"], Debian("chromium"), &["console"]),
    (&["ruby", "-rsqlite3", "-rwebrick", "-e", "1"], Debian("ruby ruby-sqlite3 ruby-webrick"), &["applications"]),
    (&["php", "--ri", "pdo_sqlite"], Debian("php-cli php-sqlite3"), &["applications"]),
    (&["fossil", "version"], Debian("fossil"), &["applications"]),
    (&["javac", "-version"], Debian("default-jdk-headless"), &["applications"]),
    (&["test", "-f", "/usr/share/java/sqlite-jdbc.jar"], Debian("libxerial-sqlite-jdbc-java"), &["applications"]),
    (&["/usr/bin/python3", "-c", "import boto3"], Debian("python3-boto3"), &["sqs"]),
    (&["ruby", "-raws-sdk-v1", "-e", "1"], Debian("ruby-aws-sdk"), &["sqs"]),
    (
        &["test", "-d", "/usr/share/php/Symfony/Component/Messenger/Bridge/AmazonSqs"],
        Debian("php-cli php-xml php-symfony-amazon-sqs-messenger"),
        &["sqs"],
    ),
    (&["npm", "--version"], Debian("nodejs npm"), NEED_NODE),
];

fn needed(by: &[&str], steps: &[&str]) -> bool {
    steps.iter().any(|step| match *step {
        "first-tier" | "tests-rest" => by.contains(&"tests"),
        "build-rest" => by.contains(&"build"),
        step => by.contains(&step),
    })
}

/// The probes that fail, each with what provides its tool.
fn missing(steps: &[&str]) -> Vec<(String, &'static Source)> {
    let works = |probe: &[&str]| command(probe[0]).args(&probe[1..]).output().is_ok_and(|ran| ran.status.success());
    // Elsewhere the tools have other paths, or do not exist. The tests that need one fail by themselves.
    let applies = |source: &Source| cfg!(target_os = "linux") || matches!(source, Rustup(_));
    let failed = TOOLS.iter().filter(|(probe, source, by)| applies(source) && needed(by, steps) && !works(probe));
    failed.map(|(probe, source, _)| (probe.join(" "), source)).collect()
}

/// Fails with a list of everything that is missing for these steps.
pub fn check(steps: &[&str]) -> Result<()> {
    let mut problems = Vec::new();
    for (probe, source) in missing(steps) {
        problems.push(match source {
            Debian(packages) => format!("`{probe}` failed: apt-get install {packages}"),
            Rustup(component) => format!("`{probe}` failed: rustup component add {component}"),
        });
    }
    if needed(NEED_PYTHON, steps)
        && let Err(error) = process::python()
    {
        problems.push(error.to_string());
    }
    if needed(NEED_PLAIN_PYTHON, steps)
        && let Err(error) = process::plain_python()
    {
        problems.push(error.to_string());
    }
    if needed(NEED_NODE, steps)
        && let Err(error) = check_node()
    {
        problems.push(error.to_string());
    }
    ensure!(
        problems.is_empty(),
        "tools are missing. On Debian or Ubuntu, `--install` installs them.\n- {}",
        problems.join("\n- ")
    );
    Ok(())
}

/// Installs what is missing for these steps.
pub fn install(steps: &[&str]) -> Result<()> {
    let mut packages = Vec::new();
    for (_, source) in missing(steps) {
        match source {
            Debian(names) => packages.extend(names.split(' ')),
            Rustup(component) => run("rustup", &["component", "add", component])?,
        }
    }
    if needed(NEED_PYTHON, steps) && process::python().is_err() {
        packages.extend(["python3", "python3-venv"]);
    }
    if needed(NEED_PLAIN_PYTHON, steps) && process::plain_python().is_err() {
        packages.push("python3");
    }
    if !packages.is_empty() {
        println!("== installing {}", packages.join(" "));
        apt_get(&["update", "-q"])?;
        apt_get(&[&["install", "-qy", "--no-install-recommends"], &packages[..]].concat())?;
    }
    if needed(NEED_NODE, steps) && check_node().is_err() {
        let prefix = node_prefix().display().to_string();
        let package = format!("{}@{NODE_FALLBACK}", node_package());
        run("npm", &["install", "--prefix", &prefix, "--no-audit", "--no-fund", "--no-save", &package])?;
    }
    Ok(())
}

fn apt_get(arguments: &[&str]) -> Result<()> {
    let line = [&["env", "DEBIAN_FRONTEND=noninteractive", "apt-get"], arguments].concat();
    process::as_root(&line)
        .context("--install needs apt-get, and root or sudo. Without the flag, the missing tools are listed")
}

pub(crate) fn check_node() -> Result<()> {
    let output = command("node").arg("--version").output();
    let version = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default();
    let major = version.trim_start_matches('v').split('.').next().and_then(|number| number.parse::<u32>().ok());
    if major.is_none_or(|major| major < NODE_MIN) {
        let found = if version.is_empty() { "none" } else { version.as_str() };
        bail!("Node.js {NODE_MIN} or later is needed; found {found}");
    }
    Ok(())
}
