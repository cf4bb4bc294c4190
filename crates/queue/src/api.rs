//! The requests that the queue state machine accepts, and their responses.
//!
//! A *spool* is a set of queues that share one replicated log; a *move* transfers queues to another spool. A receive
//! *leases* a message, and *settling* the lease acks, nacks or otherwise updates it. *Log time* is the spool's clock,
//! in milliseconds, which never goes back. Versions are those of the log format.

pub use crate::compaction::Compaction;
pub use crate::dedup::DedupKey;
pub use crate::details::Failure;
pub use crate::message::State;
pub use crate::task::{Caller, Task, TaskKind, TaskState};

use crate::error::{Error, check_count, check_name, check_range, check_text};
use crate::format::{since_2, since_4, since_5, without_version_2_fields};
use crate::limits::{
    BATCH_MAX, DEDUP_KEYS_MAX, LABEL_CHARS_MAX, LEASE_SECONDS_MAX, REASON_CHARS_MAX, RETENTION_SECONDS_MAX,
    TAG_CHARS_MAX, TAGS_MAX, WAIT_SECONDS_MAX,
};
use crate::message::{Batch, Content};
use crate::schedule::{Definition, Schedule};
use crate::settings::{Setting, Settings};
use crate::transfer::protocol::{Export, Import, Reply};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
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
    /// `Queues`: every queue of the spool. A queue name, unless empty, must be one of them.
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
    /// `Task`: the one with this ID. The queue name is ignored.
    Task(u64),
    /// `Keys`: a page of dedup keys from this cursor on, for a move of version 1.
    ExportKeys(u64),
    // Since version 2.
    /// Acks a message whose lease token is lost. `Settled`: `false` if it is in another queue now, or if an ordered
    /// queue has leased it in this epoch.
    AckById {
        /// The epoch in which the caller identified the message. In another one the result is `StaleToken`.
        epoch: u64,
        /// The message. One that is gone counts as acked.
        id: u64,
    },
    /// `Tasks`: those of the queue, oldest first.
    Tasks,
    /// `Tags`.
    Tags,
    /// `Schedules`.
    Schedules,
    /// Creates or replaces the schedule with this name. `Schedule`.
    PutSchedule(String, Box<Definition>),
    /// Suspends or resumes all schedules of the spool, for an account that is revoked or at a limit. Not logged.
    /// `Done`.
    HoldSchedules(bool),
    /// A step of a move, at its source.
    Export(Export),
    /// A step of a move, at its target.
    Import(Box<Import>),
    /// `Count`: how many of these message sources have no watermark (highest stored sequence) in the queue.
    NewSources(Vec<String>),
    // Since version 4.
    /// `Location`: where the message with this ID is now, since it may have been dead-lettered or redriven.
    Locate(u64),
    // Since version 5.
    /// `Compaction`, for some of the spool's mostly empty chunks; `Done` if none is left to examine.
    PlanCompaction,
    /// Logs a compaction. `Done`.
    Compact(Box<Compaction>),
}

/// A logged change. The order of the variants is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Manage {
    /// Creates the queue, or finds it with these settings. `Queue`.
    Put {
        /// Its settings.
        settings: Settings,
        /// The cluster does not list the queue in this spool, so a leftover of an interrupted creation may be replaced.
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
    Start(TaskKind, #[serde(with = "since_2")] Caller),
    /// Cancels a task. The queue name is ignored. `Task`.
    Cancel(u64),
    /// Takes the dedup keys of a queue that moves here. `Done`.
    ImportKeys(Vec<DedupKey>),
    /// Deletes the queues of this move, which the cluster now lists in the other spool, or notes that the target of a
    /// cancelled move has discarded its copies. `Task`.
    FinishMove(u64),
    /// Ends this switching move, because the other spool or its copy is gone. `Task`.
    AbortMove(u64),
    // Since version 2.
    /// Cancels a running task, for this reason. `Task`.
    Fail(u64, String),
    /// Pauses or resumes deliveries. `Queue`.
    SetPaused(bool),
    /// Sets the tags that have a value, and removes the others. `Tags`.
    Tag(BTreeMap<String, Option<String>>),
    /// `Done`.
    DeleteSchedule(String),
    // Since version 4.
    /// A step that depends on the cluster's directory of queues.
    Ownership(Ownership),
    /// Starts an SQS message move task: a redrive of every message of a dead-letter queue, one task at a time. `Task`.
    StartMessageMove {
        /// The target, rather than the queue in which each message failed.
        to: Option<String>,
        /// How many messages a second at most.
        rate: Option<u64>,
        /// Who starts it.
        caller: Caller,
    },
}

/// A request that identifies a queue by its number in the spool, as the cluster's directory does. A number that is not
/// that of the named queue gives `QueueNotFound`, except for 0. Only for clusters that support version 4.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Ownership {
    /// `Count`: the number that a queue with these settings will have, or that of the existing one.
    Reserve(Settings),
    /// Creates the queue whose reserved number the directory lists, or finds it with these settings. `Queue`.
    Create {
        /// The listed number.
        number: u64,
        /// Its settings.
        settings: Settings,
    },
    /// Deletes the queue, or its reservation. `Done`.
    Delete {
        /// The listed number.
        number: u64,
    },
    /// `Count`: the queue's number.
    Find,
    /// Renames and pauses a queue whose name the directory gives to another. `Done`.
    SetAside {
        /// Its number.
        number: u64,
        /// Its new name.
        name: String,
    },
}

