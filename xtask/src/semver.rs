//! Checks that the library crates keep their released Rust API.
//!
//! By itself, cargo-semver-checks builds each crate and its dependencies separately, for both revisions. This module
//! documents the whole workspace once for each revision, and passes the tool those files.

use crate::dist::compile::target_directory;
use crate::process::{checked, command, root};
use crate::{releases, workspace};
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The options with which cargo-semver-checks itself runs rustdoc.
const RUSTDOC_FLAGS: &str =
    "-Zunstable-options --output-format=json --document-private-items --document-hidden-items --cap-lints=allow";

type Features = BTreeSet<String>;

/// Compares with `baseline`, or with the latest release.
pub fn check(baseline: Option<&str>) -> Result<()> {
    let installed = command("cargo").args(["semver-checks", "--version"]).output()?.status.success();
    ensure!(installed, "cargo-semver-checks is missing: cargo install --locked cargo-semver-checks");
    let baseline = baseline.unwrap_or(releases::LATEST);
    let commit = checked(command("git").args(["rev-parse", "--verify", &format!("{baseline}^{{commit}}")]))
        .with_context(|| format!("{baseline} is not a commit here. In a shallow clone, run `git fetch --unshallow`"))?;
    let released = document_baseline(commit.trim())?;
    let current_json = target_directory().join("semver/current");
    let current = libraries(&root())?;
    // The tests turn on the feature `full-docs`, without which most modules would count as removed.
    document(workspace::doc_command()?.args(workspace::WORKSPACE), &root(), &current_json)?;

    let mut failures = Vec::new();
    for (name, old_features) in libraries(&released)? {
        let Some(features) = current.get(&name) else {
            failures.push(format!("{name} was removed"));
            continue;
        };
        // Rustdoc's output does not list features.
        for feature in old_features.difference(features) {
            failures.push(format!("{name} has lost the feature {feature}"));
        }
        println!("== {name}");
        let file = format!("{name}.json");
        if !is_compatible(&released.join("json").join(&file), &current_json.join(&file))? {
            failures.push(format!("{name} fails the checks above"));
        }
    }
    ensure!(failures.is_empty(), "the API is not compatible with {baseline}:\n{}", failures.join("\n"));
    Ok(())
}

fn is_compatible(released: &Path, current: &Path) -> Result<bool> {
    let mut tool = command("cargo");
    // Without a release type, version 0.x would permit any break.
    tool.args(["semver-checks", "--release-type=minor"]);
    tool.arg("--baseline-rustdoc").arg(released).arg("--current-rustdoc").arg(current);
    Ok(tool.status()?.success())
}

/// Returns a directory with the commit's source, and with its documentation in `json`. Later runs reuse both.
fn document_baseline(commit: &str) -> Result<PathBuf> {
    // The format of the JSON depends on the compiler.
    let compiler = checked(command("rustc").arg("--version"))?;
    let version = compiler.split(' ').nth(1).context("rustc printed no version")?;
    let source = target_directory().join(format!("semver/{commit}-{version}"));
    if source.join("json").is_dir() {
        return Ok(source);
    }
    fs::create_dir_all(&source)?;
    let archive = source.join("source.tar");
    checked(command("git").args(["archive", commit, "--output"]).arg(&archive))?;
    // Cargo compares modification times. Without `-m`, it would reuse the results of another baseline.
    checked(command("tar").arg("-xmf").arg(&archive).arg("-C").arg(&source))?;
    // Cargo keeps each wrapper's results apart, so the revisions share only their external dependencies.
    let mut cargo = workspace::doc_command()?;
    cargo.env("RUSTC_WORKSPACE_WRAPPER", "env");
    // Early releases lack the feature `system-tools`, which adds only tests.
    cargo.args(["--locked", "--workspace", "--features=highwater/s3"]);
    document(&mut cargo, &source, &source.join("partial"))?;
    fs::rename(source.join("partial"), source.join("json"))?;
    Ok(source)
}

/// Runs `cargo doc` on the workspace in `source`, and moves each library's JSON into `output`.
fn document(cargo: &mut Command, source: &Path, output: &Path) -> Result<()> {
    cargo.arg("--manifest-path").arg(source.join("Cargo.toml")).arg("--target-dir").arg(target_directory());
    cargo.env("RUSTDOC", root().join("xtask/rustdoc-json.sh")).env("RUSTDOCFLAGS", RUSTDOC_FLAGS);
    checked(cargo)?;
    fs::create_dir_all(output)?;
    for name in libraries(source)?.keys() {
        let file = format!("{name}.json");
        fs::rename(target_directory().join("doc").join(&file), output.join(&file)).context(file)?;
    }
    Ok(())
}

/// The name and features of each library in the workspace's folder `crates`.
fn libraries(source: &Path) -> Result<BTreeMap<String, Features>> {
    let arguments = ["metadata", "--format-version=1", "--no-deps", "--manifest-path"];
    let metadata = checked(command("cargo").args(arguments).arg(source.join("Cargo.toml")))?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let crates = Path::new(metadata["workspace_root"].as_str().context("cargo names no workspace")?).join("crates");
    let packages = metadata["packages"].as_array().context("cargo lists no packages")?;
    let is_product =
        |package: &&Value| package["manifest_path"].as_str().is_some_and(|path| Path::new(path).starts_with(&crates));
    Ok(packages.iter().filter(is_product).filter_map(library).collect())
}

fn library(package: &Value) -> Option<(String, Features)> {
    let is_library = |target: &&Value| matches!(target["kind"][0].as_str(), Some("lib" | "rlib" | "cdylib"));
    let name = package["targets"].as_array()?.iter().find(is_library)?["name"].as_str()?;
    let features = package["features"].as_object()?.keys().cloned().collect();
    Some((name.to_owned(), features))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_found_with_their_features() {
        let libraries = libraries(&root()).expect("cargo lists the workspace");
        for name in ["sqlite", "protect", "bucket", "objects", "client", "node", "pds", "repo", "consumer"] {
            assert!(libraries.contains_key(&format!("highwater_{name}")), "{name}");
        }
        assert!(libraries["highwater_sqlite"].contains("rusqlite"));
        assert!(!libraries.contains_key("highwater_fuzz"));
    }
}
