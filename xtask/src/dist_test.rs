//! Installs the Linux packages of `cargo xtask dist` in Debian roots without a compiler, and uses them there.
//!
//! The scripts are in `packaging/test`. They see the work directory as `/work`.

use crate::dist::compile::{cross_tools, target_directory};
use crate::dist::target::{System, Target};
use crate::process::{as_root, checked, command, root};
use crate::{dist, sqlite, tools};
use anyhow::{Result, ensure};
use std::fs;
use std::path::Path;
use std::process::Command;

pub fn run() -> Result<()> {
    let packages = dist::directory();
    let is_built = |target: &Target| packages.join(format!("{}.tar.gz", target.tarball_stem())).exists();
    let targets = Vec::from_iter(Target::all().filter(|target| target.system != System::MacOs).filter(is_built));
    ensure!(!targets.is_empty(), "there are no Linux packages; run `cargo xtask dist --target TRIPLE` first");
    checked(command("sha256sum").args(["--check", "SHA256SUMS"]).current_dir(&packages))?;

    let temporary = tempfile::tempdir()?;
    let work = temporary.path();
    checked(command("cp").args(["-R", "packaging/test/."]).arg(work))?;
    let constraints = "--constraint=clients/python/requirements.txt";
    let download = ["-m", "pip", "download", "--quiet", "--disable-pip-version-check", constraints];
    checked(
        command(&dist::python()?)
            .args(download)
            .args(["httpx", "typing_extensions", "--dest"])
            .arg(work.join("wheels")),
    )?;
    for target in &targets {
        match target.system {
            System::Musl => build_musl_sqlite(*target, work)?,
            _ => install_node(*target, work)?,
        }
    }

    let roots = target_directory().join("debian-roots");
    let script = root().join("packaging/test/run.sh");
    let mut line = Vec::from([&*script, &*roots, &*packages, work].map(|path| path.display().to_string()));
    line.extend(targets.iter().map(|target| target.triple()));
    as_root(&Vec::from_iter(line.iter().map(String::as_str)))
}

/// Installs the npm package beside a Node.js for the target.
fn install_node(target: Target, work: &Path) -> Result<()> {
    let project = work.join(target.triple());
    fs::create_dir(&project)?;
    let node = format!("node@npm:node-linux-{}@{}", target.cpu.node_name(), tools::NODE_FALLBACK);
    let package = dist::directory().join(concat!("highwater-db-", env!("CARGO_PKG_VERSION"), ".tgz"));
    // `--force` accepts packages for another processor.
    let install = ["install", "--force", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error", &node];
    checked(command("npm").args(install).arg(package).arg("--prefix").arg(project)).map(drop)
}

/// Debian has no Python or Node.js for musl, so a C program loads the extension.
fn build_musl_sqlite(target: Target, work: &Path) -> Result<()> {
    let source = target_directory().join("sqlite/oldest-source");
    fs::create_dir_all(&source)?;
    let amalgamation = sqlite::fetch_oldest(&source)?;
    let project = work.join(target.triple());
    fs::create_dir(&project)?;
    let mut zig = Command::new(cross_tools()?.join("python"));
    zig.args(["-m", "ziglang", "cc", "-w", "-g0", "-fno-sanitize=all", "-dynamic", "-target"]);
    zig.arg(format!("{}-linux-musl", target.cpu.name())).arg("-I").arg(amalgamation.with_file_name(""));
    zig.args([amalgamation, root().join("packaging/test/sql.c")]);
    checked(zig.arg("-o").arg(project.join("sql"))).map(drop)
}
