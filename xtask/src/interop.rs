//! Tests the server with third-party conformance suites and clients, unmodified, and installs their packages.

use crate::process::{self, root, run};
use anyhow::{Context as _, Result, bail, ensure};
use std::path::{Path, PathBuf};

/// A client test that takes longer than this is assumed to hang.
const CLIENTS_TIMEOUT: &str = "--test-timeout=100000";

/// Runs the published suite.
pub fn suite(arguments: &[&str]) -> Result<()> {
    install_packages(&folder())?;
    let script = text(&folder().join("suite.mjs"))?;
    run("node", &[&[script.as_str()], arguments].concat())
}

/// Runs the programs that use the published clients, all of them or those whose file names contain a word.
pub fn clients(words: &[&str]) -> Result<()> {
    install_all()?;
    let mut programs = Vec::new();
    for entry in std::fs::read_dir(folder().join("clients"))?.chain(std::fs::read_dir(folder().join("pds"))?) {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if name.ends_with(".test.mjs") && (words.is_empty() || words.iter().any(|word| name.contains(word))) {
            programs.push(text(&path)?);
        }
    }
    programs.sort();
    if programs.is_empty() {
        bail!("no program of interop/clients is named so");
    }
    let options = ["--test", "--test-force-exit", "--test-reporter=spec", CLIENTS_TIMEOUT];
    run("node", &options.into_iter().chain(programs.iter().map(String::as_str)).collect::<Vec<_>>())
}

/// Runs the SQS tests that are too slow for CI.
pub fn sqs() -> Result<()> {
    install_all()?;
    install_python(&folder().join("sqs/requirements.txt"), &target().join("sqs-venv"))?;
    let suites = text(&folder().join("sqs/suites.test.mjs"))?;
    let failover = text(&folder().join("sqs/failover.test.mjs"))?;
    let restart = text(&folder().join("sqs/restart.test.mjs"))?;
    let query = text(&folder().join("sqs/query.test.mjs"))?;
    let options = ["--test", "--test-force-exit", "--test-reporter=spec", "--test-timeout=600000"];
    run("node", &[options.as_slice(), &[&suites, &failover, &restart, &query]].concat())
}

/// Follows the manual's pages on moving from Litestream and from SQS.
pub fn moves() -> Result<()> {
    let environment = root().join(target()).join("moves-venv");
    install_python(&folder().join("moves/requirements.txt"), &environment)?;
    let built = root().join(target()).join("debug");
    let path = format!("{}/bin:{}:{}", text(&environment)?, text(&built)?, std::env::var("PATH")?);
    let mut pytest = process::command(&text(&environment.join("bin/pytest"))?);
    pytest.args(["-p", "no:cacheprovider", "interop/moves"]).env("PATH", path);
    pytest.env("PYTHONPATH", root().join("clients/python"));
    pytest.env("HIGHWATER_EXTENSION", built.join("libhighwater_sqlite"));
    print!("{}", process::checked(&mut pytest)?);
    Ok(())
}

/// Offloads and backs up to a real S3 server. `python` has Django.
pub fn s3(python: &str) -> Result<()> {
    run(
        "cargo",
        &["build", "--locked", "--package=highwater", "--package=highwater-sqlite", "--features=highwater/s3"],
    )?;
    run("bash", &[&text(&folder().join("s3/run.sh"))?, &text(&target().join("debug/highwater"))?])?;
    run(python, &[&text(&folder().join("s3/offsite.py"))?, &text(&target().join("debug"))?])
}

/// Runs one script against `@atproto/pds` and Highwater, and compares the responses.
pub fn compare_pds() -> Result<()> {
    install_reference_pds()?;
    run("node", &[&text(&folder().join("pds/compare.mjs"))?])
}

/// Runs OAuth clients in Chromium, and moves an account from `@atproto/pds` and back.
pub fn pds_identity(arguments: &[&str]) -> Result<()> {
    test_with_reference("*.test.mjs", arguments)
}

/// Replaces a running `@atproto/pds`, compares what the two serve, grows to three nodes and kills the first.
pub fn pds_takeover(arguments: &[&str]) -> Result<()> {
    test_with_reference("takeover*.test.mjs", arguments)
}

