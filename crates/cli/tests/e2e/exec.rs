//! Tests programs that bypass the extension, and what `db exec` leaves behind: processes and the database file.

use crate::content::{SHELL, stock};
use crate::fixture::{ProcessOutput, Server, extension, folder, highwater, program, signal, text, wait_for};
use crate::handover::application;
use crate::session::{PYTHON, Session, bound, uri};
use rustix::process::Signal;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

const HIGHWATER: &str = env!("CARGO_BIN_EXE_highwater");

/// A server, and a replicated database with the empty table `t`.
struct Site {
    _server: Server,
    folder: tempfile::TempDir,
    url: String,
    file: PathBuf,
}

impl Site {
    fn start() -> Self {
        let folder = folder();
        let server = Server::start(folder.path());
        let url = server.url("apps/site");
        let file = bound(folder.path(), &url);
        let site = Self { _server: server, folder, url, file };
        ProcessOutput::of(&mut site.exec(&["--adopt", "--", SHELL, text(&site.file), "CREATE TABLE t (n)"]), b"").ok();
        site
    }

    fn exec(&self, arguments: &[&str]) -> Command {
        let mut command = program(HIGHWATER);
        command.args(["db", "exec", &self.url, text(&self.file)]).args(arguments);
        command
    }

    fn spawn(&self, command: &mut Command) -> Child {
        let log = File::create(self.folder.path().join("log")).expect("a file");
        command.stdin(Stdio::piped()).stdout(log.try_clone().expect("a handle")).stderr(log).spawn().expect("it starts")
    }

    fn wait_for_log(&self, words: &str) -> String {
        wait_for(words, || fs::read_to_string(self.folder.path().join("log")).ok().filter(|log| log.contains(words)))
    }

    /// A program that replicates one row, prints `ready`, and then runs `rest`.
    fn writer(&self, rest: &str) -> String {
        let synced = format!("db.execute('SELECT highwater_synced(?)', [{:?}])", text(&self.file));
        let body = format!("db.execute('INSERT INTO t VALUES (1)')\n{synced}\nprint('ready', flush=True)\n{rest}");
        application(&self.file, &body)
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn writes_without_the_extension_are_reported_while_the_command_runs() {
    for mode in ["WAL", "DELETE"] {
        let site = Site::start();
        let write = format!("PRAGMA journal_mode = {mode}; INSERT INTO t VALUES (1)");
        let mut exec = site.spawn(&mut site.exec(&["--", SHELL, "-cmd", &write, text(&site.file)]));
        assert!(site.wait_for_log("--capture").contains("not replicated"));
        assert_eq!(exec.wait().expect("it ends with its input").code(), Some(1));
        highwater(["db", "adopt", text(&site.file)]).ok();
        highwater(["db", "verify", text(&site.file), &site.url]).ok();
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn killed_writer_and_stock_reader_cause_no_warning() {
    let site = Site::start();
    let writer = site.writer("db.execute('PRAGMA wal_checkpoint')\nos._exit(0)");
    let line = format!("{PYTHON} -c \"$0\"; {SHELL} \"$1\" 'SELECT n FROM t' '.shell sleep 1.5'");
    let ran = ProcessOutput::of(&mut site.exec(&["--", "sh", "-c", &line, &writer, text(&site.file)]), b"");
    assert_eq!(ran.ok(), "ready\n1\n");
    assert_eq!(ran.stderr, "");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn connection_that_loads_the_extension_too_late_gets_a_warning() {
    let site = Site::start();
    let file = text(&site.file);
    let shell = |arguments: &[&str]| ProcessOutput::of(program(SHELL).args(arguments), b"");
    let load = &format!(".load {}", text(&extension()));
    let insert = "INSERT INTO t VALUES (1)";
    shell(&[file, load, insert]).fails(0, &["its writes are not replicated", ":memory:"]);
    highwater(["db", "adopt", file]).ok();
    assert_eq!(shell(&[file, load, "SELECT count(*) FROM t"]).ok(), "1\n");
    assert_eq!(shell(&["-readonly", file, load]).stderr, "");
    shell(&[file, load, &format!(".open {}", uri(&site.file)), insert]).ok();
    ProcessOutput::of(&mut site.exec(&["--adopt", "--", SHELL, file, load, insert]), b"").ok();
    highwater(["db", "verify", file, &site.url]).ok();

    shell(&[":memory:", load, &format!(".open {file}"), insert]).fails(0, &["its writes are not replicated"]);
    assert_eq!(stock(&site.file, "SELECT count(*) FROM t"), "4\n");

    let other = site.folder.path().join("other.db");
    assert_eq!(shell(&[text(&other), load, "CREATE TABLE t (n)"]).fails(0, &[]), "");
    let bind = format!("SELECT highwater_bind('{}', '{}-other')", text(&other), site.url);
    shell(&[text(&other), load, &bind]).fails(0, &["its writes are not replicated"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn sigterm_stops_the_program_behind_a_shell_and_leaves_a_complete_file() {
    let site = Site::start();
    // The entry script's own background job is not one of the command's children.
    let entry = "exec 3<&0; (read line <&3; echo survived) & exec \"$@\"";
    let wrapper = format!("{PYTHON} -c \"$0\"; true");
    let exec = site.exec(&["--", "sh", "-c", &wrapper, &site.writer("time.sleep(60)")]);
    let mut exec = site.spawn(program("sh").args(["-c", entry, "sh", HIGHWATER]).args(exec.get_args()));
    let mut input = exec.stdin.take().expect("piped");
    site.wait_for_log("ready");
    signal(&exec, Signal::TERM);
    assert_eq!(exec.wait().expect("it ends").code(), Some(143));
    assert_eq!(stock(&site.file, "SELECT n FROM t"), "1\n");
    input.write_all(b"\n").expect("the background job reads");
    site.wait_for_log("survived");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn command_that_ends_by_itself_may_leave_a_daemon() {
    let site = Site::start();
    let mut exec = site.spawn(&mut site.exec(&["--", "sh", "-c", "exec 3<&0; (read line <&3; echo survived) &"]));
    let input = exec.stdin.take();
    assert!(exec.wait().expect("it ends").success());
    drop(input);
    site.wait_for_log("survived");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn command_reads_from_the_terminal_and_survives_ctrl_c() {
    let site = Site::start();
    let on_terminal = "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))";
    let interactive = "import signal\nsignal.pthread_sigmask(signal.SIG_BLOCK, [2])\nprint('ready')\n\
        signal.sigwait([2])\nprint('interrupted')\nprint(input().upper(), len(signal.sigpending()))";
    let exec = site.exec(&["--restart", "--", PYTHON, "-c", interactive]);
    let mut terminal = site.spawn(program(PYTHON).args(["-c", on_terminal, HIGHWATER]).args(exec.get_args()));
    let mut keyboard = terminal.stdin.take().expect("piped");
    site.wait_for_log("ready");
    keyboard.write_all(b"\x03").expect("typed");
    site.wait_for_log("interrupted");
    keyboard.write_all(b"signals left:\n").expect("typed");
    site.wait_for_log("SIGNALS LEFT: 0");
    assert!(terminal.wait().expect("it ends").success());
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn push_of_a_directory_completes_the_file_of_a_killed_process() {
    let site = Site::start();
    let mut session = Session::on(&site.file);
    session.all(&["INSERT INTO t VALUES (1)"]);
    session.synced(&site.file);
    session.kill();
    highwater(["db", "push", text(site.folder.path())]).ok();
    assert_eq!(stock(&site.file, "SELECT n FROM t"), "1\n");
}
