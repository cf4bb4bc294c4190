//! Runs a command as an init process does: forwards signals to it and reaps orphans.

use crate::platform;
use rustix::process::Signal;
use std::ffi::{OsString, c_int};
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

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

#[derive(Clone, Copy)]
enum Phase {
    Preparing,
    Running(libc::pid_t),
    Finishing,
}

pub struct Supervisor {
    phase: Arc<Mutex<Phase>>,
    signals: libc::sigset_t,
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
        std::thread::Builder::new().name("signals".into()).spawn(move || handle_signals(&signals, &shared))?;
        Ok(Self { phase, signals })
    }

    /// Sends a signal to the command, if it is running.
    pub fn signal(&self, signal: c_int) {
        if let Phase::Running(pid) = *self.phase.lock().unwrap_or_else(PoisonError::into_inner) {
            // SAFETY: sending a signal touches no memory.
            unsafe { libc::kill(pid, signal) };
        }
    }

    /// Returns to the phase before the command, unless a signal has asked it to end. Returns whether it did.
    pub fn begin_restart(&self) -> bool {
        let mut phase = self.phase.lock().unwrap_or_else(PoisonError::into_inner);
        if IS_STOPPING.load(Ordering::SeqCst) {
            return false;
        }
        *phase = Phase::Preparing;
        true
    }

    /// Returns the command's exit status.
    pub fn run(&self, words: &[OsString]) -> i32 {
        let (mut command, signals) = (Command::new(&words[0]), self.signals);
        let in_child = move || {
            // SAFETY: the call is async-signal-safe.
            unsafe { libc::pthread_sigmask(libc::SIG_UNBLOCK, &raw const signals, std::ptr::null_mut()) };
            Ok(())
        };
        // SAFETY: see above.
        unsafe { command.args(&words[1..]).pre_exec(in_child) };
        platform::signal_on_parent_death(&mut command, Signal::TERM);
        // Held during the spawn, so that no signal falls between the phases.
        let mut phase = self.phase.lock().unwrap_or_else(PoisonError::into_inner);
        let pid = match command.spawn() {
            Ok(child) => child.id() as libc::pid_t,
            Err(error) => {
                eprintln!("highwater: cannot run {}: {error}", words[0].display());
                return if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { CANNOT_EXECUTE };
            }
        };
        *phase = Phase::Running(pid);
        drop(phase);
        let status = wait_for(pid);
        *self.phase.lock().unwrap_or_else(PoisonError::into_inner) = Phase::Finishing;
        status.code().unwrap_or_else(|| SIGNALLED + status.signal().unwrap_or_default())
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
        let phase = phase.lock().unwrap_or_else(PoisonError::into_inner);
        // Servers reload on a hangup.
        if stops && signal != libc::SIGHUP {
            IS_STOPPING.store(true, Ordering::SeqCst);
        }
        match *phase {
            Phase::Preparing if stops => std::process::exit(SIGNALLED + signal),
            // A hangup goes to the session leader alone.
            Phase::Running(pid) if signal > 0 && (!from_terminal || signal == libc::SIGHUP) => {
                // SAFETY: sending a signal touches no memory.
                unsafe { libc::kill(pid, signal) };
            }
            // A process manager may repeat its signal, which must not stop the sending of pending commits. Ctrl-C does.
            Phase::Finishing if signal == libc::SIGINT && from_terminal => {
                eprintln!("highwater: interrupted; `highwater db push` sends what is still pending");
                std::process::exit(SIGNALLED + signal);
            }
            _ => {}
        }
    }
}
