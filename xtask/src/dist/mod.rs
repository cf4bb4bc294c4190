//! Builds the release packages. Equal sources, tools and profile data give equal bytes.

pub mod compile;
mod frameworks;
mod languages;
mod notices;
mod pgo;
mod stage;
mod system;
pub mod target;

use crate::interop::{self, install_packages, install_python};
use crate::process::{checked, command, root};
use anyhow::{Context as _, Result, bail, ensure};
pub use languages::python;
pub use stage::Build;
use stage::Stage;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use target::{System, Target};

const EXECUTABLE_BYTES_MAX: u64 = 45_000_000;
const WHEEL_BYTES_MAX: u64 = 35_000_000;
const USAGE: &str =
    "usage: cargo xtask dist [--profile-data FILE] [--target TRIPLE [--from DIRECTORY]]... | --from DIRECTORY";

pub struct Packages {
    pub platforms: Vec<PlatformPackages>,
    /// Holds the extension of every platform, so that one lock file works on all of them.
    pub npm: PathBuf,
}

pub struct PlatformPackages {
    pub tarball: PathBuf,
    pub wheel: PathBuf,
    executable_bytes: u64,
}

/// The directory of `--from`, or that of a new build with the `dist` profile.
pub fn artifacts(arguments: &[&str]) -> Result<PathBuf> {
    if let ["--from", built] = arguments {
        return fs::canonicalize(built).context(built.to_string());
    }
    ensure!(arguments.is_empty(), "the only option is --from DIRECTORY");
    compile::native()
}

/// Builds the server on its own, so that it has the features of a release, and runs a benchmark.
pub fn bench(arguments: &[&str]) -> Result<()> {
    if arguments.first() == Some(&"queues") {
        install_job_benchmarks()?;
    }
    let built = artifacts(&[])?;
    let is_identity_only = arguments == ["pds", "--only", "identity"];
    if !is_identity_only {
        let selection = ["--locked", "--package=highwater-bench", "--"];
        let status = compile::cargo("run", &[])?.args(selection).args(arguments).status()?;
        ensure!(status.success(), "the benchmark ended with {status}");
    }
    if is_identity_only || arguments.first() == Some(&"pds") && !arguments.contains(&"--only") {
        interop::bench_pds_identity(&built.join("highwater"))?;
    }
    Ok(())
}

/// Rewrites the performance page from a `release` build, which is what a source install gives.
pub fn report(arguments: &[&str]) -> Result<()> {
    install_job_benchmarks()?;
    let built = if arguments.is_empty() { release_with_bench()? } else { artifacts(arguments)? };
    crate::process::run(&crate::process::python()?, &["bench/report/report.py", &built.to_string_lossy()])
}

/// Makes a `release` build that includes `highwater-bench`, and returns its directory.
pub fn release_with_bench() -> Result<PathBuf> {
    let build = [&["build", "--release", "--package=highwater-bench"], &compile::SELECTION[..]].concat();
    crate::process::run("cargo", &build)?;
    Ok(compile::target_directory().join("release"))
}

/// Installs RQ, `BullMQ` and what our own clients need to run from the checkout.
pub fn install_job_benchmarks() -> Result<()> {
    let scripts = root().join("bench/peers/jobs");
    install_python(&scripts.join("requirements.txt"), &scripts.join(".venv"))?;
    install_packages(&scripts)?;
    languages::compile_typescript(&root().join("clients/node/dist"))
}

/// Where `cargo xtask dist` puts the packages.
pub fn directory() -> PathBuf {
    compile::target_directory().join("dist")
}

