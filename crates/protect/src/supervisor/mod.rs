//! Runs a command as an init process does: forwards signals to it and reaps orphans.
//!
//! A command that is stopped takes its descendants with it, because a wrapper such as `sh -c` forwards no signal.

mod descendants;

use crate::error::Error;
use crate::platform;
use descendants::Descendants;
use highwater_base::Lock as _;
use highwater_sqlite::capture::quoted;
use rustix::process::{Pid, Signal, WaitOptions};
use std::ffi::{OsString, c_int};
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The time between SIGTERM and SIGKILL.
pub const STOP_GRACE: Duration = Duration::from_secs(10);
const DESCENDANTS_POLL: Duration = Duration::from_millis(50);

const FORWARDED: [c_int; 9] = [
    libc::SIGTERM,
    libc::SIGINT,
    libc::SIGHUP,
    libc::SIGQUIT,
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGWINCH,
    libc::SIGALRM,
    libc::SIGCONT,
];

/// Exit statuses as a shell reports them.
const CANNOT_EXECUTE: i32 = 126;
const NOT_FOUND: i32 = 127;
const SIGNALLED: i32 = 128;

/// A signal has asked the command to end.
static IS_STOPPING: AtomicBool = AtomicBool::new(false);

enum Phase {
    Preparing,
    Running(libc::pid_t, Descendants),
    /// There is no command. A signal that would stop one calls this.
    Waiting(Box<dyn Fn() + Send>),
    Finishing,
}

/// Owns this process's signals, and runs its command.
pub struct Supervisor {
    phase: Arc<Mutex<Phase>>,
    signals: libc::sigset_t,
    /// Variables that the command gets besides those of this process.
    pub environment: Vec<(&'static str, OsString)>,
}

impl Supervisor {
    /// Takes over signal handling. Call it before any other thread starts, so that all threads block the signals.
    pub fn start() -> io::Result<Self> {
        // SAFETY: the set is initialized by the calls that receive it.
        let signals = unsafe {
            let mut signals = std::mem::zeroed();
            libc::sigemptyset(&raw mut signals);
            for signal in FORWARDED {
                libc::sigaddset(&raw mut signals, signal);
            }
            libc::pthread_sigmask(libc::SIG_BLOCK, &raw const signals, std::ptr::null_mut());
            // If the parent left SIGCHLD ignored, the command's exit status would be discarded.
            libc::signal(libc::SIGCHLD, libc::SIG_DFL);
            signals
        };
        let phase = Arc::new(Mutex::new(Phase::Preparing));
        let shared = phase.clone();
        let spawned =
            std::thread::Builder::new().name("signals".into()).spawn(move || handle_signals(&signals, &shared));
        spawned.map_err(|error| io::Error::new(error.kind(), Error::no_thread(error)))?;
        // A sandbox may forbid it. Orphans are then known only from earlier listings.
        drop(platform::adopt_orphans());
        Ok(Self { phase, signals, environment: Vec::new() })
    }

    /// Sends a signal to the command and its descendants. Returns whether it was running.
    pub fn signal(&self, signal: c_int) -> bool {
        let Phase::Running(pid, descendants) = &mut *self.phase.locked() else { return false };
        if let Some(signal) = Signal::from_named_raw(signal) {
            descendants.refresh();
            descendants.signal(Pid::from_raw(*pid), signal);
        }
        true
    }

    /// Instead of running a command, calls `stop` when a signal asks this process to end.
    pub fn on_stop_signal(&self, stop: Box<dyn Fn() + Send>) {
        *self.phase.locked() = Phase::Waiting(stop);
    }

    /// Returns to the phase before the command, unless a signal has asked it to end. Returns whether it did.
    pub fn begin_restart(&self) -> bool {
        let mut phase = self.phase.locked();
        if IS_STOPPING.load(Ordering::SeqCst) {
            return false;
        }
        *phase = Phase::Preparing;
        true
    }

    /// Returns the command's exit status. If it was stopped or killed, its descendants have ended too.
    pub fn run(&self, words: &[OsString]) -> i32 {
        self.run_and_stop_if(words, || false)
    }

