//! Finds and signals the processes that a command has started.
//!
//! It follows parent IDs. In a process group of its own, the command would lose the terminal that it shares with
//! `db exec` and the rest of a pipeline.

use crate::platform;
use rustix::process::{self, Pid, Signal};

pub(super) struct Descendants {
    /// Children from before the command, such as the background jobs of a script that ends with `exec`.
    inherited: Vec<Pid>,
    /// The last listing. Only Linux makes this process the parent of orphans.
    known: Vec<Pid>,
    /// Many servers take a second `SIGTERM` as an order to skip their graceful stop.
    terminated: Vec<Pid>,
}

impl Descendants {
    /// Call it before the command starts.
    pub fn new() -> Self {
        let mut this = Self { inherited: Vec::new(), known: Vec::new(), terminated: Vec::new() };
        this.refresh();
        this.inherited = std::mem::take(&mut this.known);
        this
    }

    /// Lists the processes again, and returns whether any is left that this user may signal.
    pub fn refresh(&mut self) -> bool {
        let mut others = platform::processes();
        others.retain(|(pid, _)| !self.inherited.contains(pid));
        let earlier = std::mem::take(&mut self.known);
        let is_orphan = |pid: &Pid, parent: &Pid| parent.is_init() && earlier.contains(pid);
        let mut parents = vec![process::getpid()];
        while let Some(next) = parents.pop() {
            for (pid, _) in others.extract_if(.., |(pid, parent)| *parent == next || is_orphan(pid, parent)) {
                parents.push(pid);
                self.known.push(pid);
            }
        }
        self.known.retain(|pid| process::test_kill_process(*pid).is_ok());
        !self.known.is_empty()
    }

    /// Signals the processes of the last listing. `command` is added, in case processes cannot be listed.
    pub fn signal(&mut self, command: Option<Pid>, signal: Signal) {
        let unlisted = command.filter(|pid| !self.known.contains(pid));
        for pid in self.known.iter().chain(&unlisted) {
            if signal == Signal::TERM {
                if self.terminated.contains(pid) {
                    continue;
                }
                self.terminated.push(*pid);
            }
            // It may have ended since.
            _ = process::kill_process(*pid, signal);
        }
    }

    pub fn were_terminated(&self) -> bool {
        !self.terminated.is_empty()
    }
}