/// A queue as its spool knows it, whether the cluster's directory lists it or not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredQueue {
    /// Its name.
    pub name: String,
    /// Its number in the spool.
    pub number: u64,
    /// The spool from which a move brought it.
    pub moved_from: Option<u32>,
}

/// The parameters of a receive request.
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
    /// Follow SQS: a lease may be 0 seconds long, and an ordered queue returns consecutive messages of a group.
    #[serde(with = "since_2")]
    pub sqs: bool,
    /// Wait no longer than the queue's SQS setting says.
    #[serde(with = "since_2")]
    pub default_wait: bool,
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
    /// Since version 2: lets the lease run out now, which counts an attempt.
    Lapse,
    /// Since version 4: SQS's change of visibility, which is `Extend`, or `Lapse` for 0 seconds. In a standard queue,
    /// the token of an earlier delivery changes the current lease.
    SetVisibility(u64),
    /// Since version 5: delivers the message again after this many seconds, without counting an attempt.
    Snooze(u64),
}

/// A response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// Nothing to report.
    Done,
    /// Each message's ID, and whether it is a duplicate. IDs rise within a queue, and survive a move. A message at
    /// or below its source's watermark has the ID 0.
    Sent(Vec<(u64, bool)>),
    /// Messages, and where a browse continues. After a receive without messages, the number only says that ready
    /// ones are withheld. With messages, it is the seconds for which the first that should run alone does so.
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
    Task(Box<Task>),
    /// Dedup keys, and the next cursor.
    Keys(Vec<DedupKey>, Option<u64>),
    // Since version 2.
    /// Tasks.
    Tasks(Vec<Task>),
    /// A queue's tags.
    Tags(BTreeMap<String, String>),
    /// A queue's schedules, by name.
    Schedules(BTreeMap<String, Schedule>),
    /// A schedule, and whether it was created.
    Schedule(Box<Schedule>, bool),
    /// The result of a step of a move.
    Transfer(Box<Reply>),
    /// A number.
    Count(u64),
    // Since version 4.
    /// Where a message is.
    Location {
        /// The name of its queue.
        queue: String,
        /// Its ID there.
        id: u64,
    },
    // Since version 5.
    /// A planned compaction.
    Compaction(Box<Compaction>),
}

/// A message in a response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// Its ID.
    pub id: u64,
    /// Its state.
    pub state: State,
    /// A lower bound on its deliveries so far, including the current one.
    pub attempts: u64,
    /// Why it last failed.
    pub reason: Option<String>,
    /// For a receive: the lease's token, and its remaining milliseconds.
    pub lease: Option<(String, u64)>,
    /// The store object and the bytes of it that hold the content.
    pub stored: (u64, Range<u64>),
    /// The content, once the node has read it.
    pub content: Content,
    /// For a dead letter: where it failed.
    #[serde(with = "since_2")]
    pub failure: Option<Box<Failure>>,
    /// Log time of the first delivery that this primary knows of.
    #[serde(with = "since_2")]
    pub first_received_at: Option<u64>,
    /// For a delayed message: the milliseconds until it is due.
    #[serde(with = "since_5")]
    pub due_in_ms: Option<u64>,
}