    /// Like [`Self::run`], and also stops the descendants of a command that ended by itself if `must_stop` says so.
    pub fn run_and_stop_if(&self, words: &[OsString], must_stop: impl FnOnce() -> bool) -> i32 {
        let (mut command, signals) = (Command::new(&words[0]), self.signals);
        let in_child = move || {
            // SAFETY: the call is async-signal-safe.
            unsafe { libc::pthread_sigmask(libc::SIG_UNBLOCK, &raw const signals, std::ptr::null_mut()) };
            Ok(())
        };
        // SAFETY: see above.
        unsafe { command.args(&words[1..]).pre_exec(in_child) };
        platform::signal_on_parent_death(&mut command, Signal::TERM);
        command.envs(self.environment.iter().cloned());
        let descendants = Descendants::new();
        // Held during the spawn, so that no signal falls between the phases.
        let mut phase = self.phase.locked();
        let pid = match command.spawn() {
            Ok(child) => child.id() as libc::pid_t,
            Err(error) => {
                *phase = Phase::Finishing;
                report_unrunnable(words[0].as_ref(), &error);
                return if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { CANNOT_EXECUTE };
            }
        };
        *phase = Phase::Running(pid, descendants);
        drop(phase);
        let status = wait_for(pid);
        let ended = std::mem::replace(&mut *self.phase.locked(), Phase::Finishing);
        // A command that ends by itself may have started a daemon on purpose.
        if let Phase::Running(_, mut descendants) = ended {
            if descendants.were_terminated() || IS_STOPPING.load(Ordering::SeqCst) || status.signal().is_some() {
                stop(descendants);
            } else if must_stop() {
                warn_of_daemon(&words[0], &mut descendants);
                stop(descendants);
            }
        }
        status.code().unwrap_or_else(|| SIGNALLED + status.signal().unwrap_or_default())
    }
}

/// Whether a signal has asked the command to end.
pub(crate) fn is_stopping() -> bool {
    IS_STOPPING.load(Ordering::SeqCst)
}

/// Exits as running the command would, if there is no such program.
pub(crate) fn exit_if_missing(words: &[OsString]) {
    let Some(program) = words.first().map(Path::new) else { return };
    let is_missing = |path: &Path| path.try_exists().is_ok_and(|exists| !exists);
    let is_missing = if program.as_os_str().as_encoded_bytes().contains(&b'/') {
        is_missing(program)
    } else {
        std::env::var_os("PATH")
            .is_some_and(|path| std::env::split_paths(&path).all(|it| is_missing(&it.join(program))))
    };
    if is_missing {
        report_unrunnable(program, &io::Error::from_raw_os_error(libc::ENOENT));
        std::process::exit(NOT_FOUND);
    }
}

fn report_unrunnable(program: &Path, error: &io::Error) {
    let program = program.to_string_lossy();
    if error.kind() == io::ErrorKind::NotFound && program.contains(' ') {
        let line = quoted(&program);
        log!("cannot run {program}: {error}. Remove the quotes around the command, or use `-- sh -c {line}`");
    } else {
        log!("cannot run {program}: {error}");
    }
}

fn warn_of_daemon(program: &OsString, descendants: &mut Descendants) {
    reap();
    let has_survivors = descendants.refresh();
    if has_survivors {
        log!(
            "warning: {} has ended, and the processes that it has left in the background are stopped. If it runs as a \
             daemon, start it in the foreground",
            program.display()
        );
    }
}

fn reap() {
    while let Ok(Some(_)) = rustix::process::wait(WaitOptions::NOHANG) {}
}

fn stop(mut descendants: Descendants) {
    let started = Instant::now();
    descendants.refresh();
    descendants.signal(None, Signal::TERM);
    // A process that hangs in the kernel must not keep pending commits from being sent.
    while started.elapsed() < 2 * STOP_GRACE {
        reap();
        if !descendants.refresh() {
            return;
        }
        if started.elapsed() >= STOP_GRACE {
            descendants.signal(None, Signal::KILL);
        }
        std::thread::sleep(DESCENDANTS_POLL);
    }
}

/// Waits for `pid`, and reaps any other child on the way: process 1 of a container inherits every orphan.
fn wait_for(pid: libc::pid_t) -> ExitStatus {
    loop {
        let mut status = 0;
        // SAFETY: the call only writes `status`.
        if unsafe { libc::waitpid(-1, &raw mut status, 0) } == pid {
            return ExitStatus::from_raw(status);
        }
    }
}

fn handle_signals(signals: &libc::sigset_t, phase: &Mutex<Phase>) {
    loop {
        // A terminal signals the whole process group, which includes the command.
        let (signal, from_terminal) = platform::wait_for_signal(signals);
        let stops = matches!(signal, libc::SIGTERM | libc::SIGINT | libc::SIGHUP | libc::SIGQUIT);
        let mut phase = phase.locked();
        // Servers reload on a hangup.
        if stops && signal != libc::SIGHUP {
            IS_STOPPING.store(true, Ordering::SeqCst);
        }
        match *phase {
            Phase::Preparing if stops => std::process::exit(SIGNALLED + signal),
            Phase::Waiting(ref stop) if stops => {
                stop();
                *phase = Phase::Finishing;
            }
            // A hangup goes to the session leader alone.
            Phase::Running(pid, ref mut descendants) if signal > 0 && (!from_terminal || signal == libc::SIGHUP) => {
                if stops {
                    // While they still have their parent.
                    descendants.refresh();
                }
                // SAFETY: sending a signal touches no memory.
                unsafe { libc::kill(pid, signal) };
            }
            // A process manager may repeat its signal, which must not stop the sending of pending commits. Ctrl-C does.
            Phase::Finishing if signal == libc::SIGINT && from_terminal => {
                log!("interrupted; `highwater db push` sends what is still pending");
                std::process::exit(SIGNALLED + signal);
            }
            _ => {}
        }
    }
}
