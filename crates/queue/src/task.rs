//! Background tasks on a queue: redrives, which make dead letters deliverable again, and moves to another spool (a set
//! of queues that share a replicated log).

use crate::format::{since_2, since_4};
use serde::{Deserialize, Serialize};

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
    /// Messages redriven or copied so far.
    pub moved: u64,
    pub(crate) cursor: u64,
    pub(crate) stepped_at: u64,
    /// The fields that format version 2 added.
    #[serde(with = "since_2")]
    pub details: TaskDetails,
}

/// What format versions 2 and 4 add to a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskDetails {
    /// When the task started, in milliseconds of the spool's clock (log time).
    pub started_at: u64,
    /// The number of messages to redrive or move, as counted when the task started.
    pub total: u64,
    /// Dead letters that a redrive left where they were.
    pub skipped: u64,
    /// Why messages were skipped, why none was moved, or why it was cancelled.
    pub reason: Option<String>,
    /// Who started it.
    pub caller: Caller,
    /// For a move: every queue that moves.
    pub queues: Vec<String>,
    /// For a move: whether the target may hold copies that are still to be activated or discarded.
    pub staged: bool,
    /// For a move that is switching: the copy attempt that completed.
    pub(crate) attempt: Option<Attempt>,
    /// For an SQS message move task, which also covers messages that were sent to the queue: the first ID that was not
    /// sent yet at its start.
    #[serde(with = "since_4")]
    pub(crate) sent_before: Option<u64>,
}

/// Identifies one attempt to copy a move's queues to the target spool. It is unrelated to delivery attempts.
///
/// Values are ordered by source spool, task, spool epoch and a counter, so a task's later attempt compares greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Attempt {
    pub(crate) spool: u32,
    pub(crate) task: u64,
    pub(crate) epoch: u64,
    pub(crate) number: u64,
}

/// The API key that started a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// Its ID. The task is cancelled if the key is revoked.
    pub key: Option<String>,
    /// The key's name prefixes. The task changes only queues whose names match one. An empty list allows every queue.
    pub prefixes: Vec<String>,
}

/// What a task does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskKind {
    /// Makes the queue's dead messages, and those dead-lettered into it, deliverable again, and resets their count of
    /// delivery attempts.
    Redrive {
        /// In this queue, rather than the one in which each failed.
        to: Option<String>,
        /// How many at most.
        max: Option<u64>,
        /// How many a second at most.
        rate: Option<u64>,
        /// Only these messages, unless empty.
        #[serde(with = "since_2")]
        ids: Vec<u64>,
    },
    /// The move of version 1: rejects sends until the queue is empty, and then moves it to the spool with this number.
    Move(u32),
    /// Since version 2: copies the queue to another spool while it is in use, and then switches to the copy.
    LiveMove {
        /// The spool's number.
        to: u32,
        /// Whether the queues that are linked to it by dead-letter settings move too.
        linked: bool,
    },
}

/// How far a task is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskState {
    /// It runs.
    Running,
    /// The queue of a move is changing spools. It cannot be cancelled any more.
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

    /// Whether it is active or still has copies to clean up at its target, so that the spool must keep it.
    #[must_use]
    pub fn has_work_left(&self) -> bool {
        self.is_active() || self.details.staged
    }

    /// The target spool of a move.
    #[must_use]
    pub fn target_spool(&self) -> Option<u32> {
        match self.kind {
            TaskKind::Move(to) | TaskKind::LiveMove { to, .. } => Some(to),
            TaskKind::Redrive { .. } => None,
        }
    }
}