/// `cargo xtask dist`: replaces the packages in [`directory`].
pub fn release(arguments: &[&str]) -> Result<()> {
    crate::tools::check(&["dist"])?;
    let mut arguments = arguments.to_vec();
    let recorded = take_option(&mut arguments, "--profile-data");
    let mut profile = None;
    let mut builds = Vec::new();
    if arguments.contains(&"--target") {
        let targets = parse_targets(&arguments)?;
        // Each build takes many minutes, so what is missing is reported before the first.
        for (target, _) in targets.iter().filter(|(_, from)| from.is_none()) {
            compile::needs_std_build(*target)?;
        }
        if Target::HOST.system != System::MacOs && targets.contains(&(Target::HOST, None)) {
            profile = Some(pgo::profile(recorded)?);
        }
        ensure!(profile.is_some() || recorded.is_none(), "--profile-data fits only a Linux build for this machine");
        for (target, from) in targets {
            let directory = match (from, &profile) {
                (Some(from), _) => artifacts(&["--from", from])?,
                (None, Some(profile)) if target == Target::HOST => {
                    let built = compile::cross(target, Some(profile))?;
                    pgo::check_fit(profile, &built)?;
                    built
                }
                (None, _) => compile::cross(target, None)?,
            };
            builds.push(Build { target, directory, is_cross: true });
        }
    } else {
        ensure!(recorded.is_none() && matches!(arguments[..], [] | ["--from", _]), USAGE);
        builds.push(Build::native(&artifacts(&arguments)?));
    }

    let out = directory();
    fs::create_dir_all(&out)?;
    for name in package_names(&out)? {
        fs::remove_file(out.join(name))?;
    }
    // Emptied first, so that the packages of a failed run do not verify.
    let checksums = out.join("SHA256SUMS");
    fs::write(&checksums, "")?;
    let packages = package(&builds, &out)?;
    if let Some(profile) = profile {
        fs::copy(&profile, out.join(profile.file_name().unwrap_or_default()))?;
    }
    let names = package_names(&out)?;
    for name in &names {
        println!("{:>10} bytes  {}", out.join(name).metadata()?.len(), out.join(name).display());
    }
    for (build, PlatformPackages { wheel, executable_bytes, .. }) in builds.iter().zip(packages.platforms) {
        println!("{executable_bytes:>10} bytes  the executable for {}", build.target.triple());
        ensure!(executable_bytes < EXECUTABLE_BYTES_MAX, "the executable must be under {EXECUTABLE_BYTES_MAX} bytes");
        ensure!(wheel.metadata()?.len() < WHEEL_BYTES_MAX, "the wheel must be under {WHEEL_BYTES_MAX} bytes");
    }
    Ok(fs::write(checksums, checked(command("sha256sum").args(names).current_dir(&out))?)?)
}

/// Removes an option with its value, and returns that.
fn take_option<'a>(arguments: &mut Vec<&'a str>, name: &str) -> Option<&'a str> {
    let at = arguments.windows(2).position(|pair| pair[0] == name)?;
    arguments.drain(at..at + 2).next_back()
}

/// Each `--target`, with the directory of the `--from` that follows it.
fn parse_targets<'a>(arguments: &[&'a str]) -> Result<Vec<(Target, Option<&'a str>)>> {
    let mut targets = Vec::new();
    for pair in arguments.chunks(2) {
        match (pair, targets.last_mut()) {
            (["--target", triple], _) => targets.push((Target::parse(triple)?, None)),
            (["--from", directory], Some((_, from @ None))) => *from = Some(*directory),
            _ => bail!(USAGE),
        }
    }
    Ok(targets)
}

/// The packages in a directory, which may also be that of the `dist` profile.
fn package_names(directory: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if [".whl", ".tgz", ".tar.gz", ".deb", ".profdata"].iter().any(|suffix| name.ends_with(suffix)) {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

/// Writes the packages of these builds to `out`.
pub fn package(builds: &[Build], out: &Path) -> Result<Packages> {
    fs::create_dir_all(out)?;
    let stages = builds.iter().map(Stage::new).collect::<Result<Vec<_>>>()?;
    // A musl build runs on a glibc machine that has musl too.
    let runs_here = |stage: &&Stage| checked(Command::new(stage.executable()).arg("--version")).is_ok();
    let host_stage = stages.iter().filter(|stage| stage.target.cpu == Target::HOST.cpu).find(runs_here);
    let host_executable = host_stage.map_or_else(compile::host_executable, |stage| Ok(stage.executable()))?;
    std::thread::scope(|scope| {
        let npm = scope.spawn(|| languages::npm(&stages, out));
        let mut platforms = Vec::new();
        for stage in &stages {
            // Only a cross build has a known oldest glibc to depend on.
            if stage.is_cross && stage.target.system == System::Glibc {
                system::deb(stage, &host_executable, out)?;
            }
            platforms.push(PlatformPackages {
                tarball: system::tarball(stage, &host_executable, out)?,
                wheel: languages::wheel(stage, out)?,
                executable_bytes: stage.executable().metadata()?.len(),
            });
        }
        Ok(Packages { platforms, npm: npm.join().ok().context("npm packing panicked")?? })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn from_belongs_to_the_target_before_it() {
        let (arm, mac) = ("aarch64-unknown-linux-gnu", "x86_64-apple-darwin");
        let targets = parse_targets(&["--target", arm, "--target", mac, "--from", "built"]).expect("valid");
        assert_eq!(Vec::from_iter(targets.iter().map(|(_, from)| *from)), [None, Some("built")]);
        for wrong in [&["--from", "built", "--target", arm][..], &["--target"], &["--target", "arm"]] {
            assert!(parse_targets(wrong).is_err(), "{wrong:?}");
        }
    }
}
