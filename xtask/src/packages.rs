//! Installs the release packages (tarball, wheel, npm) outside the checkout, and tests or benchmarks them there.

use crate::dist::{self, Build, Packages};
use crate::interop::{install_packages, install_python, target};
use crate::process::{self, checked, command, root, run};
use anyhow::{Context as _, Result, ensure};
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const NPM_INSTALL: [&str; 6] =
    ["install", "--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"];

/// The `packages` step of `cargo xtask test`. It packages the debug build.
pub fn test() -> Result<()> {
    let (site, packages) = Site::with_packages(&target().join("debug"))?;
    check_tarball(&packages.platforms[0].tarball)?;
    std::thread::scope(|scope| {
        let node = scope.spawn(|| {
            let options = ["--test", "--test-concurrency=1", "--test-reporter=spec", "--test-timeout=180000"];
            site.with_server(&mut site.node("node")?, |node, _| node.args(options))
        });
        let oldest = scope.spawn(|| {
            site.test_oldest_django()?;
            site.test_oldest_node(&packages.npm)
        });
        let tutorials = scope.spawn(|| site.follow_tutorials());
        site.test_python(None)?;
        [node, oldest, tutorials].into_iter().try_for_each(|thread| thread.join().ok().context("a step panicked")?)
    })?;
    site.measure("2")
}

pub fn bench(arguments: &[&str]) -> Result<()> {
    Site::with_packages(&dist::artifacts(arguments)?)?.0.measure("1000")
}

/// Installs the current commit from a git URL, with pip and with cargo. Both honour `CARGO_TARGET_DIR`.
pub fn install_from_git(profile: &str) -> Result<()> {
    let url = format!("file://{}", root().display());
    let commit = checked(command("git").args(["rev-parse", "HEAD"]))?;
    let site = Site::new()?;
    print!("{}", checked(site.pip()?.arg(format!("git+{url}@{}", commit.trim())).env("HIGHWATER_PROFILE", profile))?);
    site.check_version(&commit)?;
    site.test_python(None)?;

    let site = Site::new()?;
    if std::env::var_os("CARGO_TARGET_DIR").is_some() {
        // Cargo assumes that its git checkouts never change, and would reuse pip's run of the build script.
        run("cargo", &["clean", "--profile", profile, "--package", "highwater"])?;
    }
    let install = ["install", "--locked", "--profile", profile, "--git", &url, "--rev", commit.trim(), "highwater"];
    checked(command("cargo").args(install).args(["--features=s3", "--root"]).arg(site.path("")))?;
    site.check_version(&commit)?;
    let library = checked(site.command("highwater").args(["extension", "path"]))?;
    // Cargo installs no Python code, so the tests get it from the checkout.
    let installed = site_packages(&site.path("bin/python"))?;
    checked(command("cp").args(["-R", "clients/python/highwater_db", &installed]))?;
    site.test_python(Some(library.trim()))
}

fn check_tarball(tarball: &Path) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let prefix = folder.path().canonicalize()?;
    checked(command("tar").args(["--strip-components=1", "-xf"]).arg(tarball).current_dir(&prefix))?;
    let library = checked(Command::new(prefix.join("bin/highwater")).args(["extension", "path"]))?;
    ensure!(Path::new(library.trim()).starts_with(&prefix), "the extension is at {library}");
    checked(command("sqlite3").args([
        ":memory:",
        &format!(".load '{}'", library.trim()),
        "SELECT highwater_default_vfs(1)",
    ]))?;
    ensure!(prefix.join("share/man/man1/highwater-db-restore.1").is_file(), "a man page is missing");
    let notices = std::fs::read_to_string(prefix.join("share/doc/highwater/THIRD-PARTY-NOTICES.txt"))?;
    for name in ["raft v", "object_store v", "jacquard-api v", "Zstandard", "preact"] {
        ensure!(notices.contains(name), "the licence notices lack {name}");
    }
    let complete = ". share/bash-completion/completions/highwater; COMP_WORDS=(highwater stream li); COMP_CWORD=2
        _highwater highwater li stream; echo $COMPREPLY";
    let completed = checked(command("bash").args(["-c", complete]).current_dir(prefix))?;
    ensure!(completed == "list\n", "`highwater stream li` completes to {completed}");
    Ok(())
}

/// A temporary directory that is both a Python environment and a Node.js project.
struct Site(tempfile::TempDir);

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

impl Site {
    fn new() -> Result<Self> {
        let site = Self(tempfile::tempdir()?);
        checked(command(&process::python()?).args(["-m", "venv", "--without-pip"]).arg(site.path("")))?;
        checked(
            command("cp")
                .args(["-R", "clients/python/tests", "clients/python/bench.py", "clients/contract", "docs/tutorials"])
                .arg(site.path("")),
        )?;
        Ok(site)
    }

