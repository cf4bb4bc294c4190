//! Lets the cluster simulation run blocking production code (the PDS) in virtual time.
//!
//! A fiber has a thread of its own, but runs only while the simulator waits for it, so the order of events is deterministic.

use highwater_base::planted;
use highwater_cluster::Change;
use highwater_node::pds::BuildRequest;
use highwater_node::shard::{Answer, Input};
use std::cell::OnceCell;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

/// What a fiber waits for.
pub(super) enum Wait {
    /// The response of its node.
    Call(BuildRequest),
    /// Its node to take an input.
    Post(Box<Input<u64>>),
    /// The response of the control group.
    Topology(Change),
    /// This many milliseconds.
    Sleep(u64),
    /// A client's request, for at most this many milliseconds.
    Work(u64),
}

/// The fiber's process has ended. It must return without waiting again.
pub(super) struct Killed;

thread_local! {
    static SCHEDULER: OnceCell<(Sender<Wait>, Receiver<Option<Answer>>)> = const { OnceCell::new() };
}

/// Suspends the calling fiber, and returns the response if one arrived. Outside a fiber, it fails at once.
pub(super) fn suspend(wait: Wait) -> Result<Option<Answer>, Killed> {
    SCHEDULER.with(|scheduler| {
        let (waits, responses) = scheduler.get().ok_or(Killed)?;
        waits.send(wait).map_err(|_| Killed)?;
        responses.recv().map_err(|_| Killed)
    })
}

/// A suspended fiber. Dropping it kills it and waits for its end.
pub(super) struct Fiber {
    responses: Option<Sender<Option<Answer>>>,
    waits: Receiver<Wait>,
    thread: Option<JoinHandle<()>>,
}

impl Fiber {
    /// `body` starts at the first [`Self::resume`].
    pub fn new(body: impl FnOnce() + Send + 'static) -> Self {
        let (response_sender, responses) = channel();
        let (wait_sender, waits) = channel();
        let thread = std::thread::spawn(planted::inherit(move || {
            if responses.recv().is_ok() {
                SCHEDULER.with(|scheduler| _ = scheduler.set((wait_sender, responses)));
                body();
            }
        }));
        Self { responses: Some(response_sender), waits, thread: Some(thread) }
    }

    /// Runs the fiber until it waits again. `None` if it has returned.
    pub fn resume(&mut self, response: Option<Answer>) -> Option<Wait> {
        self.responses.as_ref()?.send(response).ok()?;
        self.waits.recv().ok()
    }
}

impl Drop for Fiber {
    fn drop(&mut self) {
        self.responses = None;
        if let Some(Err(panic)) = self.thread.take().map(JoinHandle::join)
            && !std::thread::panicking()
        {
            std::panic::resume_unwind(panic);
        }
    }
}
