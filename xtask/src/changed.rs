//! A quick check for use while editing: formats, lints and tests the crates that a change can affect.

use crate::process::{checked, command, root, run};
use crate::{tools, workspace};
use anyhow::{Context as _, Result, bail};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Files that affect how every crate is built.
const AFFECT_ALL: [&str; 4] = ["Cargo.toml", "Cargo.lock", "rust-toolchain.toml", "clippy.toml"];

/// Checks the crates with files that differ from the given revision, `HEAD` by default, and their dependents.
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
    let mut affected = affected(&members, &files);
    if affected.is_empty() {
        println!("no crate differs from {base}; `cargo xtask test --all` checks everything else");
        return Ok(());
    }
    tools::check(&["format", "build", "tests"]).context("run `cargo xtask test --install format tests`")?;
    run("cargo", &["fmt", "--all", "--check"])?;
    // The tidy tests apply to every crate.
    let xtask = root().join("xtask");
    affected.insert(&xtask);
    workspace::check_crates(&affected)
}

/// The directory of each crate in the workspace, with those of the crates that it depends on.
type Members = BTreeMap<PathBuf, Vec<PathBuf>>;

fn members() -> Result<Members> {
    let metadata = checked(command("cargo").args(["metadata", "--format-version=1", "--no-deps"]))?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let member = |package: &Value| {
        let directory = Path::new(package["manifest_path"].as_str()?).parent()?;
        let dependencies = package["dependencies"].as_array()?.iter().filter_map(|needed| needed["path"].as_str());
        Some((directory.to_owned(), dependencies.map(PathBuf::from).collect()))
    };
    let members = metadata["packages"].as_array().and_then(|packages| packages.iter().map(member).collect());
    members.context("cannot read the output of cargo metadata")
}

fn affected<'a>(members: &'a Members, files: &[&str]) -> BTreeSet<&'a Path> {
    let is_touched = |directory: &&Path| {
        files.iter().any(|file| AFFECT_ALL.contains(file) || root().join(file).starts_with(directory))
    };
    let mut queue = Vec::from_iter(members.keys().map(PathBuf::as_path).filter(is_touched));
    let mut affected = BTreeSet::new();
    while let Some(next) = queue.pop() {
        if affected.insert(next) {
            let dependents = members.iter().filter(|(_, needs)| needs.iter().any(|needed| needed == next));
            queue.extend(dependents.map(|(directory, _)| directory.as_path()));
        }
    }
    affected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_select_their_crates_and_every_dependent() {
        let members = members().expect("cargo lists the workspace");
        let found = affected(&members, &["crates/replica/src/lib.rs", "crates/client.md", "README.md"]);
        for (name, is_affected) in [("replica", true), ("sim", true), ("cli", true), ("wal", false), ("base", false)] {
            assert_eq!(found.contains(root().join("crates").join(name).as_path()), is_affected, "{name}");
        }
        assert!(affected(&members, &["crates/client.md"]).is_empty());
        assert_eq!(affected(&members, &["Cargo.lock"]).len(), members.len());
    }
}
