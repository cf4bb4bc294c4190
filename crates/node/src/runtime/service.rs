//! The interface between a replicated partition and the service that runs on it (such as streams or queues), and the
//! loop that drives both.
//!
//! The shard runs all partitions of a node in one event loop. A *turn* is one iteration of that loop.

use super::answer::Answer;
use super::error::PartitionError;
use super::input::{Now, Output};
use super::journal::SubmittedBatch;
use super::partition::Partition;
use super::replay::StateMachine;
use super::request::Request;
use crate::api::{GroupState, GroupStatus, Unavailable};
use highwater_consensus::{Entry, EntryKind, ReadConfirmed, Role};
use highwater_wal::{Frame, Location};

/// The shard state that a service may use during one call.
pub(crate) struct Context<'a, T> {
    pub now: Now,
    /// Bytes proposed and not yet applied, in all partitions.
    pub uncommitted: &'a mut u64,
    /// How many more requests may wait for data.
    pub waiters_left: &'a mut usize,
    /// Whether the WAL has space for a small record.
    pub may_write: bool,
    /// Whether the WAL has space for a small record whose effect is to free space.
    pub may_free: bool,
    /// Whether the clock is trusted enough to delete expired data.
    pub may_expire: bool,
    /// Whether this node belongs to a cluster.
    pub is_member: bool,
    /// The peer protocol version that every node supports.
    pub protocol: u16,
    pub out: &'a mut Vec<Output<T>>,
}

impl<T> Context<'_, T> {
    /// Responds to a request that belongs to another service.
    pub fn reject_misrouted(&mut self, token: T, request: &Request) {
        let why = Unavailable::Internal("the request reached a partition of another service".to_owned());
        self.out.push(Output::Answer(token, request.failure()(why)));
    }
}

/// The result of applying a command.
pub(crate) enum Applied {
    /// The command was applied. Holds the response, if a caller on this node wants one.
    Done(Option<Answer>),
    /// State must be loaded first, or the turn has done enough. The entry will be passed to `apply` again.
    Later,
}

/// A batch of frames for the WAL.
#[derive(Default)]
pub(crate) struct Pending {
    pub frames: Vec<Frame>,
    pub submitted: Vec<(u32, SubmittedBatch)>,
}

/// A state machine with its volatile state: waiting reads, leases, timers.
pub(crate) trait Service<T> {
    fn partition(&self) -> &Partition<T>;
    fn partition_mut(&mut self) -> &mut Partition<T>;
    fn machine(&mut self) -> &mut dyn StateMachine;

