//! A quick check for use while editing: formats, lints and tests only the crates that a change touches.

use crate::process::{checked, command, root, run};
use crate::{tools, workspace};
use anyhow::{Context as _, Result, bail};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Files that affect how every crate is built.
const AFFECT_ALL: [&str; 4] = ["Cargo.toml", "Cargo.lock", "rust-toolchain.toml", "clippy.toml"];

/// Checks the crates with files that differ from the given revision, `HEAD` by default.
pub fn check(arguments: &[&str]) -> Result<()> {
    let base = match arguments {
        [] => "HEAD",
        [base] if !base.starts_with('-') => base,
        _ => bail!("usage: cargo xtask check [REVISION]"),
    };
    let modified = checked(command("git").args(["diff", "--name-only", "--no-renames", "-z", base, "--"]))?;
    let untracked = checked(command("git").args(["ls-files", "--others", "--exclude-standard", "-z"]))?;
    let files: Vec<_> = modified.split_terminator('\0').chain(untracked.split_terminator('\0')).collect();
    let members = members()?;
    let touched = touched(&members, &files);
    if touched.is_empty() {
        println!("no crate differs from {base}; `cargo xtask test` checks everything else");
        return Ok(());
    }
    println!("== checking {}", Vec::from_iter(touched.iter().copied()).join(", "));
    let mut selection = vec!["--locked"];
    for name in touched {
        selection.extend(["--package", name]);
    }
    tools::check(&["format", "build"])?;
    run("cargo", &["fmt", "--all", "--check"])?;
    if selection.contains(&"highwater-fuzz") {
        selection.push(workspace::FUZZ_TARGETS);
    }
    // The tidy tests are in xtask, and apply to every crate.
    selection.extend(["--package", "xtask"]);
    // Tests load the extension, which cargo puts in place only when its library is selected.
    if selection.contains(&"highwater") {
        selection.extend(["--package", "highwater-sqlite"]);
    }
    // Without `--lib`, cargo skips a library that has no tests. With it, cargo fails if no library is selected.
    let is_selected_library = |(name, directory): &(String, PathBuf)| {
        selection.contains(&name.as_str()) && root().join(directory).join("src/lib.rs").exists()
    };
    if members.iter().any(is_selected_library) {
        selection.push("--lib");
    }
    workspace::check_selection(&selection)
}

/// The workspace's crates, each with its directory relative to the root.
fn members() -> Result<Vec<(String, PathBuf)>> {
    let metadata = checked(command("cargo").args(["metadata", "--format-version=1", "--no-deps"]))?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let member = |package: &Value| {
        let directory = Path::new(package["manifest_path"].as_str()?).parent()?.strip_prefix(root()).ok()?;
        Some((package["name"].as_str()?.to_owned(), directory.to_owned()))
    };
    let members = metadata["packages"].as_array().and_then(|packages| packages.iter().map(member).collect());
    members.context("cannot read the output of cargo metadata")
}

fn touched<'a>(members: &'a [(String, PathBuf)], files: &[&str]) -> BTreeSet<&'a str> {
    let affects =
        |directory: &Path| files.iter().any(|file| AFFECT_ALL.contains(file) || Path::new(file).starts_with(directory));
    members.iter().filter(|(_, directory)| affects(directory)).map(|(name, _)| name.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_select_the_crates_that_hold_them() {
        let members = members().expect("cargo lists the workspace");
        let files = ["crates/wal/src/lib.rs", "crates/atproto/repo/Cargo.toml", "crates/client.md", "README.md"];
        assert_eq!(touched(&members, &files), BTreeSet::from(["highwater-repo", "highwater-wal"]));
        assert_eq!(touched(&members, &["Cargo.lock"]).len(), members.len());
    }
}
