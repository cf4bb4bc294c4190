//! Compiles the executable and the extension with the `dist` profile, for this machine or, with Zig, for a target.

use super::frameworks;
use super::target::{GLIBC, MACOS, System, Target};
use crate::interop::{self, install_python};
use crate::process::{checked, command, root};
use anyhow::{Context as _, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;

/// What the packages contain, as arguments of cargo.
pub const SELECTION: [&str; 4] =
    ["--locked", "--package=highwater", "--package=highwater-sqlite", "--features=highwater/s3"];

/// Arguments of cargo for the instrumented build, and for the one that uses its profile.
pub const PGO_SETTINGS: [&str; 2] = [
    // Cold code is now optimized for size, which leaves room for LTO at level 3.
    "--config=profile.dist.package.highwater.opt-level=3",
    // `cargo zigbuild` would turn this off, which changes the symbol names.
    "--config=target-applies-to-host=true",
];

/// Builds with the system's C compiler and libraries, and returns the directory of the result.
pub fn native() -> Result<PathBuf> {
    checked(cargo("build", &[])?.args(SELECTION))?;
    Ok(target_directory().join("dist"))
}

/// Builds for the oldest supported version of `target`, and returns the directory of the result.
pub fn cross(target: Target, profile: Option<&Path>) -> Result<PathBuf> {
    let mut flags = Vec::new();
    if let Some(profile) = profile {
        // The symbols are for `cargo xtask cost`. Packaging removes them.
        flags.extend([format!("-Cprofile-use={}", profile.display()), "-Cstrip=none".to_owned()]);
    }
    match target.system {
        System::Glibc => {}
        // With a static C library there is no extension, and the executable cannot load SQLite.
        System::Musl => flags.push("-Ctarget-feature=-crt-static".to_owned()),
        System::MacOs => {
            let stubs = target_directory().join("macos-frameworks");
            frameworks::write_stubs(target, &stubs)?;
            flags.push(format!("-Lframework={}", stubs.display()));
        }
    }
    let mut cargo = cargo("zigbuild", &flags)?;
    if profile.is_some() {
        cargo.args(PGO_SETTINGS);
    }
    let triple = target.triple();
    if needs_std_build(target)? {
        cargo.arg("-Zbuild-std=std,panic_unwind").env("RUSTC_BOOTSTRAP", "1");
    }
    let versioned = if target.system == System::Glibc { format!("{triple}.{GLIBC}") } else { triple.clone() };
    let directory = target_directory().join("cross");
    cargo.args(SELECTION).args(["--target", &versioned, "--target-dir"]).arg(&directory);
    cargo.env("PATH", format!("{}:{}", cross_tools()?.display(), std::env::var("PATH")?));
    checked(cargo.env("MACOSX_DEPLOYMENT_TARGET", MACOS))?;
    Ok(directory.join(triple).join("dist"))
}

/// Whether rustup lacks the target's standard library. Fails if it lacks the source too.
pub fn needs_std_build(target: Target) -> Result<bool> {
    let (triple, libraries) = (target.triple(), sysroot()?.join("lib/rustlib"));
    if libraries.join(&triple).exists() {
        return Ok(false);
    }
    ensure!(libraries.join("src").exists(), "run `rustup target add {triple}` or `rustup component add rust-src`");
    Ok(true)
}

/// A debug executable for this machine. It writes the man pages of targets that cannot run here.
pub fn host_executable() -> Result<PathBuf> {
    checked(command("cargo").arg("build").args(SELECTION).env("HIGHWATER_COMMIT", commit()))?;
    Ok(target_directory().join("debug/highwater"))
}

/// Builds the benchmark runner without optimization, for work that is not timed. Returns its path.
pub fn debug_bench() -> Result<String> {
    checked(command("cargo").args(["build", "--locked", "-p", "highwater-bench"]))?;
    Ok(target_directory().join("debug/highwater-bench").display().to_string())
}

/// Installs Zig, `cargo-zigbuild`, `patchelf` and `auditwheel`, and returns the directory of their commands.
pub fn cross_tools() -> Result<PathBuf> {
    let environment = target_directory().join("cross-venv");
    install_python(&root().join("packaging/requirements.txt"), &environment)?;
    Ok(environment.join("bin"))
}

/// Cargo with the `dist` profile. Its flags replace those of `.cargo/config.toml`, and keep this machine's paths out
/// of the result.
pub fn cargo(subcommand: &str, flags: &[String]) -> Result<Command> {
    let cargo_home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let cargo_home = cargo_home.or_else(|| Some(std::env::home_dir()?.join(".cargo"))).context("set CARGO_HOME")?;
    let mut flags = flags.to_vec();
    for (path, name) in [(root(), "."), (target_directory(), "target"), (cargo_home, "cargo"), (sysroot()?, "rust")] {
        flags.push(format!("--remap-path-prefix={}={name}", path.display()));
    }
    let mut cargo = command("cargo");
    cargo.args([subcommand, "--profile=dist"]);
    cargo.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f")).env("HIGHWATER_COMMIT", commit());
    // mimalloc would include the time of its compilation.
    cargo.env("SOURCE_DATE_EPOCH", "0");
    Ok(cargo)
}

/// Copies a binary without its symbols. Unlike the system's `strip`, Rust's tool reads every target's files.
pub fn strip(from: &Path, to: &Path) -> Result<()> {
    let sysroot = sysroot()?;
    let mut objcopy = Command::new(sysroot.join("lib/rustlib").join(Target::HOST.triple()).join("bin/rust-objcopy"));
    let is_dylib = from.extension() == Some("dylib".as_ref());
    objcopy.arg(if is_dylib { "--discard-all" } else { "--strip-all" });
    checked(objcopy.args([from, to]).env("LD_LIBRARY_PATH", sysroot.join("lib"))).map(drop)
}

/// What `--version` reports. Empty outside a git repository.
fn commit() -> String {
    let describe = ["--git-dir=.git", "describe", "--always", "--exclude=*", "--abbrev=12", "--dirty=-modified"];
    let commit = std::env::var("HIGHWATER_COMMIT").or_else(|_| checked(command("git").args(describe)));
    commit.unwrap_or_default().trim().to_owned()
}

pub fn sysroot() -> Result<PathBuf> {
    Ok(checked(command("rustc").arg("--print=sysroot"))?.trim().into())
}

/// Cargo's target directory, as an absolute path.
pub fn target_directory() -> PathBuf {
    root().join(interop::target())
}

#[cfg(test)]
mod tests {
    #[test]
    fn profiles_have_few_overrides_and_installed_builds_optimize_every_package() {
        let manifest: toml::Table = include_str!("../../../Cargo.toml").parse().expect("TOML");
        let mut count = 0;
        for (profile, settings) in manifest["profile"].as_table().expect("a table") {
            // Its overrides only undo those of `release`, as the next test checks.
            if profile == "unoptimized" {
                continue;
            }
            for (name, package) in settings.get("package").and_then(toml::Value::as_table).into_iter().flatten() {
                assert!(profile == "dev" || package["opt-level"].as_integer() != Some(0), "{name} in {profile}");
                count += 1;
            }
        }
        assert!((1..=40).contains(&count), "{count} overrides");
    }

    #[test]
    fn unoptimized_profile_optimizes_no_package() {
        let manifest: toml::Table = include_str!("../../../Cargo.toml").parse().expect("TOML");
        let overrides = |profile: &str| manifest["profile"][profile]["package"].as_table().expect("a table");
        assert!(overrides("unoptimized").keys().eq(overrides("release").keys()));
        for settings in overrides("unoptimized").values().chain([&manifest["profile"]["unoptimized"]]) {
            assert_eq!(settings["opt-level"].as_integer(), Some(0));
        }
    }
}
