//! The PDS's part of a simulated process.

use super::fiber::{Fiber, Wait, suspend};
use super::process::Process;
use highwater_base::{Clock, Lock as _, Millis};
use highwater_cluster::{Change, Lineage};
use highwater_host::{Boot, Host, OpenError, Options};
use highwater_node::Unavailable;
use highwater_node::pds::{BuildRequest, Link, LinkError, SimulatedNode};
use highwater_node::shard::{Answer, Input};
use highwater_node::threadless::ThreadlessNode;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Duration;

/// A session that has started and is confirmed. Its writer has not run yet.
pub(super) struct Session {
    pub host: Host,
    pub boot: Boot,
    pub lineage: Lineage,
    /// When it was requested. Of two confirmed sessions of a lineage (a history between restores), the later one has
    /// the later term.
    pub began_ms: u64,
}

pub(super) enum PdsEvent {
    Started(Box<Session>),
    Failed(OpenError),
}

/// A node as its PDS sees it. It holds the process only while PDS code runs.
pub(super) struct BorrowedNode {
    pub(super) id: u64,
    pub(super) process: Mutex<Option<Process>>,
    pub(super) wall_ms: AtomicU64,
    pub(super) monotonic_ms: AtomicU64,
    pub(super) is_stopping: AtomicBool,
}

impl BorrowedNode {
    pub(super) fn process(&self) -> MutexGuard<'_, Option<Process>> {
        self.process.locked()
    }
}

impl Clock for BorrowedNode {
    fn wall(&self) -> Millis {
        Millis(self.wall_ms.load(Ordering::Relaxed))
    }

    fn monotonic(&self) -> u64 {
        self.monotonic_ms.load(Ordering::Relaxed)
    }
}

impl SimulatedNode for BorrowedNode {
    fn id(&self) -> u64 {
        self.id
    }

    fn inspect(&self, visit: &mut dyn FnMut(&ThreadlessNode<u64>)) {
        if let Some(process) = &*self.process() {
            visit(&process.threadless);
        }
    }

    fn call(&self, request: BuildRequest) -> Result<Answer, Unavailable> {
        suspend(Wait::Call(request)).ok().flatten().ok_or(Unavailable::OutcomeUnknown { leadership_lost: false })
    }

    fn post(&self, input: Input<u64>) {
        drop(suspend(Wait::Post(Box::new(input))));
    }

    fn change_topology(&self, change: Change) -> Result<(), LinkError> {
        match suspend(Wait::Topology(change)).ok().flatten() {
            Some(Answer::Topology(outcome)) => outcome?.map(drop).map_err(LinkError::Rejected),
            _ => Err(Unavailable::OutcomeUnknown { leadership_lost: false }.into()),
        }
    }

    fn sleep(&self, duration: Duration) {
        drop(suspend(Wait::Sleep(duration.as_millis() as u64)));
    }
}

pub(super) struct Thread {
    pub(super) fiber: Fiber,
    /// Names its current wait. A response or a timer with another token is outdated.
    pub(super) token: u64,
    pub(super) waits_for_work: bool,
}

/// The PDS of one process.
pub(super) struct PdsServer {
    /// The supervisor is first, so that it is killed first and fails the requests that the others wait for.
    pub(super) threads: Vec<Thread>,
    pub(super) node: Arc<BorrowedNode>,
    pub(super) events: mpsc::Receiver<PdsEvent>,
    /// Whether its threads get no CPU time, while the node goes on.
    pub is_stalled: bool,
}

impl PdsServer {
    pub fn link(&self) -> Link {
        Link::simulated(Arc::clone(&self.node) as Arc<dyn SimulatedNode>)
    }

    pub fn begin_shutdown(&self) {
        self.node.is_stopping.store(true, Ordering::Relaxed);
    }

    pub fn has_stopped(&self) -> bool {
        self.threads.is_empty()
    }
}

/// The PDS of every process.
#[derive(Default)]
pub(super) struct PdsServers {
    /// `None` if the run has no PDS.
    pub options: Option<Options>,
    pub running: BTreeMap<u64, PdsServer>,
    /// Time that has passed only for the PDS and its clients, so that a short run reaches the retention of events.
    pub skipped_ms: u64,
    /// How far the PDS's system clock is behind.
    pub clock_lag_ms: u64,
}

impl PdsServers {
    /// The node on which a thread waits for this token.
    pub fn waiting_for(&self, token: u64) -> Option<u64> {
        let waits = |server: &PdsServer| server.threads.iter().any(|thread| thread.token == token);
        self.running.iter().find(|(_, server)| waits(server)).map(|(node, _)| *node)
    }

    pub fn take_event(&self) -> Option<(u64, PdsEvent)> {
        self.running.iter().find_map(|(node, server)| Some((*node, server.events.try_recv().ok()?)))
    }
}
