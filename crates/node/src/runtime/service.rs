//! The interface between a partition and its service, and the loop that drives both.

use super::error::PartitionError;
use super::input::{Answer, Now, Output};
use super::journal::SubmittedBatch;
use super::partition::Partition;
use super::replay::StateMachine;
use super::request::Request;
use crate::api::{GroupState, GroupStatus, Unavailable};
use highwater_consensus::{Entry, EntryKind, ReadConfirmed, Role};
use highwater_wal::{Frame, Location};

/// What the shard lends to a service for one call.
pub(crate) struct Context<'a, T> {
    pub now: Now,
    /// Bytes proposed and not yet applied, in all partitions.
    pub uncommitted: &'a mut u64,
    /// How many more requests may wait for data.
    pub waiters_left: &'a mut usize,
    /// Whether the WAL has space for a small record.
    pub may_write: bool,
    /// Whether it has space for a small record that frees more.
    pub may_free: bool,
    /// Whether the time is certain enough to delete data for its age.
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
    /// With the response, if a caller on this node wants one.
    Done(Option<Answer>),
    /// State must be loaded first. The entry is offered again.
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

    /// Takes a request that the shard has admitted, and responds now or in a later turn. Returns whether a turn is due.
    fn request(&mut self, token: T, request: Request, cx: &mut Context<'_, T>) -> bool;

    /// Whether it takes this request even though the replica is not serving.
    fn takes_without_majority(&self, _request: &Request) -> bool {
        false
    }

    /// Applies a committed command. An error stops the partition.
    fn apply(&mut self, entry: &Entry, location: Location, cx: &mut Context<'_, T>) -> Result<Applied, PartitionError>;

    /// This replica has become the leader. Called every turn until it says that it may take requests.
    fn lead(&mut self, _term: u64, _cx: &mut Context<'_, T>) -> bool {
        true
    }

    /// It takes no more requests: drops volatile state and responds to whatever waits.
    fn step_down(&mut self, _why: &Unavailable, _out: &mut Vec<Output<T>>) {}

    fn begin_turn(&mut self, _cx: &mut Context<'_, T>) {}
    fn reads_confirmed(&mut self, _confirmed: &[ReadConfirmed], _lost: &[u64], _out: &mut Vec<Output<T>>) {}
    fn end_turn(&mut self, cx: &mut Context<'_, T>);

    /// A tenth of a second has passed. Returns whether a turn is due.
    fn tick(&mut self, _ticks: u64, _cx: &mut Context<'_, T>) -> bool {
        false
    }

    /// How many requests wait for data, and the monotonic time at which a turn is due.
    fn waiting(&self) -> (usize, Option<u64>) {
        (0, None)
    }

    /// Whether a checkpoint would free memory that is needed.
    fn wants_checkpoint(&self) -> bool {
        false
    }

    fn checkpointed(&mut self) {}

    /// Whether other nodes wait for something that changed in this turn.
    fn take_report_due(&mut self) -> bool {
        self.partition_mut().replication.take_report_due()
    }

    fn status(&self) -> GroupStatus {
        self.partition().status()
    }

    /// Stores, applies and responds. Returns whether the replica's role or members changed.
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
                let Some(mut waiting) = partition.proposals.remove(index) else { continue };
                *cx.uncommitted = cx.uncommitted.saturating_sub(waiting.bytes);
                if let Some(response) = waiting.give_up(true) {
                    cx.out.push(response);
                }
            }
            for read in &ready.reads {
                if let Some(token) = partition.pins_confirming.remove(&read.context) {
                    partition.pins.push(token);
                }
            }
            for context in &ready.reads_lost {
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

/// Returns whether the members changed.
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
        if let Some(waiting) = partition.proposals.remove(&entry.index) {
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

/// Starts or stops taking requests. Returns whether that, or the state, changed.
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
