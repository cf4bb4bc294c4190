//! Builds the tarball, the wheel and the npm package from one executable and one extension.

use crate::interop::{self, install_packages, install_python, target};
use crate::process::{checked, command, root, run};
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::env::consts::{ARCH, OS};
use std::fs;
use std::path::{Path, PathBuf};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const LIBRARY: &str = "libhighwater_sqlite.so";
const LICENSES: [&str; 2] = ["LICENSE-APACHE", "LICENSE-MIT"];
const EXECUTABLE_BYTES_MAX: u64 = 30_000_000;
const DIST_PROFILE: [&str; 2] = ["--profile=dist", "--locked"];

pub struct Packages {
    pub tarball: PathBuf,
    pub wheel: PathBuf,
    pub npm: PathBuf,
    executable_bytes: u64,
}

/// The directory of `--from`, or that of a new build with the `dist` profile.
pub fn artifacts(arguments: &[&str]) -> Result<PathBuf> {
    if let ["--from", built] = arguments {
        return fs::canonicalize(built).context(built.to_string());
    }
    ensure!(arguments.is_empty(), "the only option is --from DIRECTORY");
    let selection = ["--package=highwater", "--package=highwater-sqlite", "--features=highwater/s3"];
    run("cargo", &[&["build"], &DIST_PROFILE[..], &selection[..]].concat())?;
    Ok(target().join("dist"))
}

/// Builds the server on its own, so that it has the features of a release, and runs a benchmark.
pub fn bench(arguments: &[&str]) -> Result<()> {
    if arguments.first() == Some(&"queues") {
        install_job_benchmarks()?;
    }
    let built = artifacts(&[])?;
    let is_identity_only = arguments == ["pds", "--only", "identity"];
    if !is_identity_only {
        run("cargo", &[&["run"], &DIST_PROFILE[..], &["--package", "highwater-bench", "--"], arguments].concat())?;
    }
    if is_identity_only || arguments.first() == Some(&"pds") && !arguments.contains(&"--only") {
        interop::bench_pds_identity(&built.join("highwater"))?;
    }
    Ok(())
}

/// Installs RQ, `BullMQ` and what our own clients need to run from the checkout.
pub fn install_job_benchmarks() -> Result<()> {
    let scripts = root().join("bench/peers/jobs");
    install_python(&scripts.join("requirements.txt"), &scripts.join(".venv"))?;
    install_packages(&scripts)?;
    compile_typescript(&root().join("clients/node/dist"))
}

fn compile_typescript(out: &Path) -> Result<()> {
    let source = root().join("clients/node");
    install_packages(&source)?;
    checked(command("node").args(["node_modules/.bin/tsc", "--outDir"]).arg(out).current_dir(&source)).map(drop)
}

pub fn release(arguments: &[&str]) -> Result<()> {
    crate::tools::check(&["dist"])?;
    let Packages { tarball, wheel, npm, executable_bytes } = build(&artifacts(arguments)?, &target().join("dist"))?;
    for file in [tarball, wheel, npm] {
        println!("{:>10} bytes  {}", file.metadata()?.len(), file.display());
    }
    println!("{executable_bytes:>10} bytes  the stripped executable");
    ensure!(executable_bytes < EXECUTABLE_BYTES_MAX, "the executable must be under {EXECUTABLE_BYTES_MAX} bytes");
    Ok(())
}

/// The Python that has the build backend, the linters, HTTPX, Django, gunicorn and SQLAlchemy.
pub fn python() -> Result<String> {
    let environment = root().join(target()).join("packages-venv");
    install_python(&root().join("clients/python/requirements.txt"), &environment)?;
    Ok(environment.join("bin/python").display().to_string())
}

