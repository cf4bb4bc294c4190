//! `--files-pause`: stops the program's processes for a read.
//!
//! The program is never left stopped. A pause has a thread of its own, which ends it on time although the read hangs,
//! and the kernel continues each process if this one is killed.

use crate::platform;
use highwater_base::Lock as _;
use rustix::process::{Pid, Signal, getpid, kill_process};
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A thread stops only after its system call. If it is still writing then, the second read shows that.
const STOP_WAIT: Duration = Duration::from_millis(200);
const STOP_POLL: Duration = Duration::from_micros(100);

/// Reads that overlap share one pause.
#[derive(Default)]
pub(super) struct Pauses(Mutex<(Weak<Pause>, Option<JoinHandle<()>>)>);

/// The program continues when this is dropped.
pub(super) struct Pause {
    _until_dropped: Sender<()>,
}

/// A stopped process, which continues when this is dropped.
struct Stopped {
    pid: Pid,
    _on_close: [OwnedFd; 2],
}

impl Pauses {
    /// Returns once the program has stopped. `None` if no thread can be started.
    pub fn begin(&self) -> Option<Arc<Pause>> {
        let (current, thread) = &mut *self.0.locked();
        if let Some(pause) = current.upgrade() {
            return Some(pause);
        }
        drop(thread.take().map(JoinHandle::join));
        let ((ready, is_ready), (until_dropped, dropped)) = (channel(), channel());
        *thread = Some(Builder::new().name("pause".into()).spawn(move || hold(&ready, &dropped)).ok()?);
        is_ready.recv().ok()?;
        let pause = Arc::new(Pause { _until_dropped: until_dropped });
        *current = Arc::downgrade(&pause);
        Some(pause)
    }
}

fn hold(ready: &Sender<()>, dropped: &Receiver<()>) {
    let stopped = stop_descendants();
    _ = ready.send(());
    _ = dropped.recv_timeout(PAUSE_MAX);
    // A parent stops first and continues last, because a shell or `su` would react to a stopped child.
    stopped.into_iter().rev().for_each(drop);
}

fn stop_descendants() -> Vec<Stopped> {
    let began = Instant::now();
    let (mut family, mut stopped) = (vec![getpid()], Vec::new());
    // A process that cannot be stopped may keep starting others.
    while began.elapsed() < 5 * STOP_WAIT {
        let mut children = platform::processes();
        children.retain(|(pid, parent)| family.contains(parent) && !family.contains(pid));
        if children.is_empty() {
            break;
        }
        family.extend(children.iter().map(|(pid, _)| *pid));
        // One that someone else has stopped stays so.
        let generation =
            Vec::from_iter(children.iter().filter(|(pid, _)| is_running(*pid)).filter_map(|it| stop(it.0)));
        let signalled = Instant::now();
        while generation.iter().any(|it| is_running(it.pid)) && signalled.elapsed() < STOP_WAIT {
            std::thread::sleep(STOP_POLL);
        }
        stopped.extend(generation);
    }
    stopped
}

fn stop(pid: Pid) -> Option<Stopped> {
    let stopped = Stopped { pid, _on_close: platform::continue_on_close(pid).ok()? };
    kill_process(pid, Signal::STOP).ok()?;
    Some(stopped)
}

/// Whether any thread is neither stopped nor dead.
fn is_running(pid: Pid) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())).into_iter().flatten().flatten();
    threads.filter_map(|thread| std::fs::read(thread.path().join("stat")).ok()).any(|stat| {
        let state = stat.rsplit(|byte| *byte == b')').next().and_then(|rest| rest.get(1));
        !matches!(state, Some(b'T' | b't' | b'Z' | b'X'))
    })
}

impl Drop for Stopped {
    fn drop(&mut self) {
        // It may have been killed since.
        _ = kill_process(self.pid, Signal::CONT);
    }
}