/// A queue's settings and statistics.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// Its name.
    pub name: String,
    /// Its settings.
    pub settings: Settings,
    /// Ready messages, including blocked ones.
    pub ready: u64,
    /// Delayed messages.
    pub delayed: u64,
    /// Leased messages.
    pub leased: u64,
    /// Dead messages.
    pub dead: u64,
    /// Stored bytes of all of them.
    pub bytes: u64,
    /// How long the oldest ready message has been due.
    pub oldest_ready_seconds: u64,
    /// Messages ever sent.
    pub sent: u64,
    /// Messages ever acknowledged.
    pub acked: u64,
    /// Writes of the whole spool that wait for a sync or for confirmations.
    pub waiting_writes: u64,
    /// Ready messages that wait for an earlier one of their group, or with their unique key.
    #[serde(with = "since_2")]
    pub blocked: u64,
    /// Messages whose retention or time to live ever ended.
    #[serde(with = "since_2")]
    pub expired: u64,
    /// Whether deliveries are paused.
    #[serde(with = "since_2")]
    pub paused: bool,
    /// Dedup keys in memory.
    #[serde(with = "since_2")]
    pub dedup_keys: u64,
    /// Schedules.
    #[serde(with = "since_2")]
    pub schedules: u64,
    /// Schedules whose next message is more than a few seconds overdue.
    #[serde(with = "since_2")]
    pub overdue_schedules: u64,
    /// Outbox sources that are not retired.
    #[serde(with = "since_2")]
    pub sources: u64,
    /// Log time of its creation.
    #[serde(with = "since_2")]
    pub created_at: u64,
    /// Log time of the last change of its settings.
    #[serde(with = "since_2")]
    pub modified_at: u64,
    /// Messages that are older than the retention, and stay because an outage does not count toward it.
    #[serde(with = "since_4")]
    pub overdue: u64,
    /// Whether `maxBytes` has just rejected a send, which it can do before it is used up.
    #[serde(with = "since_5")]
    pub rejects_for_bytes: bool,
}

/// A limit of a queue that can reject a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimitUse {
    /// Its name in the HTTP API.
    pub name: &'static str,
    /// How much of it is used.
    pub used: u64,
    /// The limit.
    pub limit: u64,
    /// Whether it rejects sends now.
    pub reached: bool,
}

impl Description {
    /// The limits that apply to its sends.
    pub fn limits(&self) -> impl Iterator<Item = LimitUse> {
        let keys_max = (self.settings.dedup_window_seconds > 0).then_some(DEDUP_KEYS_MAX as u64);
        let limits = [
            ("maxMessages", self.ready + self.delayed + self.leased, self.settings.max_messages, false),
            ("maxBytes", self.bytes, self.settings.max_bytes, self.rejects_for_bytes),
            ("dedupKeys", self.dedup_keys, keys_max, false),
        ];
        limits.into_iter().filter_map(|(name, used, limit, rejects)| {
            limit.map(|limit| LimitUse { name, used, limit, reached: rejects || used >= limit })
        })
    }
}

impl Delivery {
    /// Whether a worker should run this received message with no other beside it: two attempts have failed, and the last
    /// logged one was never settled. It may crash its worker, which would cost every running job an attempt.
    #[must_use]
    pub fn should_run_alone(&self) -> bool {
        crate::crashes::is_suspect(self.attempts, self.reason.as_deref())
    }

    /// The messages of a receive that a worker should run alone. A response that has a time for that, and no message
    /// that [shows a reason](Self::should_run_alone), means its first.
    #[must_use]
    pub fn to_run_alone(messages: &[Self], alone_seconds: Option<u64>) -> Vec<&Self> {
        let suspects = Vec::from_iter(messages.iter().filter(|message| message.should_run_alone()));
        if suspects.is_empty() && alone_seconds.is_some() { Vec::from_iter(messages.first()) } else { suspects }
    }

    /// Takes the stored content. A merge may have raised the priority since that was written.
    pub fn set_content(&mut self, stored: Content) {
        self.content = Content { priority: stored.priority.max(self.content.priority), ..stored };
    }

    /// The length of its stored content.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        let (_, range) = &self.stored;
        range.end - range.start
    }
}

impl Settle {
    pub(crate) fn is_logged(&self) -> bool {
        matches!(self, Self::Ack | Self::Nack { .. } | Self::DeadLetter(_) | Self::Snooze(_))
    }

