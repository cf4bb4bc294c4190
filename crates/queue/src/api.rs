//! What can be asked of a queue, and the responses.

use crate::error::{Error, check_range, check_text, invalid};
use crate::limits::{
    BATCH_MAX, LABEL_CHARS_MAX, LEASE_SECONDS_MAX, REASON_CHARS_MAX, RETENTION_SECONDS_MAX, WAIT_SECONDS_MAX,
};
use crate::message::{Batch, Content, Hash};
use crate::settings::{Setting, Settings};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A request about one queue. Each variant names its [`Response`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// `Sent`.
    Send(Batch),
    /// `Messages`, leased.
    Receive(Receive),
    /// Settles leases, each given by its token. `Settled`.
    Settle(Vec<(String, Settle)>),
    /// A logged change other than a send or a settle.
    Manage(Manage),
    /// `Queue`.
    Describe,
    /// `Queues`: all of the spool, whichever is named.
    List,
    /// `Messages`, without leases, in the order of their IDs.
    Browse {
        /// Only those in this state.
        state: Option<State>,
        /// The first ID to consider.
        from: u64,
        /// How many at most.
        limit: usize,
    },
    /// `Messages`: the one with this ID.
    Peek(u64),
    /// `Task`, whichever queue is named.
    Task(u64),
    /// `Keys`: a page of dedup keys from this cursor on, for a move.
    ExportKeys(u64),
}

/// A logged change. The order of the variants is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Manage {
    /// Creates the queue, or finds it with these settings. `Queue`.
    Put {
        /// Its settings.
        settings: Settings,
        /// The cluster does not list the queue in this spool, so one that an interrupted creation left may be replaced.
        unlisted: bool,
    },
    /// `Queue`.
    Patch(Vec<Setting>),
    /// `Done`.
    Delete,
    /// `Done`.
    DeleteMessage(u64),
    /// `Purged`.
    Purge {
        /// Whether the dedup keys go too.
        clear_dedup: bool,
    },
    /// `Task`.
    Start(TaskKind),
    /// Cancels a task, whichever queue is named. `Task`.
    Cancel(u64),
    /// Takes the dedup keys of a queue that moves here. `Done`.
    ImportKeys(Vec<DedupKey>),
    /// Deletes the queue of this move, which the cluster now lists in the other spool. `Task`.
    FinishMove(u64),
    /// Ends this move, because the other spool is gone. `Task`.
    AbortMove(u64),
}

/// A receive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receive {
    /// How many messages at most.
    pub max: usize,
    /// How long to wait for the first.
    pub wait_seconds: u64,
    /// The lease, in place of the queue's.
    pub lease_seconds: Option<u64>,
    /// Repeating it returns the same leases while they are held.
    pub receive_id: Option<String>,
    /// Only messages of these groups, unless empty.
    pub groups: Vec<String>,
}

/// What is done with a lease. The order of the variants is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Settle {
    /// Deletes the message.
    Ack,
    /// Counts a failed attempt, and delivers the message again.
    Nack {
        /// The delay, in place of the queue's retry delay.
        delay_seconds: Option<u64>,
        /// Shown with the message.
        reason: Option<String>,
    },
    /// Makes the message dead, for this reason.
    DeadLetter(Option<String>),
    /// Returns the message without counting an attempt. Not logged.
    Release,
    /// Lets the lease end this many seconds from now. Not logged.
    Extend(u64),
}

/// The state of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// It can be received, or waits for an earlier one of its group.
    Ready,
    /// It is not due yet.
    Delayed,
    /// A receiver has it.
    Leased,
    /// It failed, and its queue has no dead-letter queue.
    Dead,
}

/// A response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// Nothing to tell.
    Done,
    /// Each message's ID, and whether it is a duplicate. IDs are unique in a spool and rise within a queue.
    Sent(Vec<(u64, bool)>),
    /// Messages, and where a browse continues.
    Messages(Vec<Delivery>, Option<u64>),
    /// For each lease, `false` if it had ended.
    Settled(Vec<bool>),
    /// The queue, and whether it was created.
    Queue(Box<Description>, bool),
    /// Queues, by name.
    Queues(Vec<Description>),
    /// How many messages were removed, and the highest ID that they can have had.
    Purged(u64, u64),
    /// A task.
    Task(Task),
    /// Dedup keys, and the next cursor.
    Keys(Vec<DedupKey>, Option<u64>),
}

/// A message in a response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// Its ID.
    pub id: u64,
    /// Its state.
    pub state: State,
    /// Deliveries so far, at least, with a current one.
    pub attempts: u64,
    /// Why it last failed.
    pub reason: Option<String>,
    /// For a receive: the lease's token, and its remaining milliseconds.
    pub lease: Option<(String, u64)>,
    /// The store object and the bytes of it that hold the content.
    pub stored: (u64, Range<u64>),
    /// The content, once the node has read it.
    pub content: Content,
}

