//! The writer thread's input queue: transactions and control messages.

use crate::error::CommitError;
use crate::slot::{Slot, lock};
use highwater_pds::Draft;
use highwater_repo::Tree;
use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

/// The queue's size limit: sixteen batches, or one second of writes at 64 MB/s.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// The batch size limit, which takes a few milliseconds to write and sync. The last transaction may exceed it.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// Receives a transaction's outcome.
pub(crate) type CommitCallback = Box<dyn FnOnce(Result<(), CommitError>) + Send>;

/// Receives a checkpoint's outcome.
pub(crate) type CheckpointCallback = Box<dyn FnOnce(Result<(), String>) + Send>;

/// A transaction waiting to be committed.
pub(crate) struct QueuedTransaction {
    /// The account, and its `Slot::generation` when the transaction was built.
    pub slot: Option<(Arc<Slot>, u64)>,
    /// Shared by transactions that depend on each other, and set when one of them is rejected.
    pub chain: Option<Arc<AtomicBool>>,
    /// An empty draft is a barrier: it only waits for earlier transactions.
    pub draft: Draft,
    /// Committed instead of `draft` if there is no space for its events.
    pub fallback: Option<Draft>,
    /// Whether this restricts an account, as locking it does, and may therefore use the space reserved in the WAL.
    pub urgent: bool,
    /// The account's new tree, if it changed, pruned to the layers that stay in memory.
    pub tree: Option<Tree>,
    pub done: CommitCallback,
}

impl QueuedTransaction {
    /// The approximate size of its WAL record.
    pub fn bytes(&self) -> usize {
        self.draft.bytes()
    }
}

/// A control message for the writer.
pub(crate) enum Message {
    /// Take a checkpoint now and report the outcome.
    Checkpoint(CheckpointCallback),
}

#[derive(Default)]
struct Inner {
    transactions: VecDeque<QueuedTransaction>,
    bytes: usize,
    messages: Vec<Message>,
    stopping: bool,
    ended: Option<CommitError>,
}

/// The writer's input queue.
#[derive(Default)]
pub(crate) struct Queue {
    inner: Mutex<Inner>,
    work: Condvar,
}

/// The work that the writer takes in one iteration.
pub(crate) struct Batch {
    pub transactions: Vec<QueuedTransaction>,
    pub messages: Vec<Message>,
    /// The queue is stopped and now empty.
    pub last: bool,
}

impl Queue {
    /// Queues a transaction. On error its callback is not called.
    pub fn push(&self, transaction: QueuedTransaction) -> Result<(), CommitError> {
        self.offer(transaction).map_err(|refused| refused.1)
    }

    /// Like [`Self::push`], but returns the transaction on error.
    pub fn offer(&self, transaction: QueuedTransaction) -> Result<(), Box<(QueuedTransaction, CommitError)>> {
        let mut inner = lock(&self.inner);
        let why = match &inner.ended {
            Some(why) => Some(why.clone()),
            None if inner.stopping => Some(CommitError::Stopped("the server is shutting down".into())),
            // Restrictions are small and must not be rejected because of other accounts' large writes.
            None if inner.bytes > QUEUED_BYTES_MAX && !transaction.urgent => Some(CommitError::Busy),
            None => None,
        };
        if let Some(why) = why {
            return Err(Box::new((transaction, why)));
        }
        inner.bytes += transaction.bytes();
        inner.transactions.push_back(transaction);
        drop(inner);
        self.work.notify_one();
        Ok(())
    }

    /// Sends a message to the writer. It is dropped if the writer has stopped.
    pub fn send(&self, messages: Message) {
        let mut inner = lock(&self.inner);
        if inner.ended.is_none() {
            inner.messages.push(messages);
            drop(inner);
            self.work.notify_one();
        }
    }

    /// Takes the next batch without waiting.
    pub fn take(&self) -> Batch {
        let mut inner = lock(&self.inner);
        let (mut transactions, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES_MAX
            && let Some(transaction) = inner.transactions.pop_front()
        {
            bytes += transaction.bytes();
            transactions.push(transaction);
        }
        inner.bytes -= bytes;
        let messages = std::mem::take(&mut inner.messages);
        let last = inner.stopping && inner.transactions.is_empty();
        Batch { transactions, messages, last }
    }

    /// Waits for work, for at most `longest`.
    pub fn wait(&self, longest: Duration) {
        let inner = lock(&self.inner);
        let idle = |inner: &mut Inner| {
            inner.transactions.is_empty() && inner.messages.is_empty() && !inner.stopping && inner.ended.is_none()
        };
        drop(self.work.wait_timeout_while(inner, longest, idle).unwrap_or_else(PoisonError::into_inner));
    }

    /// Stops accepting transactions. Those already queued are still committed.
    pub fn stop(&self) {
        lock(&self.inner).stopping = true;
        self.work.notify_all();
    }

    /// The reason why the writer stopped, if it has.
    pub fn ended(&self) -> Option<String> {
        self.end_error().map(|error| if let CommitError::Stopped(why) = error { why } else { error.to_string() })
    }

    /// Whether the writer has stopped or is about to.
    pub fn is_closing(&self) -> bool {
        let inner = lock(&self.inner);
        inner.stopping || inner.ended.is_some()
    }

    /// The error of every transaction since the writer stopped.
    pub fn end_error(&self) -> Option<CommitError> {
        lock(&self.inner).ended.clone()
    }

    /// Closes the queue and fails everything in it with `why`.
    pub fn end(&self, why: &str) {
        self.end_with(CommitError::Stopped(why.to_owned()));
    }

    pub fn end_with(&self, why: CommitError) {
        let mut inner = lock(&self.inner);
        let why = inner.ended.get_or_insert(why).clone();
        let transactions = std::mem::take(&mut inner.transactions);
        let messages = std::mem::take(&mut inner.messages);
        drop(inner);
        self.work.notify_all();
        for transaction in transactions {
            (transaction.done)(Err(why.clone()));
        }
        for Message::Checkpoint(done) in messages {
            done(Err(why.to_string()));
        }
    }
}
