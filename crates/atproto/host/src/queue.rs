//! The writer thread's input queue: transactions and control messages.

use crate::error::Unsettled;
use crate::slot::{Slot, lock};
use highwater_pds::Draft;
use highwater_repo::Tree;
use highwater_store::{CheckpointDone, CheckpointError};
use highwater_wal::log::SpareDone;
use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

/// The queue's size limit: sixteen batches, or one second of writes at 64 MB/s.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// The batch size limit, which takes a few milliseconds to write and sync. The last transaction may exceed it.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// Receives a transaction's outcome.
pub(crate) type Done = Box<dyn FnOnce(Result<(), Unsettled>) + Send>;

/// Receives a checkpoint's outcome.
pub(crate) type Told = Box<dyn FnOnce(Result<(), String>) + Send>;

/// A transaction waiting to be committed.
pub(crate) struct Turn {
    /// The account, and the generation that the transaction was built in.
    pub slot: Option<(Arc<Slot>, u64)>,
    /// Shared by transactions that depend on each other, and set when one of them is rejected.
    pub chain: Option<Arc<AtomicBool>>,
    /// An empty draft is a barrier: it only waits for earlier transactions.
    pub draft: Draft,
    /// Committed instead of `draft` if there is no space for its events.
    pub fallback: Option<Draft>,
    /// Whether this restricts an account, as a lock does, and may therefore use the WAL reserve.
    pub urgent: bool,
    /// The account's new tree, if it changed, pruned to the layers that stay in memory.
    pub tree: Option<Tree>,
    pub done: Done,
}

impl Turn {
    /// The approximate size of its WAL record.
    pub fn bytes(&self) -> usize {
        self.draft.bytes()
    }
}

/// A control message for the writer.
pub(crate) enum Mail {
    Spare(SpareDone),
    Checkpointed(Result<CheckpointDone, CheckpointError>),
    /// Take a checkpoint now and report the outcome.
    Checkpoint(Told),
}

#[derive(Default)]
struct Inner {
    turns: VecDeque<Turn>,
    bytes: usize,
    mail: Vec<Mail>,
    stopping: bool,
    ended: Option<String>,
}

/// The writer's input queue.
#[derive(Default)]
pub(crate) struct Queue {
    inner: Mutex<Inner>,
    work: Condvar,
}

/// The work that the writer takes in one iteration.
pub(crate) struct Batch {
    pub turns: Vec<Turn>,
    pub mail: Vec<Mail>,
    /// The queue is stopped and now empty.
    pub last: bool,
}

impl Queue {
    /// Queues a transaction. On error its callback is not called.
    pub fn push(&self, turn: Turn) -> Result<(), Unsettled> {
        self.offer(turn).map_err(|refused| refused.1)
    }

    /// Like [`Self::push`], but returns the transaction on error.
    pub fn offer(&self, turn: Turn) -> Result<(), Box<(Turn, Unsettled)>> {
        let mut inner = lock(&self.inner);
        let why = match &inner.ended {
            Some(why) => Some(Unsettled::Stopped(why.clone())),
            None if inner.stopping => Some(Unsettled::Stopped("the server is shutting down".into())),
            // Restrictions are small and must not be rejected because of other accounts' large writes.
            None if inner.bytes > QUEUED_BYTES_MAX && !turn.urgent => Some(Unsettled::Busy),
            None => None,
        };
        if let Some(why) = why {
            return Err(Box::new((turn, why)));
        }
        inner.bytes += turn.bytes();
        inner.turns.push_back(turn);
        drop(inner);
        self.work.notify_one();
        Ok(())
    }

    /// Sends a message to the writer. It is dropped if the writer has stopped.
    pub fn tell(&self, mail: Mail) {
        let mut inner = lock(&self.inner);
        if inner.ended.is_none() {
            inner.mail.push(mail);
            drop(inner);
            self.work.notify_one();
        }
    }

    /// Takes the next batch without waiting.
    pub fn take(&self) -> Batch {
        let mut inner = lock(&self.inner);
        let (mut turns, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES_MAX
            && let Some(turn) = inner.turns.pop_front()
        {
            bytes += turn.bytes();
            turns.push(turn);
        }
        inner.bytes -= bytes;
        let mail = std::mem::take(&mut inner.mail);
        let last = inner.stopping && inner.turns.is_empty();
        Batch { turns, mail, last }
    }

    /// Waits for work, for at most `longest`.
    pub fn wait(&self, longest: Duration) {
        let inner = lock(&self.inner);
        let idle = |inner: &mut Inner| inner.turns.is_empty() && inner.mail.is_empty() && !inner.stopping;
        drop(self.work.wait_timeout_while(inner, longest, idle).unwrap_or_else(PoisonError::into_inner));
    }

    /// Stops accepting transactions. Those already queued are still committed.
    pub fn stop(&self) {
        lock(&self.inner).stopping = true;
        self.work.notify_all();
    }

    /// The reason why the writer stopped, if it has.
    pub fn ended(&self) -> Option<String> {
        lock(&self.inner).ended.clone()
    }

    /// Closes the queue and fails everything in it with `why`.
    pub fn end(&self, why: &str) {
        let mut inner = lock(&self.inner);
        let why = inner.ended.get_or_insert_with(|| why.to_owned()).clone();
        let turns = std::mem::take(&mut inner.turns);
        let mail = std::mem::take(&mut inner.mail);
        drop(inner);
        for turn in turns {
            (turn.done)(Err(Unsettled::Stopped(why.clone())));
        }
        for mail in mail {
            if let Mail::Checkpoint(done) = mail {
                done(Err(why.clone()));
            }
        }
    }
}