/// A queue's settings and statistics.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// Its name.
    pub name: String,
    /// Its settings.
    pub settings: Settings,
    /// Ready messages.
    pub ready: u64,
    /// Delayed messages.
    pub delayed: u64,
    /// Leased messages.
    pub leased: u64,
    /// Dead messages.
    pub dead: u64,
    /// Stored bytes of all of them.
    pub bytes: u64,
    /// How long the oldest deliverable message has been due.
    pub oldest_ready_seconds: u64,
    /// Messages ever sent.
    pub sent: u64,
    /// Messages ever acknowledged.
    pub acked: u64,
    /// Writes of the whole spool that wait for a sync or for confirmations.
    pub waiting_writes: u64,
}

/// A dedup key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DedupKey {
    pub(crate) key: Hash,
    pub(crate) body: Hash,
    pub(crate) id: u64,
    /// Log time of the send; between spools, its age.
    pub(crate) at: u64,
}

/// Background work on a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// Unique in its spool.
    pub id: u64,
    /// Its queue.
    pub queue: String,
    /// What it does.
    pub kind: TaskKind,
    /// How far it is.
    pub state: TaskState,
    /// Messages redriven so far.
    pub moved: u64,
    pub(crate) cursor: u64,
    pub(crate) stepped_at: u64,
}

/// What a task does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskKind {
    /// Makes the queue's dead messages, and those dead-lettered into it, deliverable again with no attempts.
    Redrive {
        /// In this queue, rather than the one in which each failed.
        to: Option<String>,
        /// How many at most.
        max: Option<u64>,
        /// How many a second at most.
        rate: Option<u64>,
    },
    /// Rejects sends until the queue is empty, and then moves it to the spool with this number.
    Move(u32),
}

/// How far a task is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskState {
    /// It runs.
    Running,
    /// The queue of a move is empty and is changing spools. It cannot be cancelled any more.
    Switching,
    /// It has finished.
    Done,
    /// It was cancelled, or its queue or target is gone.
    Cancelled,
}

impl Task {
    pub(crate) fn is_active(&self) -> bool {
        matches!(self.state, TaskState::Running | TaskState::Switching)
    }
}

impl Settle {
    pub(crate) fn is_logged(&self) -> bool {
        !matches!(self, Self::Release | Self::Extend(_))
    }

    fn check(&self) -> Result<(), Error> {
        match self {
            Self::Nack { delay_seconds, reason } => {
                check_range("delaySeconds", *delay_seconds, 0..=RETENTION_SECONDS_MAX)?;
                check_text("reason", reason.as_ref(), 0..=REASON_CHARS_MAX)
            }
            Self::DeadLetter(reason) => check_text("reason", reason.as_ref(), 0..=REASON_CHARS_MAX),
            Self::Extend(seconds) => check_range("leaseSeconds", *seconds, 1..=LEASE_SECONDS_MAX),
            Self::Ack | Self::Release => Ok(()),
        }
    }
}

impl Request {
    /// Whether it may write to the log.
    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Self::Settle(operations) => operations.iter().any(|(_, operation)| operation.is_logged()),
            other => matches!(other, Self::Send(_) | Self::Manage(_)),
        }
    }

    /// Checks the ranges.
    /// # Errors
    /// `Invalid`.
    pub fn check(&self) -> Result<(), Error> {
        let count = |field, count: usize, min| {
            let fits = (min..=BATCH_MAX).contains(&count);
            fits.then_some(()).ok_or_else(|| invalid(field, format!("must have {min} to {BATCH_MAX} entries")))
        };
        match self {
            Self::Receive(receive) => {
                check_range("max", receive.max as u64, 1..=BATCH_MAX as u64)?;
                check_range("waitSeconds", receive.wait_seconds, 0..=WAIT_SECONDS_MAX)?;
                check_range("leaseSeconds", receive.lease_seconds, 1..=LEASE_SECONDS_MAX)?;
                check_text("receiveId", receive.receive_id.as_ref(), 1..=LABEL_CHARS_MAX)?;
                count("groups", receive.groups.len(), 0)?;
                receive.groups.iter().try_for_each(|group| check_text("groups", Some(group), 1..=LABEL_CHARS_MAX))
            }
            Self::Settle(operations) => {
                count("operations", operations.len(), 1).and(operations.iter().try_for_each(|(_, one)| one.check()))
            }
            Self::Browse { limit, .. } => check_range("limit", *limit as u64, 1..=BATCH_MAX as u64),
            Self::Manage(Manage::Put { settings, .. }) => settings.check(),
            Self::Manage(Manage::Start(TaskKind::Redrive { max, rate, .. })) => {
                check_range("max", *max, 1..=1 << 53).and(check_range("ratePerSecond", *rate, 1..=1_000_000))
            }
            _ => Ok(()),
        }
    }
}
