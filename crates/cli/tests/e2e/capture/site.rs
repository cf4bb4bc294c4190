//! A server, and capture processes that replicate to it.

use crate::content::{SHELL, assert_integrity, stock};
use crate::fixture::{
    ProcessOutput, Server, copy_folder, disk_folder, folder, highwater, program, signal, text, wait_for,
};
use rusqlite::Connection;
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

pub const CREATE: &str = "CREATE TABLE t (n); INSERT INTO t VALUES (1)";
pub const WAL_MODE: &str = "PRAGMA journal_mode = WAL";
pub const ROWS: &str = "SELECT group_concat(n) FROM t";

pub struct Site {
    pub server: Server,
    pub folder: tempfile::TempDir,
    pub url: String,
    pub file: PathBuf,
}

impl Site {
    pub fn empty() -> Self {
        let folder = disk_folder();
        let server = Server::start(folder.path());
        Self { url: server.url("apps/site"), file: folder.path().join("app.db"), server, folder }
    }

    /// With a captured database in WAL mode that has row 1.
    pub fn start() -> Self {
        let site = Self::empty();
        site.sql(&site.file, &[], &format!("{WAL_MODE}; {CREATE}")).ok();
        site
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn command(&self, file: &Path, options: &[&str]) -> Command {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.args(["db", "exec", "--capture", &self.url, text(file)]).args(options);
        command
    }

    pub fn protect(&self, path: &str, options: &[&str]) -> Command {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.args(["protect", &self.url, path]).args(options).current_dir(self.folder.path());
        command
    }

    /// Runs the stock shell under capture.
    pub fn sql(&self, file: &Path, options: &[&str], sql: &str) -> ProcessOutput {
        let shell = ["--", SHELL, "-bail", "-cmd", ".timeout 10000", text(file), sql];
        ProcessOutput::of(self.command(file, options).args(shell), b"")
    }

    pub fn capture(&self, options: &[&str]) -> Running {
        Running::ready(&mut self.command(&self.file, options))
    }

    pub fn connect(&self) -> Connection {
        Connection::open(&self.file).expect("the database opens")
    }

    pub fn status(&self) -> Value {
        highwater(["db", "status", text(&self.file), "--json"]).json()
    }

    pub fn restored(&self, sql: &str) -> String {
        let folder = folder();
        let copy = folder.path().join("copy.db");
        highwater(["db", "restore", "--detached", &self.url, text(&copy)]).ok();
        assert_integrity(&copy);
        stock(&copy, sql).trim().to_owned()
    }

    pub fn wait_for_rows(&self, rows: &str) {
        wait_for("the rows to be replicated", || (self.restored(ROWS) == rows).then_some(()));
    }

    /// The rows of each file that was set aside.
    pub fn lost_rows(&self) -> Vec<String> {
        let rows = |lost: &Value| stock(Path::new(lost["path"].as_str().expect("a path")), ROWS).trim().to_owned();
        self.status()["lost"].as_array().expect("a list").iter().map(rows).collect()
    }

    /// A file in capture's directory.
    pub fn private(&self, name: &str) -> PathBuf {
        PathBuf::from(format!("{}-capture/{name}", self.file.display()))
    }

    /// Makes the boot in which capture was killed an earlier one.
    pub fn reboot(&self) {
        let path = self.private("state.json");
        let mut state: Value = serde_json::from_slice(&fs::read(&path).expect("a state")).expect("JSON");
        if state["open_in_boot"].is_string() {
            state["open_in_boot"] = "an earlier boot".into();
        }
        fs::write(path, state.to_string()).expect("it can be written");
    }

    /// Replaces the server with an empty one at the same address.
    pub fn lose_server(&mut self) {
        self.server.kill();
        fs::remove_dir_all(&self.server.data).expect("it can be removed");
        self.server.restart();
    }

    /// Copies the server's directory to `backup`.
    pub fn back_server_up(&mut self) {
        self.server.kill();
        replace_folder(&self.server.data, &self.path("backup"));
        self.server.restart();
    }

    pub fn restore_server(&mut self, marks: bool) {
        self.server.kill();
        replace_folder(&self.path("backup"), &self.server.data);
        if marks {
            highwater(["mark-restored", "--data", text(&self.server.data)]).ok();
        }
        self.server.restart();
    }

    /// Compiles `faults.c`, and returns the value for `LD_PRELOAD`.
    pub fn faults(&self) -> PathBuf {
        compile_faults(self.path("faults.so"))
    }
}

pub fn compile_faults(library: PathBuf) -> PathBuf {
    let arguments = ["-shared", "-fPIC", "-o", text(&library), "-xc", "-", "-ldl"];
    ProcessOutput::of(program("cc").args(arguments), include_bytes!("faults.c")).ok();
    library
}

/// Puts a copy of `from` in the place of `to`, with new inodes.
pub fn replace_folder(from: &Path, to: &Path) {
    let copy = to.with_extension("copy");
    copy_folder(from, &copy);
    if to.exists() {
        fs::remove_dir_all(to).expect("it can be removed");
    }
    fs::rename(copy, to).expect("it can be renamed");
}

/// Runs the last command that a message recommends and that contains `word`, as a shell would.
#[track_caller]
pub fn follow(message: &str, word: &str) -> ProcessOutput {
    let command = message.split('`').skip(1).step_by(2).filter(|command| command.contains(word)).last();
    let words =
        shlex::split(command.unwrap_or_else(|| panic!("no command has {word}: {message}"))).expect("valid words");
    let mut command = program(if words[0] == "highwater" { env!("CARGO_BIN_EXE_highwater") } else { &words[0] });
    // Without a terminal, a rollback cannot ask for confirmation.
    ProcessOutput::of(command.args(&words[1..]).args(words.contains(&"rollback".to_owned()).then_some("--yes")), b"")
}

/// Leaves the commits in the `-wal`, as a program does that ends without closing its database.
#[track_caller]
pub fn write_unclosed(file: &Path, sql: &str) {
    ProcessOutput::of(program(SHELL).args(["-bail", text(file), ".dbconfig no_ckpt_on_close on", sql]), b"").ok();
}

pub fn insert(n: u64) -> String {
    format!("INSERT INTO t VALUES ({n})")
}

/// A process that is killed when this is dropped.
pub struct Running {
    pub process: Child,
    log: tempfile::NamedTempFile,
}

impl Running {
    pub fn spawn(command: &mut Command) -> Self {
        let log = tempfile::NamedTempFile::new().expect("a file");
        let process = command.stderr(log.reopen().expect("it opens")).spawn().expect("it starts");
        Self { process, log }
    }

    pub fn ready(command: &mut Command) -> Self {
        let mut running = Self::spawn(command);
        running.wait_for("highwater: capturing");
        running
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.log.path()).expect("the log is text")
    }

    pub fn assert_running(&mut self) {
        assert_eq!(self.process.try_wait().expect("a status"), None, "{}", self.log());
    }

    pub fn wait_for(&mut self, words: &str) {
        wait_for(words, || {
            self.assert_running();
            self.log().contains(words).then_some(())
        });
    }

    #[track_caller]
    pub fn ends(mut self, status: i32, words: &str) -> String {
        let ended = wait_for("the process to end", || self.process.try_wait().expect("a status"));
        let log = self.log();
        assert!(ended.code() == Some(status) && log.contains(words), "{ended}: {log}");
        log
    }

    #[track_caller]
    pub fn stop(self) -> String {
        signal(&self.process, Signal::TERM);
        let log = self.ends(0, "");
        assert!(log.contains("highwater: all changes") || log.contains("was stored up to commit"), "{log}");
        log
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}
