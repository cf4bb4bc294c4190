//! Running other programs.

use anyhow::{Context as _, Result, bail};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The root of the work tree.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is in the work tree").to_owned()
}

/// The files in a directory and its subdirectories, in no particular order.
pub fn files_below(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            files.extend(files_below(&entry.path())?);
        } else {
            files.push(entry.path());
        }
    }
    Ok(files)
}

/// The seed of the property tests, fixed so that CI is reproducible. To explore further, set another seed and
/// `PROPTEST_CASES`.
const RANDOM_SEED: &str = "PROPTEST_RNG_SEED";

/// Makes tests and benchmarks use the system's SQLite, or the one on the library path, instead of a bundled one.
pub(crate) const SYSTEM_SQLITE: &str = "LIBSQLITE3_SYS_USE_PKG_CONFIG";

/// A command in the work tree's root, with seeded property tests.
pub fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root());
    // `cargo run` sets these for xtask. Build scripts watch them, so passing them on causes rebuilds.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    if let Some(node) = installed_node() {
        command.env("PATH", format!("{}:{}", node.display(), std::env::var("PATH").unwrap_or_default()));
    }
    command.env(SYSTEM_SQLITE, "1");
    if std::env::var_os(RANDOM_SEED).is_none() {
        command.env(RANDOM_SEED, "1");
    }
    command
}

/// Cargo, for a long build.
pub fn cargo() -> Command {
    let mut cargo = command("cargo");
    // The compiler's allocator, jemalloc, reads this. Huge pages save about 7% of its time.
    cargo.env("MALLOC_CONF", "thp:always,metadata_thp:always");
    cargo
}

/// Where `--install` puts a newer Node.js.
pub fn node_prefix() -> PathBuf {
    root().join("target/node")
}

/// The npm package of that Node.js.
pub fn node_package() -> String {
    format!("node-linux-{}", std::env::consts::ARCH.replace("x86_64", "x64").replace("aarch64", "arm64"))
}

fn installed_node() -> Option<PathBuf> {
    let directory = node_prefix().join("node_modules").join(node_package()).join("bin");
    directory.is_dir().then_some(directory)
}

/// Runs a program in the work tree's root and fails unless it succeeds.
pub fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let status =
        command(program).args(arguments).status().with_context(|| format!("{program} could not be started"))?;
    if !status.success() {
        bail!("{program} {} ended with {status}", arguments.join(" "));
    }
    Ok(())
}

/// Runs a program and its arguments as root, through `sudo` if necessary.
pub fn as_root(line: &[&str]) -> Result<()> {
    let is_root = checked(command("id").arg("-u"))?.trim() == "0";
    if is_root { run(line[0], &line[1..]) } else { run("sudo", line) }
}

/// Runs a command and returns its standard output. If it fails, the error includes that output.
pub fn checked(command: &mut Command) -> Result<String> {
    let line = format!("{} {:?}", command.get_program().display(), Vec::from_iter(command.get_args()));
    let ran =
        command.stderr(std::process::Stdio::inherit()).output().with_context(|| format!("cannot start {line}"))?;
    let output = String::from_utf8_lossy(&ran.stdout).into_owned();
    anyhow::ensure!(ran.status.success(), "{line} ended with {}\n{output}", ran.status);
    Ok(output)
}

/// Builds only the server and the extension.
pub fn build() -> Result<()> {
    run("cargo", &["build", "--locked", "--package", "highwater", "--package", "highwater-sqlite"])
}

/// Removes `--from DIRECTORY`, which names an existing build, from the arguments.
pub fn take_from(arguments: &mut Vec<&str>) -> Result<Option<PathBuf>> {
    let Some(at) = arguments.iter().position(|word| *word == "--from") else { return Ok(None) };
    let directory = *arguments.get(at + 1).context("--from needs a directory")?;
    arguments.drain(at..at + 2);
    Ok(Some(std::fs::canonicalize(directory).context(directory.to_owned())?))
}

/// Runs the end-to-end history checker for longer than CI does.
pub fn chaos(minutes: &str) -> Result<()> {
    let arguments = "test --locked --package highwater --features system-tools --test e2e -- --nocapture chaos::histories_hold_under_faults";
    let status = command("cargo").args(arguments.split(' ')).env("HIGHWATER_CHAOS_MINUTES", minutes).status()?;
    anyhow::ensure!(status.success(), "the history check ended with {status}");
    Ok(())
}

/// The first Python whose `sqlite3` can load extensions.
pub fn python() -> Result<String> {
    const PROBE: &str = "import sqlite3, venv, ensurepip; sqlite3.connect(':memory:').enable_load_extension(True)";
    first_python(PROBE).context(
        "no Python here can load SQLite extensions and make environments. On Debian or Ubuntu: \
         apt-get install python3 python3-venv. Pythons of pyenv and of macOS are built without extension loading; \
         name another one in HIGHWATER_DEMO_PYTHON.",
    )
}

/// The first Python that is new enough and has `sqlite3`, even if that cannot load extensions.
pub fn plain_python() -> Result<String> {
    first_python("import sqlite3, sys; sys.exit(sys.version_info < (3, 10))").context(
        "no Python here has version 3.10 or later and the module sqlite3. On Debian or Ubuntu: \
         apt-get install python3. Or name one in HIGHWATER_DEMO_PYTHON.",
    )
}

/// The first Python that runs `probe` without an error.
fn first_python(probe: &str) -> Option<String> {
    let named = std::env::var("HIGHWATER_DEMO_PYTHON").ok();
    let usual = ["/usr/bin/python3", "python3", "/usr/local/bin/python3"];
    let works = |python: &&str| Command::new(python).args(["-c", probe]).output().is_ok_and(|ran| ran.status.success());
    named.iter().map(String::as_str).chain(usual).find(works).map(str::to_owned)
}