fn test_with_reference(pattern: &str, arguments: &[&str]) -> Result<()> {
    let mut rest = arguments.to_vec();
    let built = process::take_from(&mut rest)?;
    ensure!(rest.is_empty(), "the only option is --from DIRECTORY");
    if built.is_none() {
        run("cargo", &["build", "--locked", "--package=highwater", "--features=highwater/s3"])?;
    }
    let built = built.unwrap_or_else(|| root().join(target()).join("debug"));
    run_with_reference(&built, &["--test", "--test-force-exit", &format!("interop/pds/reference/{pattern}")])
}

/// Runs Node.js with `@atproto/pds` installed, on the program in the directory `built`.
pub fn run_with_reference(built: &Path, arguments: &[&str]) -> Result<()> {
    install_reference_pds()?;
    let status = process::command("node").args(arguments).env("HIGHWATER_BIN", built.join("highwater")).status();
    let status = status.context("cannot start node")?;
    ensure!(status.success(), "node ended with {status}");
    Ok(())
}

/// Measures what DPoP costs, and the time and memory of large imports.
pub fn bench_pds_identity(binary: &Path) -> Result<()> {
    let reference = folder().join("pds/reference");
    install_packages(&folder())?;
    install_packages(&reference)?;
    let status = process::command("node").arg(reference.join("measure.mjs")).env("HIGHWATER_BIN", binary).status();
    let status = status.context("cannot start node")?;
    ensure!(status.success(), "measure.mjs ended with {status}");
    Ok(())
}

fn install_reference_pds() -> Result<()> {
    crate::tools::check_node()?;
    let reference = folder().join("pds/reference");
    install_packages(&folder())?;
    install_packages(&reference)?;
    if !reference.join("node_modules/better-sqlite3/build/Release/better_sqlite3.node").exists() {
        run("npm", &["run", "--prefix", &text(&reference.join("node_modules/better-sqlite3"))?, "build-release"])?;
    }
    Ok(())
}

/// Installs the npm and Python packages of the suite and the clients.
pub fn install_all() -> Result<()> {
    install_packages(&folder())?;
    install_python(&folder().join("requirements.txt"), &target().join("interop-venv"))
}

/// Installs exactly the packages that the lock file names.
pub fn install_packages(folder: &Path) -> Result<()> {
    unless_installed(&folder.join("package-lock.json"), &folder.join("node_modules"), || {
        let prefix = text(folder)?;
        run("npm", &["ci", "--prefix", &prefix, "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"])
            .context("the packages come from the npm registry, which must be reachable for the first run")
    })
}

/// Creates a virtual environment with exactly the packages in `requirements.txt`.
pub fn install_python(wanted: &Path, environment: &Path) -> Result<()> {
    unless_installed(wanted, environment, || {
        run(&process::python()?, &["-m", "venv", "--clear", &text(environment)?])?;
        let python = text(&environment.join("bin/python"))?;
        let install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps", "--requirement"];
        run(&python, &[install.as_slice(), &[text(wanted)?.as_str()]].concat())
            .context("the packages of interop/ come from PyPI, which must be reachable for the first run")
    })
}

/// Installs into `folder`, unless it already matches the current contents of `list`.
pub fn unless_installed(list: &Path, folder: &Path, install: impl FnOnce() -> Result<()>) -> Result<()> {
    let wanted = std::fs::read(list).with_context(|| list.display().to_string())?;
    // Steps that run side by side may need the same packages.
    let lock = std::fs::File::open(list)?;
    lock.lock()?;
    let installed = folder.join("highwater-installed");
    if std::fs::read(&installed).is_ok_and(|list| list == wanted) {
        return Ok(());
    }
    install()?;
    Ok(std::fs::write(installed, wanted)?)
}

fn folder() -> PathBuf {
    root().join("interop")
}

/// Cargo's target directory, for the programs in `interop/`.
pub fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from)
}

fn text(path: &Path) -> Result<String> {
    Ok(path.to_str().context("the work tree's path is not text")?.to_owned())
}
