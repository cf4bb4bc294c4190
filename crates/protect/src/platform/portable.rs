//! The calls for macOS. They use only POSIX, so the feature `portable` can run them on Linux.

use super::{Change, Use, Watch, Writing};
use rustix::process::{self, Pid, Signal};
use std::collections::BTreeSet;
use std::ffi::c_int;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

/// The path of this executable.
pub fn own_executable() -> io::Result<PathBuf> {
    std::env::current_exe()
}

/// POSIX has no such signal, so the command outlives a parent that is killed.
pub fn signal_on_parent_death(_command: &mut Command, _signal: Signal) {}

/// `sigwait` does not name the sender. In a foreground process, a signal that a terminal can send is attributed to it.
pub(crate) fn wait_for_signal(signals: &libc::sigset_t) -> (c_int, bool) {
    let mut signal = -1;
    // SAFETY: the call only writes `signal`.
    unsafe { libc::sigwait(signals, &raw mut signal) };
    (signal, matches!(signal, libc::SIGINT | libc::SIGQUIT | libc::SIGWINCH) && is_in_foreground())
}

fn is_in_foreground() -> bool {
    // SAFETY: the descriptor is open, and neither call touches memory.
    fs::File::open("/dev/tty").is_ok_and(|terminal| unsafe { libc::tcgetpgrp(terminal.as_raw_fd()) == libc::getpgrp() })
}

/// Orphans go to the init process. They are found by their process group instead.
pub fn adopt_orphans() -> io::Result<()> {
    Ok(())
}

/// Whether a process of the group is left.
pub fn has_descendants(group: Pid) -> bool {
    process::test_kill_process_group(group).is_ok()
}

pub(crate) fn inspect<T: Send>(_folder: &Path, read: impl Fn() -> T + Sync) -> T {
    read()
}

/// Misses a descendant that has left the process group.
pub fn signal_descendants(group: Pid, signal: Signal) {
    // The group may have ended.
    _ = process::kill_process_group(group, signal);
}

pub(crate) fn continue_on_close(_pid: Pid) -> io::Result<[std::os::fd::OwnedFd; 2]> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn processes() -> Vec<(Pid, Pid)> {
    let Ok(mut ps) = Command::new("ps").args(["-A", "-o", "pid=", "-o", "ppid="]).stdout(Stdio::piped()).spawn() else {
        return Vec::new();
    };
    let listing = ps.stdout.take().and_then(|output| io::read_to_string(output).ok()).unwrap_or_default();
    // Another thread may have reaped it.
    drop(ps.wait());
    let parse = |line: &str| {
        let mut pids = line.split_whitespace().map(|word| Pid::from_raw(word.parse().ok()?));
        Some((pids.next()??, pids.next()??))
    };
    listing.lines().filter_map(parse).collect()
}

pub(crate) fn is_suspended(pid: u32) -> bool {
    let state = Command::new("ps").args(["-o", "state=", "-p", &pid.to_string()]).output();
    state.is_ok_and(|state| state.stdout.starts_with(b"T"))
}

/// Calls `action` with a short path that leads to `directory`.
pub fn with_short_path<T>(directory: &Path, action: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    // `TMPDIR` may be long too.
    let temporary = tempfile::tempdir_in("/tmp")?;
    let link = temporary.path().join("link");
    std::os::unix::fs::symlink(directory.canonicalize()?, &link)?;
    action(&link)
}

/// POSIX reports no changes, so any path may have changed at any time.
pub(crate) struct Watcher;

impl Watcher {
    pub(crate) const IS_EXACT: bool = false;

    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self)
    }

    pub(crate) fn watch(&mut self, _path: &Path, _watch: Watch) -> io::Result<()> {
        Ok(())
    }

    pub(crate) fn is_quiet(&self) -> bool {
        false
    }

    pub(crate) fn changed(&mut self) -> io::Result<Option<BTreeSet<PathBuf>>> {
        Ok(None)
    }

    pub(crate) fn take_opened(&mut self) -> BTreeSet<PathBuf> {
        BTreeSet::new()
    }

    pub(crate) fn take_changes(&mut self) -> Vec<(PathBuf, Change)> {
        Vec::new()
    }

    pub(crate) fn read_uses(&mut self, _on_use: impl FnMut(PathBuf, Use)) {}

    pub(crate) fn queue(&self) -> io::Result<EventQueue> {
        Ok(EventQueue)
    }

    pub(crate) fn count_folders(&self) -> usize {
        0
    }

    pub(crate) fn read_events(
        &mut self,
        _on_write: impl FnMut(&Path, Writing),
        _on_move: impl FnMut(&Path, &Path),
    ) -> io::Result<Option<BTreeSet<PathBuf>>> {
        Ok(None)
    }
}

/// It never has an event.
pub(crate) struct EventQueue;

impl EventQueue {
    pub(crate) fn await_event(&self, timeout: std::time::Duration) -> bool {
        std::thread::sleep(timeout);
        false
    }
}

pub(crate) fn sync_file_system(_path: &Path) -> io::Result<()> {
    rustix::fs::sync();
    Ok(())
}