    fn check(&self) -> Result<(), Error> {
        match self {
            Self::Nack { delay_seconds, reason } => {
                check_range("delaySeconds", *delay_seconds, 0..=RETENTION_SECONDS_MAX)?;
                check_text("reason", reason.as_ref(), 0..=REASON_CHARS_MAX)
            }
            Self::DeadLetter(reason) => check_text("reason", reason.as_ref(), 0..=REASON_CHARS_MAX),
            Self::Extend(seconds) => check_range("leaseSeconds", *seconds, 1..=LEASE_SECONDS_MAX),
            Self::SetVisibility(seconds) => check_range("VisibilityTimeout", *seconds, 0..=LEASE_SECONDS_MAX),
            Self::Snooze(seconds) => check_range("delaySeconds", *seconds, 1..=RETENTION_SECONDS_MAX),
            Self::Ack | Self::Release | Self::Lapse => Ok(()),
        }
    }
}

pub(crate) const RETAKE_PREFIX: &str = "retake/";

impl Receive {
    /// The ID of its message and the old token, if it is a retake.
    pub(crate) fn retaken(&self) -> Option<(u64, &str)> {
        if self.max > 0 {
            return None;
        }
        let (id, token) = self.receive_id.as_ref()?.strip_prefix(RETAKE_PREFIX)?.split_once('/')?;
        Some((id.parse().ok()?, token))
    }

    fn check(&self) -> Result<(), Error> {
        let shortest_lease = if self.sqs { 0 } else { 1 };
        if self.retaken().is_none() {
            check_range("max", self.max as u64, 1..=BATCH_MAX as u64)?;
        }
        check_range("waitSeconds", self.wait_seconds, 0..=WAIT_SECONDS_MAX)?;
        check_range("leaseSeconds", self.lease_seconds, shortest_lease..=LEASE_SECONDS_MAX)?;
        check_text("receiveId", self.receive_id.as_ref(), 1..=LABEL_CHARS_MAX)?;
        check_count("groups", self.groups.len(), 0..=BATCH_MAX)?;
        self.groups.iter().try_for_each(|group| check_text("groups", Some(group), 1..=LABEL_CHARS_MAX))
    }
}

