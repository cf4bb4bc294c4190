//! An application that commits on request. It is a Python program, so that it loads the extension as users do.

use anyhow::{Context as _, Result, ensure};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

const PYTHON: &str = "/usr/bin/python3";

/// It exits when dropped.
pub struct Application {
    child: Child,
    _folder: TempDir,
}

impl Application {
    /// `replication` is the extension and the start of the streams' URLs. Without it, the databases are stock SQLite.
    pub fn start(launcher: &[String], databases: usize, replication: Option<(&Path, &str)>) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let words = Vec::from_iter(launcher.iter().map(String::as_str).chain([PYTHON]));
        let mut command = Command::new(words[0]);
        command
            .args(&words[1..])
            .args(["-c", include_str!("application.py")])
            .arg(folder.path())
            .arg(databases.to_string());
        if let Some((extension, url)) = replication {
            command.arg(extension).arg(url);
        }
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        Ok(Self { child: child.with_context(|| format!("cannot run {}", words[0]))?, _folder: folder })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Commits `count` rows in each database.
    pub fn commit(&mut self, count: usize, is_durable: bool) -> Result<()> {
        let mode = if is_durable { "durable" } else { "local" };
        writeln!(self.child.stdin.as_mut().context("no input")?, "{count} {mode}")?;
        let mut line = String::new();
        BufReader::new(self.child.stdout.as_mut().context("no output")?).read_line(&mut line)?;
        ensure!(line == "done\n", "the application failed");
        Ok(())
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        // Waiting closes its input first.
        drop(self.child.wait());
    }
}