    /// Handles a request that the shard has admitted, and responds now or in a later turn. Returns whether the service
    /// needs a turn.
    fn request(&mut self, token: T, request: Request, cx: &mut Context<'_, T>) -> bool;

    /// Whether the service accepts this request even while the replica is not serving.
    fn accepts_without_quorum(&self, _request: &Request) -> bool {
        false
    }

    /// Applies a committed command. An error stops the partition.
    fn apply(&mut self, entry: &Entry, location: Location, cx: &mut Context<'_, T>) -> Result<Applied, PartitionError>;

    /// Called every turn after this replica becomes the leader, until it returns `true` to start accepting requests.
    fn lead(&mut self, _term: u64, _cx: &mut Context<'_, T>) -> bool {
        true
    }

    /// Called when this replica stops accepting requests. Drops volatile state and responds to waiting requests.
    fn step_down(&mut self, _why: &Unavailable, _out: &mut Vec<Output<T>>) {}

    fn begin_turn(&mut self, _cx: &mut Context<'_, T>) {}
    fn reads_confirmed(&mut self, _confirmed: &[ReadConfirmed], _lost: &[u64], _out: &mut Vec<Output<T>>) {}
    fn end_turn(&mut self, cx: &mut Context<'_, T>);

    /// Called every 100 ms. Returns whether the service needs a turn.
    fn tick(&mut self, _ticks: u64, _cx: &mut Context<'_, T>) -> bool {
        false
    }

    /// The number of requests waiting for data, and the monotonic time at which the service next needs a turn.
    fn waiting(&self) -> (usize, Option<u64>) {
        (0, None)
    }

    /// Whether a checkpoint would free memory that is needed.
    fn wants_checkpoint(&self) -> bool {
        false
    }

    /// Called just before the state machine's changes are taken for a checkpoint.
    fn prepare_checkpoint(&mut self) {}

    fn checkpointed(&mut self) {}

    /// Whether this replica's status changed in a way that other nodes are waiting for. Clears the flag.
    fn take_report_due(&mut self) -> bool {
        self.partition_mut().replication.take_report_due()
    }

    fn status(&self) -> GroupStatus {
        self.partition().status()
    }

    /// Runs one turn: queues new entries for the WAL, applies committed entries and responds to callers. Returns
    /// whether the replica's role or members changed.
    fn turn(&mut self, pending: &mut Pending, cx: &mut Context<'_, T>) -> Result<bool, PartitionError> {
        self.partition_mut().replication.set_time(cx.now.monotonic);
        self.begin_turn(cx);
        let mut changed = apply_committed(self, cx)?;
        while self.partition().replication.has_ready() {
            let partition = self.partition_mut();
            let ready = partition.replication.ready();
            if let Some(batch) = ready.batch {
                let submitted = partition.journal.frames(batch, &mut pending.frames);
                pending.submitted.push((partition.id.0, submitted));
            }
            for index in &ready.proposals_lost {
                let Some(mut waiting) = partition.proposals.remove(*index) else { continue };
                *cx.uncommitted = cx.uncommitted.saturating_sub(waiting.bytes);
                if let Some(response) = waiting.give_up(true) {
                    cx.out.push(response);
                }
            }
            for read in &ready.reads {
                if let Some(token) = partition.leader_checks.remove(&read.context) {
                    cx.out.push(Output::Answer(token, Answer::Topology(Ok(Ok(read.index)))));
                }
                if let Some(token) = partition.pins_confirming.remove(&read.context) {
                    partition.pins.push(token);
                }
            }
            for context in &ready.reads_lost {
                if let Some(token) = partition.leader_checks.remove(context) {
                    cx.out.push(Output::Answer(token, Answer::Topology(Err(partition.no_leader()))));
                }
                if let Some(token) = partition.pins_confirming.remove(context) {
                    cx.out.push(Output::Answer(token, Answer::Pin(Err(partition.no_leader()))));
                }
            }
            partition.committed.extend(ready.committed);
            self.reads_confirmed(&ready.reads, &ready.reads_lost, cx.out);
            changed |= apply_committed(self, cx)?;
        }
        changed |= follow_role(self, cx);
        changed |= self.take_report_due();
        self.end_turn(cx);
        Ok(changed)
    }
}

/// Applies committed entries in order. Returns whether the members changed.
fn apply_committed<T, S: Service<T> + ?Sized>(
    service: &mut S,
    cx: &mut Context<'_, T>,
) -> Result<bool, PartitionError> {
    let mut last_applied = None;
    let mut changed = false;
    while let Some(entry) = service.partition_mut().committed.pop_front() {
        let location = service.partition().journal.location(&entry)?;
        let applied = match entry.kind {
            EntryKind::Command => service.apply(&entry, location, cx)?,
            EntryKind::Noop => Applied::Done(None),
            EntryKind::Membership => {
                changed = true;
                let replication = &mut service.partition_mut().replication;
                replication.apply_membership(&entry)?;
                Applied::Done(None)
            }
        };
        let partition = service.partition_mut();
        let Applied::Done(answer) = applied else {
            partition.committed.push_front(entry);
            break;
        };
        partition.journal.applied(&entry);
        last_applied = Some(entry.index);
        if let Some(waiting) = partition.proposals.remove(entry.index) {
            *cx.uncommitted = cx.uncommitted.saturating_sub(waiting.bytes);
            if let Some((token, _)) = waiting.caller
                && let Some(answer) = answer
            {
                cx.out.push(Output::Answer(token, answer));
            }
        }
    }
    if let Some(index) = last_applied {
        service.partition_mut().replication.applied(index);
    }
    Ok(changed)
}

/// Starts or stops accepting requests when leadership changes. Returns whether the serving term or the group state
/// changed.
fn follow_role<T, S: Service<T> + ?Sized>(service: &mut S, cx: &mut Context<'_, T>) -> bool {
    let partition = service.partition_mut();
    let term = partition.replication.current_term();
    let serving_before = partition.serving;
    let state_before = partition.state.clone();
    if serving_before.is_some() && serving_before != term {
        partition.serving = None;
        let why = partition.no_leader();
        service.step_down(&why, cx.out);
    }
    let starts_serving = match term {
        Some(new_term) if term != serving_before => service.lead(new_term, cx),
        _ => false,
    };
    let partition = service.partition_mut();
    if starts_serving {
        tracing::debug!(group = %partition.owner, term, "this node leads the group");
        partition.serving = term;
        partition.state = GroupState::Serving;
    } else if partition.state == GroupState::Starting {
        let status = partition.replication.status();
        if status.role == Role::Follower && status.leader.is_some() {
            partition.state = GroupState::Serving;
        }
    }
    partition.serving != serving_before || partition.state != state_before
}