    fn with_packages(built: &Path) -> Result<(Self, Packages)> {
        let site = Self::new()?;
        checked(command("cp").args(["-R", "clients/node/test/."]).arg(site.path("")))?;
        let packages = std::thread::scope(|scope| {
            let drivers = scope.spawn(|| install_packages(site.0.path()));
            let packages = dist::package(&[Build::native(built)], &site.path("dist"));
            drivers.join().ok().context("the installation panicked")?.and(packages)
        })?;
        // The wheel's dependencies come from the registry, in the tested versions.
        let versions = root().join("clients/python/requirements.txt");
        checked(site.pip()?.arg("--constraint").arg(versions).arg(&packages.platforms[0].wheel))?;
        checked(command("npm").args(NPM_INSTALL).arg(&packages.npm).current_dir(site.path("")))?;
        Ok((site, packages))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn check_version(&self, commit: &str) -> Result<()> {
        let version = checked(self.command("highwater").arg("--version"))?;
        ensure!(version.contains(&commit[..12]), "the installation of {commit} reports {version}");
        Ok(())
    }

    fn pip(&self) -> Result<Command> {
        let mut pip = command(&dist::python()?);
        pip.args(["-m", "pip", "--disable-pip-version-check", "--python"])
            .arg(self.path("bin/python"))
            .args(["install", "--no-cache-dir"]);
        Ok(pip)
    }

    fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let path = format!("{}:{}", self.path("bin").display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new(program);
        command.env_clear().env("PATH", path).env("HOME", self.path("")).current_dir(self.path(""));
        command
    }

    /// The tests bring two versions of Node.js that have `node:sqlite`: `node` and `oldest`.
    fn node(&self, version: &str) -> Result<Command> {
        let builds = ["x64", "arm64"].map(|cpu| self.path(&format!("node_modules/{version}-linux-{cpu}/bin/node")));
        let mut node = self.command(builds.iter().find(|path| path.exists()).context("npm installed no Node.js")?);
        node.env("NODE_NO_WARNINGS", "1");
        Ok(node)
    }

    /// Runs a program beside a new server, which it may pause. `prepare` gets the admin key.
    fn with_server(
        &self,
        program: &mut Command,
        prepare: impl for<'a> FnOnce(&'a mut Command, &str) -> &'a mut Command,
    ) -> Result<()> {
        let (data, mut serve) = (tempfile::tempdir()?, self.command("highwater"));
        serve.args(["serve", "--listen", "127.0.0.1:0", "--groups", "2", "--data"]).arg(data.path());
        let mut server = Server(serve.stderr(Stdio::piped()).spawn()?);
        let url = served_url(&mut server.0)?;
        let key = checked(self.command("highwater").args(["key", "create", "--scopes", "admin", "--url", &url]))?;
        program.envs([
            ("HIGHWATER_URL", &*url),
            ("TEST_TOKEN", key.trim()),
            ("TEST_SERVER_PID", &server.0.id().to_string()),
        ]);
        print!("{}", checked(prepare(program, key.trim()))?);
        Ok(())
    }

    fn test_python(&self, library: Option<&str>) -> Result<()> {
        let frameworks = site_packages(Path::new(&dist::python()?))?;
        let mut python = self.command("python");
        python.env("PYTHONPATH", &frameworks).envs(library.map(|path| ("HIGHWATER_EXTENSION", path)));
        if library.is_some() {
            // Without the wheel there is no entry point.
            python.env("PYTEST_PLUGINS", "highwater_db._pytest_plugin");
        }
        self.with_server(&mut python, |python, _| python.args(["-m", "unittest", "discover", "-v", "-s", "tests"]))
    }

    fn follow_tutorials(&self) -> Result<()> {
        let frameworks = site_packages(Path::new(&dist::python()?))?;
        let arguments = ["-m", "unittest", "discover", "-v", "-s", "tests", "-p", "tutorials.py"];
        print!("{}", checked(self.command("python").env("PYTHONPATH", &frameworks).args(arguments))?);
        Ok(())
    }

    fn test_oldest_django(&self) -> Result<()> {
        let environment = root().join(target()).join("oldest-django-venv");
        install_python(&root().join("clients/python/requirements-oldest.txt"), &environment)?;
        let mut python = self.command("python");
        python.env("PYTHONPATH", site_packages(&environment.join("bin/python"))?);
        let arguments = ["-m", "unittest", "discover", "-v", "-s", "tests", "-p", "test_django.py"];
        self.with_server(&mut python, |python, _| python.args(arguments))
    }

    /// The package asks for a newer Node.js, but programs that ran on this one must keep working.
    fn test_oldest_node(&self, package: &Path) -> Result<()> {
        let (project, tests) = (self.path("oldest"), ["database.test.js", "jobs.test.js"]);
        std::fs::create_dir(&project)?;
        std::fs::write(project.join("package.json"), r#"{"type":"module"}"#)?;
        checked(command("cp").args(tests.map(|test| self.path(test))).arg(&project))?;
        // npm selects this version of undici when it runs on that Node.js.
        checked(command("npm").args(NPM_INSTALL).arg(package).arg("undici@7").current_dir(&project))?;
        // better-sqlite3 13 needs Node-API 10, and crashes on this version by itself.
        let options = ["--test", "--test-skip-pattern=better-sqlite3|worker"];
        self.with_server(self.node("oldest")?.current_dir(project), |node, _| node.args(options).args(tests))
    }

    fn measure(&self, rounds: &str) -> Result<()> {
        for (mut program, script) in [(self.command("python"), "bench.py"), (self.node("node")?, "bench.js")] {
            self.with_server(&mut program, |program, key| program.args([script, rounds]).env("HIGHWATER_TOKEN", key))?;
        }
        Ok(())
    }
}

fn site_packages(python: &Path) -> Result<String> {
    let printed = checked(Command::new(python).args(["-c", "import site; print(site.getsitepackages()[0])"]))?;
    Ok(printed.trim().to_owned())
}

/// Reads a starting server's URL from its piped log, and discards the rest.
pub fn served_url(server: &mut Child) -> Result<String> {
    let mut log = BufReader::new(server.stderr.take().context("no log")?).lines().map_while(Result::ok);
    let url = log.find_map(|line| Some(line.strip_prefix("highwater: serving ")?.split(' ').next()?.to_owned()));
    std::thread::spawn(move || log.count());
    url.context("the server did not start")
}
