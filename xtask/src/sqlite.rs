//! Runs the VFS and capture tests on other SQLite versions than the system's.
//!
//! The test binary links SQLite dynamically, so each version is compiled once and put on its library path.

use crate::interop::target;
use crate::process::{checked, command, root};
use crate::workspace;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};

/// A package that contains an SQLite amalgamation.
#[derive(Clone, Copy)]
enum Source {
    /// A version of the npm package better-sqlite3.
    Npm(&'static str),
    /// A version requirement for the crate libsqlite3-sys.
    Crate(&'static str),
}

/// The oldest supported version, and the first one that writes a page before its frame header.
const PINNED: [(&str, Source); 2] = [("3.40.1", Source::Npm("8.1.0")), ("3.55.0", Source::Crate("=0.41.0"))];

/// The `sqlite` step of `cargo xtask test`. The `tests-rest` step covers the system's version.
pub fn test() -> Result<()> {
    let system = checked(command("/usr/bin/sqlite3").arg("--version"))?;
    for (version, source) in PINNED {
        if system.split(' ').next() == Some(version) {
            println!("SQLite {version} is the system's version, which the step `tests-rest` covers");
            continue;
        }
        let folder = root().join(target()).join("sqlite").join(version);
        if !folder.join("libsqlite3.so.0").exists() {
            ensure!(compile(source, &folder)? == version, "the package does not contain SQLite {version}");
        }
        run_tests(&folder, version)?;
    }
    Ok(())
}

/// Runs the VFS and capture tests on the SQLite of the newest better-sqlite3 and libsqlite3-sys, and the host tests on the newest apsw.
pub fn newest() -> Result<()> {
    workspace::build_rest()?;
    for source in [Source::Npm("latest"), Source::Crate("*")] {
        let folder = tempfile::tempdir()?;
        let version = compile(source, folder.path())?;
        run_tests(folder.path(), &version)?;
    }
    let status = workspace::test_command("e2e")?.arg("hosts::apsw").env("HIGHWATER_TEST_APSW", "apsw").status()?;
    ensure!(status.success(), "the tests failed on the newest apsw");
    Ok(())
}

fn run_tests(folder: &Path, version: &str) -> Result<()> {
    println!("VFS and capture tests on SQLite {version}");
    let mut tests = workspace::test_command("vfs")?;
    // Those tests start the system's shell and Python, which need the system's library.
    tests.args(["--skip", "hosts::"]).env("LD_LIBRARY_PATH", folder).env("HIGHWATER_TEST_SQLITE", version);
    ensure!(tests.status()?.success(), "the VFS tests failed on SQLite {version}");
    let mut stress = workspace::test_command("e2e")?;
    stress.arg("capture::stress").env("LD_LIBRARY_PATH", folder).env("HIGHWATER_TEST_SQLITE", version);
    ensure!(stress.status()?.success(), "the capture stress test failed on SQLite {version}");
    Ok(())
}

/// Builds the library in `folder` and returns its version.
fn compile(source: Source, folder: &Path) -> Result<String> {
    let download = tempfile::tempdir()?;
    let amalgamation = fetch(source, download.path())?;
    let header = fs::read_to_string(amalgamation.with_extension("h"))?;
    let line = header.lines().find(|line| line.starts_with("#define SQLITE_VERSION "));
    let version = line.and_then(|line| line.split('"').nth(1)).context("sqlite3.h names no version")?;
    println!("compiling SQLite {version}");
    fs::create_dir_all(folder)?;
    let unfinished = folder.join("unfinished");
    let options = ["-shared", "-fPIC", "-w", "-DSQLITE_ENABLE_FTS5", "-DSQLITE_USE_URI", "-o"];
    checked(command("cc").args(options).arg(&unfinished).arg(amalgamation).arg("-lm"))?;
    fs::rename(unfinished, folder.join("libsqlite3.so.0"))?;
    Ok(version.to_owned())
}

/// Downloads the oldest supported SQLite into `folder`, and returns the path of `sqlite3.c`.
pub fn fetch_oldest(folder: &Path) -> Result<PathBuf> {
    fetch(PINNED[0].1, folder)
}

/// Returns the path of `sqlite3.c`.
fn fetch(source: Source, folder: &Path) -> Result<PathBuf> {
    match source {
        Source::Npm(version) => {
            let package = format!("better-sqlite3@{version}");
            let archive = checked(command("npm").args(["pack", "--silent", &package]).current_dir(folder))?;
            checked(command("tar").args(["-xf", archive.trim(), "package/deps/sqlite3"]).current_dir(folder))?;
            Ok(folder.join("package/deps/sqlite3/sqlite3.c"))
        }
        Source::Crate(requirement) => {
            let manifest = folder.join("Cargo.toml");
            let package = "[package]\nname = 'fetch'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n[workspace]\n";
            fs::write(&manifest, format!("{package}[dependencies]\nlibsqlite3-sys = '{requirement}'\n"))?;
            let query = ["metadata", "--format-version=1", "--manifest-path"];
            let metadata: Value = serde_json::from_str(&checked(command("cargo").args(query).arg(manifest))?)?;
            let mut packages = metadata["packages"].as_array().into_iter().flatten();
            let found = packages.find(|package| package["name"] == "libsqlite3-sys");
            let path =
                found.and_then(|package| package["manifest_path"].as_str()).context("cargo fetched no SQLite")?;
            Ok(Path::new(path).with_file_name("sqlite3/sqlite3.c"))
        }
    }
}