/// Replaces the packages in `out`, which may also be the directory of the `dist` profile.
pub fn build(built: &Path, out: &Path) -> Result<Packages> {
    let (out, stage) = (root().join(out), tempfile::tempdir()?);
    let stage = stage.path();
    for name in ["highwater", LIBRARY] {
        checked(command("strip").arg("-o").arg(stage.join(name)).arg(built.join(name)))?;
    }
    fs::create_dir_all(&out)?;
    for file in fs::read_dir(&out)? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| ["whl", "tgz", "gz"].iter().any(|known| extension == *known)) {
            fs::remove_file(path)?;
        }
    }
    let executable_bytes = stage.join("highwater").metadata()?.len();
    std::thread::scope(|scope| {
        let npm = scope.spawn(|| npm(stage, &out));
        let (wheel, tarball) = (wheel(stage, &out)?, tarball(stage, &out)?);
        Ok(Packages { tarball, wheel, npm: npm.join().ok().context("npm packing panicked")??, executable_bytes })
    })
}

fn wheel(stage: &Path, out: &Path) -> Result<PathBuf> {
    let build = ["-m", "hatchling", "build", "--target", "wheel", "--directory"];
    checked(command(&python()?).args(build).arg(out).env("HIGHWATER_ARTIFACTS", stage))?;
    let mut files = fs::read_dir(out)?.flatten().map(|file| file.path());
    files.find(|path| path.extension() == Some("whl".as_ref())).context("hatchling wrote no wheel")
}

/// Laid out like `/usr/local`.
fn tarball(stage: &Path, out: &Path) -> Result<PathBuf> {
    let name = format!("highwater-{VERSION}-{OS}-{ARCH}");
    let folder = |path: &str| {
        let path = stage.join(&name).join(path);
        fs::create_dir_all(&path).map(|()| path)
    };
    let highwater = || {
        // Help texts show the values of environment variables.
        let mut command = std::process::Command::new(stage.join("highwater"));
        command.env_clear();
        command
    };
    fs::hard_link(stage.join("highwater"), folder("bin")?.join("highwater"))?;
    fs::hard_link(stage.join(LIBRARY), folder("lib")?.join(LIBRARY))?;
    checked(highwater().arg("man").arg(folder("share/man/man1")?))?;
    for (shell, directory, file) in [
        ("bash", "share/bash-completion/completions", "highwater"),
        ("zsh", "share/zsh/site-functions", "_highwater"),
        ("fish", "share/fish/vendor_completions.d", "highwater.fish"),
    ] {
        fs::write(folder(directory)?.join(file), checked(highwater().args(["completions", shell]))?)?;
    }
    let documents = [
        "-R",
        "README.md",
        "CHANGELOG.md",
        "docs",
        "packaging/highwater.service",
        "packaging/highwater.socket",
        "packaging/highwater.toml",
        "packaging/monitoring",
    ];
    checked(command("cp").args(documents).args(LICENSES).arg(folder("share/doc/highwater")?))?;
    let path = out.join(format!("{name}.tar.gz"));
    checked(command("tar").args(["--owner=0", "--group=0", "-czf"]).arg(&path).arg(&name).current_dir(stage))?;
    Ok(path)
}

fn npm(stage: &Path, out: &Path) -> Result<PathBuf> {
    let (source, package) = (root().join("clients/node"), stage.join("npm"));
    compile_typescript(&package.join("dist"))?;
    let mut manifest: Value = serde_json::from_slice(&fs::read(source.join("package.json"))?)?;
    let cpu = ARCH.replace("x86_64", "x64").replace("aarch64", "arm64");
    (manifest["version"], manifest["os"], manifest["cpu"]) = (json!(VERSION), json!([OS]), json!([cpu]));
    fs::write(package.join("package.json"), serde_json::to_vec_pretty(&manifest)?)?;
    fs::copy(root().join("docs/databases/node.md"), package.join("README.md"))?;
    checked(command("cp").args(LICENSES).arg(stage.join(LIBRARY)).arg(&package))?;
    let printed =
        checked(command("npm").args(["pack", "--loglevel=error", "--pack-destination"]).arg(out).current_dir(package))?;
    Ok(out.join(printed.trim()))
}