impl Manage {
    fn check(&self) -> Result<(), Error> {
        match self {
            Self::Put { settings, .. } => settings.check(),
            Self::Ownership(Ownership::Reserve(settings) | Ownership::Create { settings, .. }) => settings.check(),
            Self::Ownership(Ownership::SetAside { name, .. }) => check_name("queue", name),
            Self::Start(TaskKind::Redrive { max, rate, ids, .. }, _) => {
                check_range("max", *max, 1..=1 << 53)?;
                check_range("ratePerSecond", *rate, 1..=1_000_000)?;
                check_count("ids", ids.len(), 0..=BATCH_MAX)
            }
            Self::StartMessageMove { rate, .. } => check_range("ratePerSecond", *rate, 1..=1_000_000),
            Self::Tag(tags) => {
                check_count("tags", tags.len(), 0..=TAGS_MAX)?;
                for (name, value) in tags {
                    check_text("tag name", Some(name), 1..=LABEL_CHARS_MAX)?;
                    check_text("tag value", value.as_ref(), 0..=TAG_CHARS_MAX)?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn is_in_version_1(&self) -> bool {
        match self {
            Self::Patch(changes) => changes.iter().all(Setting::is_in_version_1),
            Self::Start(TaskKind::LiveMove { .. }, _) | Self::Ownership(_) | Self::StartMessageMove { .. } => false,
            Self::Fail(..) | Self::SetPaused(_) | Self::Tag(_) | Self::DeleteSchedule(_) => false,
            _ => true,
        }
    }
}

impl Request {
    /// Whether it may write to the log.
    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Self::Settle(operations) => operations.iter().any(|(_, operation)| operation.is_logged()),
            Self::Compact(_) => true,
            Self::Export(export) => export.is_logged(),
            Self::Send(_) | Self::Manage(_) | Self::AckById { .. } | Self::PutSchedule(..) | Self::Import(_) => true,
            _ => false,
        }
    }

    /// The bytes of messages that it stores, if it stores any.
    #[must_use]
    pub fn stored_bytes(&self) -> Option<u64> {
        match self {
            Self::Send(batch) => Some(batch.bytes()),
            Self::Compact(compaction) => Some(compaction.payload.len() as u64),
            Self::Import(import) => import.stored_bytes(),
            _ => None,
        }
    }

    /// Whether only format version 6 can express it. An outbox cannot wait for an upgrade, so its sends never need one.
    #[must_use]
    pub fn needs_version_6(&self) -> bool {
        let Self::Send(batch) = self else { return false };
        !batch.failures.is_empty() || batch.items.iter().any(|item| item.merging.is_some() && item.origin.is_none())
    }

    /// Whether only format version 5 can express it.
    #[must_use]
    pub fn needs_version_5(&self) -> bool {
        match self {
            Self::Send(batch) => !batch.failures.is_empty() || batch.items.iter().any(|item| item.unique_key.is_some()),
            Self::Settle(operations) => operations.iter().any(|(_, how)| matches!(how, Settle::Snooze(_))),
            Self::Manage(Manage::Patch(changes)) => changes.iter().any(Setting::needs_version_5),
            Self::Manage(
                Manage::Put { settings, .. }
                | Manage::Ownership(Ownership::Reserve(settings) | Ownership::Create { settings, .. }),
            ) => settings.needs_version_5(),
            Self::PutSchedule(_, definition) => definition.content.unique_key.is_some(),
            Self::PlanCompaction | Self::Compact(_) => true,
            _ => false,
        }
    }

    /// Whether format version 1 can express it.
    #[must_use]
    pub fn is_in_version_1(&self) -> bool {
        let variant_exists = match self {
            Self::Settle(operations) => {
                !operations.iter().any(|(_, how)| matches!(how, Settle::Lapse | Settle::SetVisibility(_)))
            }
            Self::Manage(manage) => manage.is_in_version_1(),
            Self::AckById { .. } | Self::Locate(_) => false,
            Self::Tasks | Self::Tags | Self::Schedules | Self::PutSchedule(..) => false,
            Self::HoldSchedules(_) | Self::NewSources(_) | Self::Export(_) | Self::Import(_) => false,
            _ => true,
        };
        variant_exists && !self.needs_version_5() && without_version_2_fields(self) == *self
    }

    /// Checks the ranges.
    /// # Errors
    /// `Invalid`.
    pub fn check(&self) -> Result<(), Error> {
        match self {
            Self::Receive(receive) => receive.check(),
            Self::Settle(operations) => {
                check_count("operations", operations.len(), 1..=BATCH_MAX)?;
                operations.iter().try_for_each(|(_, operation)| operation.check())
            }
            Self::Browse { limit, .. } => check_range("limit", *limit as u64, 1..=BATCH_MAX as u64),
            Self::Manage(manage) => manage.check(),
            Self::PutSchedule(name, definition) => {
                check_name("schedule", name)?;
                definition.check()
            }
            _ => Ok(()),
        }
    }
}

impl Response {
    /// The store objects, and the bytes of each, that the node must read to complete it.
    #[must_use]
    pub fn stored_ranges(&self) -> Vec<(u64, Range<u64>)> {
        match self {
            Self::Messages(messages, _) => {
                let mut ranges: Vec<(u64, Range<u64>)> = Vec::new();
                for Delivery { stored: (object, range), .. } in messages {
                    match ranges.last_mut() {
                        Some((last, run)) if last == object && run.end == range.start => run.end = range.end,
                        _ => ranges.push((*object, range.clone())),
                    }
                }
                ranges
            }
            Self::Compaction(compaction) => compaction.stored.clone(),
            Self::Transfer(reply) => reply.stored_ranges(),
            _ => Vec::new(),
        }
    }

    /// Fills in the response with the bytes of [`Self::stored_ranges`], in that order.
    /// # Errors
    /// The ID of a message that cannot be decoded.
    pub fn fill(&mut self, ranges: Vec<bytes::Bytes>) -> Result<(), u64> {
        match self {
            Self::Messages(messages, _) => {
                let mut ranges = ranges.into_iter();
                let mut run = bytes::Bytes::new();
                for message in messages {
                    if run.is_empty() {
                        run = ranges.next().unwrap_or_default();
                    }
                    let bytes = run.split_to(run.len().min(message.stored_bytes() as usize));
                    message.set_content(Content::decode(&bytes).map_err(|_| message.id)?);
                }
            }
            Self::Compaction(compaction) => compaction.payload = ranges.concat().into(),
            Self::Transfer(reply) => reply.fill(&ranges),
            _ => {}
        }
        Ok(())
    }
}
