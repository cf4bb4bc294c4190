//! Records the commit for `--version`, and embeds the SQLite extension where needed.

use std::env::{var, var_os};
use std::path::Path;
use std::process::Command;

const COMMIT_DIGITS: usize = 12;

fn main() {
    println!("cargo::rerun-if-env-changed=HIGHWATER_COMMIT");
    let commit = var("HIGHWATER_COMMIT").ok().filter(|commit| !commit.is_empty()).or_else(checked_out_commit);
    println!("cargo::rustc-env=BUILD_COMMIT={}", commit.as_deref().unwrap_or("unknown commit"));
    embed_extension();
}

fn checked_out_commit() -> Option<String> {
    let commit = rev_parse(&["HEAD"])?;
    let branch = rev_parse(&["--symbolic-full-name", "HEAD"])?;
    for name in ["HEAD", "logs/HEAD", &branch] {
        let path = rev_parse(&["--git-path", name])?;
        // Cargo treats a missing file as changed in every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    commit.get(..COMMIT_DIGITS).map(str::to_owned)
}

fn rev_parse(arguments: &[&str]) -> Option<String> {
    // Without `--git-dir`, a copy of the source inside another repository would report that repository's commit.
    let output = Command::new("git").args(["--git-dir=../../.git", "rev-parse"]).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// `cargo install` keeps only executables.
fn embed_extension() {
    println!("cargo::rerun-if-env-changed=HIGHWATER_EMBED_EXTENSION");
    println!("cargo::rustc-check-cfg=cfg(embed_extension)");
    // Cargo marks its own git checkouts with this file.
    if var_os("HIGHWATER_EMBED_EXTENSION").is_some() || Path::new("../../.cargo-ok").exists() {
        println!("cargo::rustc-cfg=embed_extension");
    }
}
