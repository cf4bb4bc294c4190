//! `--files-pause`: stops the program's processes for a read.
//!
//! The program is never left stopped. A pause has a thread of its own, which ends it on time although the read hangs,
//! and the kernel continues each process if this one is killed.

use crate::platform;
use highwater_base::Lock as _;
use rustix::process::{Pid, Signal, getpid, kill_process};
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A thread stops only after its system call. If it is still writing then, the second read shows that.
const STOP_WAIT: Duration = Duration::from_millis(200);
const STOP_POLL: Duration = Duration::from_micros(100);
/// How long after a pause a parent may take to react to the stop of its child.
const REACTION_POLL: Duration = Duration::from_millis(20);
const REACTION_POLLS: u32 = 100;

/// Reads that overlap share one pause.
#[derive(Default)]
pub(super) struct Pauses(Mutex<(Weak<Pause>, Option<Holder>)>);

/// The thread of the last pause.
struct Holder {
    /// Returns the parents that may still react to that pause.
    thread: JoinHandle<Vec<Stopped>>,
    until_next: Sender<()>,
}

/// The program continues when this is dropped.
pub(super) struct Pause {
    _until_dropped: Sender<()>,
}

/// A stopped process, which continues when this is dropped.
struct Stopped {
    pid: Pid,
    is_parent: bool,
    _on_close: [OwnedFd; 2],
}

impl Pauses {
    /// Returns once the program has stopped. `None` if no thread can be started.
    pub fn begin(&self) -> Option<Arc<Pause>> {
        let (current, holder) = &mut *self.0.locked();
        if let Some(pause) = current.upgrade() {
            return Some(pause);
        }
        let earlier = holder.take().and_then(|Holder { thread, until_next }| {
            drop(until_next);
            thread.join().ok()
        });
        let ((ready, is_ready), (until_dropped, dropped), (until_next, next)) = (channel(), channel(), channel());
        let run = move || keep_running(hold(earlier.unwrap_or_default(), &ready, &dropped), &next);
        *holder = Some(Holder { thread: Builder::new().name("pause".into()).spawn(run).ok()?, until_next });
        is_ready.recv().ok()?;
        let pause = Arc::new(Pause { _until_dropped: until_dropped });
        *current = Arc::downgrade(&pause);
        Some(pause)
    }
}

/// Returns the parents among the processes that it has stopped.
fn hold(earlier: Vec<Stopped>, ready: &Sender<()>, dropped: &Receiver<()>) -> Vec<Stopped> {
    let stopped = stop_descendants(&Vec::from_iter(earlier.into_iter().map(|parent| parent.pid)));
    _ = ready.send(());
    _ = dropped.recv_timeout(PAUSE_MAX);
    // A parent stops first and continues last, because a shell or `su` would react to a stopped child.
    stopped.into_iter().rev().filter(|process| process.is_parent).inspect(Stopped::resume).collect()
}

/// `script` learns of its child's stop even afterwards, and then stops itself.
fn keep_running(parents: Vec<Stopped>, next: &Receiver<()>) -> Vec<Stopped> {
    for _ in 0..REACTION_POLLS {
        if parents.is_empty() || next.recv_timeout(REACTION_POLL) != Err(RecvTimeoutError::Timeout) {
            return parents;
        }
        parents.iter().filter(|parent| !is_running(parent.pid)).for_each(Stopped::resume);
    }
    Vec::new()
}

/// The `reacting` processes may have stopped themselves because of the last pause.
fn stop_descendants(reacting: &[Pid]) -> Vec<Stopped> {
    let began = Instant::now();
    let (mut family, mut stopped) = (vec![getpid()], Vec::<Stopped>::new());
    // A process that cannot be stopped may keep starting others.
    while began.elapsed() < 5 * STOP_WAIT {
        let mut children = platform::processes();
        children.retain(|(pid, parent)| family.contains(parent) && !family.contains(pid));
        if children.is_empty() {
            break;
        }
        family.extend(children.iter().map(|(pid, _)| *pid));
        for process in &mut stopped {
            process.is_parent |= children.iter().any(|(_, parent)| *parent == process.pid);
        }
        // One that someone else has stopped stays so.
        children.retain(|(pid, _)| is_running(*pid) || reacting.contains(pid));
        let generation = Vec::from_iter(children.iter().filter_map(|it| stop(it.0)));
        let signalled = Instant::now();
        while generation.iter().any(|it| is_running(it.pid)) && signalled.elapsed() < STOP_WAIT {
            std::thread::sleep(STOP_POLL);
        }
        stopped.extend(generation);
    }
    stopped
}

fn stop(pid: Pid) -> Option<Stopped> {
    let stopped = Stopped { pid, is_parent: false, _on_close: platform::continue_on_close(pid).ok()? };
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

impl Stopped {
    fn resume(&self) {
        // It may have been killed since.
        _ = kill_process(self.pid, Signal::CONT);
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        self.resume();
    }
}
