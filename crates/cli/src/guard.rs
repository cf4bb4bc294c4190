//! Runs a command so that neither it nor a descendant outlives this process, even after `SIGKILL`.
//!
//! A second process of this executable, the guard, starts the command and adopts its orphans. It kills them all when
//! its socket to the parent closes.

use crate::platform;
use anyhow::{Context as _, Result};
use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::process::{self, Pid, Signal, WaitOptions};
use serde::{Deserialize, Serialize};
use std::ffi::{OsString, c_int};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

/// The guard's `argv[0]`.
const NAME: &str = "queue-work-guard";
/// The time between `SIGTERM` and `SIGKILL`.
const GRACE: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(50);

/// The guard's only message, sent when no descendant is left.
#[derive(Serialize, Deserialize)]
enum Report {
    Ended { wait_status: i32 },
    NotStarted { errno: i32 },
}

/// A running command. Dropping it kills the command and its descendants.
pub struct Guarded {
    guard: Child,
    socket: UnixStream,
    report: Vec<u8>,
}

impl Guarded {
    pub fn spawn(words: &[OsString], environment: &[(&str, String)], input: Vec<u8>) -> io::Result<Self> {
        let (socket, guard_end) = UnixStream::pair()?;
        socket.set_read_timeout(Some(POLL))?;
        let descriptor = guard_end.as_raw_fd();
        let mut command = Command::new(platform::own_executable()?);
        command.arg0(NAME).arg(descriptor.to_string()).args(words);
        command.envs(environment.iter().cloned()).stdin(Stdio::piped());
        // Signals to the parent's group, such as Ctrl-C, must not reach the guard.
        command.process_group(0);
        // SAFETY: the closure makes one system call, on a descriptor that stays open during the spawn.
        unsafe { command.pre_exec(move || Ok(fcntl_setfd(BorrowedFd::borrow_raw(descriptor), FdFlags::empty())?)) };
        let mut guard = command.spawn()?;
        if let Some(mut pipe) = guard.stdin.take() {
            // The command need not read its input.
            thread::spawn(move || pipe.write_all(&input));
        }
        Ok(Self { guard, socket, report: Vec::new() })
    }

    /// Sends `SIGTERM` to the command and its descendants, and `SIGKILL` after a grace period.
    pub fn terminate(&mut self) {
        // An error means that the guard has ended.
        drop(self.socket.write_all(&[0]));
    }

    pub fn kill(&self) {
        drop(self.socket.shutdown(Shutdown::Write));
    }

    /// Waits briefly for the command and its descendants to end. Fails if the command could not be started.
    pub fn poll(&mut self) -> io::Result<Option<ExitStatus>> {
        if let Err(error) = self.socket.read_to_end(&mut self.report)
            && error.kind() == ErrorKind::WouldBlock
        {
            return Ok(None);
        }
        match serde_json::from_slice(&self.report) {
            Ok(Report::Ended { wait_status }) => Ok(Some(ExitStatus::from_raw(wait_status))),
            Ok(Report::NotStarted { errno }) => Err(io::Error::from_raw_os_error(errno)),
            // The guard was killed, and the command with it.
            Err(_) => Ok(Some(ExitStatus::from_raw(libc::SIGKILL))),
        }
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        self.kill();
        drop(self.guard.wait());
    }
}

/// Whether [`Guarded::spawn`] started this process.
pub fn is_guard() -> bool {
    std::env::args_os().next().is_some_and(|name| name == NAME)
}

/// The guard's main function.
pub fn run() -> Result<()> {
    let mut arguments = std::env::args_os().skip(1);
    let descriptor: RawFd = arguments.next().context("no socket")?.to_string_lossy().parse()?;
    let mut command = Command::new(arguments.next().context("no command")?);
    command.args(arguments).process_group(0);
    // SAFETY: the parent left this descriptor open for the guard alone.
    let mut socket = unsafe { UnixStream::from_raw_fd(descriptor) };
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    platform::adopt_orphans()?;
    survive_signals();
    platform::signal_on_parent_death(&mut command, Signal::KILL);
    let report = match command.spawn() {
        Ok(child) => {
            let requests = socket.try_clone()?;
            let pid = Pid::from_child(&child);
            thread::spawn(move || serve_requests(requests, pid));
            Report::Ended { wait_status: reap_all(pid)? }
        }
        Err(error) => Report::NotStarted { errno: error.raw_os_error().unwrap_or(libc::EINVAL) },
    };
    // An error means that the parent has ended.
    drop(socket.write_all(&serde_json::to_vec(&report)?));
    Ok(())
}

/// Keeps the guard alive when a service manager signals every process of the service. It installs empty handlers,
/// because the command would inherit an ignored signal.
fn survive_signals() {
    extern "C" fn empty_handler(_: c_int) {}
    // SAFETY: the handler does nothing.
    unsafe {
        for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP] {
            libc::signal(signal, empty_handler as extern "C" fn(c_int) as libc::sighandler_t);
        }
        // If the parent left SIGCHLD ignored, the command's exit status would be discarded.
        libc::signal(libc::SIGCHLD, libc::SIG_DFL);
    }
}

fn serve_requests(mut requests: UnixStream, command: Pid) {
    while requests.read_exact(&mut [0]).is_ok() {
        thread::spawn(move || terminate_descendants(command));
    }
    kill_descendants(command);
}

/// Waits for the command, then stops what it left running. Returns the command's wait status.
fn reap_all(command: Pid) -> Result<i32> {
    let status = loop {
        match process::wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid == command => break status.as_raw(),
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    };
    if platform::has_descendants(command) {
        thread::spawn(move || terminate_descendants(command));
        while platform::has_descendants(command) {
            thread::sleep(POLL);
        }
    }
    Ok(status)
}

fn terminate_descendants(command: Pid) {
    static STARTED: std::sync::Once = std::sync::Once::new();
    STARTED.call_once(|| platform::signal_descendants(command, Signal::TERM));
    thread::sleep(GRACE);
    kill_descendants(command);
}

/// Repeats until the guard exits, because a process may fork between the listing and the signal.
fn kill_descendants(command: Pid) -> ! {
    loop {
        platform::signal_descendants(command, Signal::KILL);
        thread::sleep(POLL);
    }
}
