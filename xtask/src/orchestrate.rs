//! Tests the Helm chart and the Compose file without a container engine.

use crate::{dist, interop, process};
use anyhow::Result;

/// The scripts change no link or mount of this machine, and their processes end with them.
const NAMESPACES: [&str; 4] = ["--net", "--pid", "--mount-proc", "--kill-child"];

/// Runs the chart's pods in network namespaces, and restarts and replaces them under load.
pub fn run(arguments: &[&str]) -> Result<()> {
    let mut options = arguments.to_vec();
    let from = match arguments.iter().position(|word| *word == "--from") {
        Some(at) => Vec::from_iter(options.drain(at..arguments.len().min(at + 2))),
        None => Vec::new(),
    };
    let built = dist::artifacts(&from)?.display().to_string();
    let environment = process::root().join(interop::target()).join("orchestrate-venv");
    interop::install_python(&process::root().join("packaging/test/requirements.txt"), &environment)?;
    let python = environment.join("bin/python").display().to_string();
    let script = [&python, "-Bu", "packaging/test/orchestrate.py", &built];
    process::run("unshare", &[&NAMESPACES[..], &script, &options].concat())
}

pub fn check_manifests() -> Result<()> {
    process::run("unshare", &[&NAMESPACES[..], &["bash", "packaging/test/manifests.sh"]].concat())
}
