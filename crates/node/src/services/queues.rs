//! The queue service: one spool's queues, and the receivers that wait for them.
//!
//! A *spool* is a replicated log that stores queues. Each new primary has a new *epoch*. A *node lease* from the
//! control group lets a replica act as primary; a *message lease* reserves a message for one receiver. A *last primary*
//! has lost its node lease, and delivers only from queues that allow receives without a majority.

use crate::api::queue::{QueueAnswer, QueueLocated};
use crate::api::{Durability, Unavailable};
use crate::runtime::answer::Answer;
use crate::runtime::error::PartitionError;
use crate::runtime::input::{Output, Token};
use crate::runtime::partition::Partition;
use crate::runtime::replay::{Changes, StateMachine};
use crate::runtime::request::{Failure, Request as ServiceRequest};
use crate::runtime::service::{Applied, Context, Service};
use highwater_cluster::version::{V4, V6, V7, V8, V9, V10};
use highwater_consensus::Entry;
use highwater_consensus::entry::ENTRY_HEADER_BYTES;
use highwater_queue::api::Receive;
use highwater_queue::format::Version;
use highwater_queue::{Effect, Error, Handled, Machine, Record, Request, Response, cost};
use highwater_store::{Keep, Opening, Store};
use highwater_wal::Location;
use std::collections::{BTreeMap, VecDeque};

/// Bytes and number of one spool's writes that may wait for confirmations, so that it cannot use up the node's budget.
const WAITING_BYTES_MAX: u64 = 32 << 20;
const WAITING_WRITES_MAX: usize = 65_536;

/// The work, in [`cost::units`], after which a replica that is catching up lets other partitions run.
const CATCH_UP_UNITS_MAX: u64 = 10_000;

const EXPIRY_LOG_INTERVAL_MS: u64 = 60_000;

const FAILURE: Failure = |why| Answer::Queue(Err(why));

pub(crate) fn load(meta: &[u8], opening: Opening) -> Result<(Machine, Store), PartitionError> {
    let corrupt = PartitionError::CorruptCheckpoint;
    let mut machine = Machine::load(meta).map_err(corrupt)?;
    let store = opening.load(&mut |visited| {
        machine.load_object(visited.key, &visited.state).map(|()| Keep::Resident).map_err(|error| corrupt(error).into())
    });
    Ok((machine, store?))
}

fn apply(machine: &mut Machine, record: Record, location: Location, store: &mut Store) -> Result<Response, Error> {
    let result = machine.apply(record);
    for effect in machine.take_effects() {
        match effect {
            Effect::Append { object, start, from_end, length } => {
                if start == 0 {
                    store.create_new(object);
                }
                store.append(object, start, location, location.length - from_end..location.length - from_end + length);
            }
            Effect::Remove(object) => store.remove(object),
            Effect::ReleasePrefix(object, start) => store.release_prefix(object, start),
        }
    }
    result
}

fn decode(entry: &Entry) -> Result<Record, PartitionError> {
    Record::decode(entry.data()).map_err(|source| PartitionError::InvalidRecord { index: entry.index, source })
}

impl StateMachine for Machine {
    fn replay(&mut self, entry: &Entry, location: Location, store: &mut Store) -> Result<(), PartitionError> {
        drop(apply(self, decode(entry)?, location, store));
        Ok(())
    }

    fn checkpoint(&mut self) -> Changes {
        Self::checkpoint(self)
    }
}

struct Receiver<T> {
    token: T,
    receive: Receive,
    deadline: u64,
}

impl<T: Token> Receiver<T> {
    fn is_due(&self, now: u64) -> bool {
        now >= self.deadline || self.token.abandoned()
    }
}

/// This primary's writes that are not yet applied.
#[derive(Default)]
struct Unapplied {
    /// The LSN and the size of each.
    writes: VecDeque<(u64, u64)>,
    bytes: u64,
}

impl Unapplied {
    fn push(&mut self, lsn: u64, bytes: u64) {
        self.writes.push_back((lsn, bytes));
        self.bytes += bytes;
    }

    fn remove_up_to(&mut self, applied: u64) {
        while let Some((_, bytes)) = self.writes.pop_front_if(|(lsn, _)| *lsn <= applied) {
            self.bytes -= bytes;
        }
    }

    fn is_full(&self) -> bool {
        self.bytes > WAITING_BYTES_MAX || self.writes.len() > WAITING_WRITES_MAX
    }
}

pub(crate) struct Queues<T> {
    pub partition: Partition<T>,
    pub machine: Machine,
    /// Signs lease tokens; hashed again each time this replica becomes the primary.
    key: [u8; 32],
    /// The last epoch that this process served.
    epoch: u64,
    /// Waiting receivers by queue, oldest first.
    receivers: BTreeMap<u64, VecDeque<Receiver<T>>>,
    /// Set while receives must wait, because an earlier primary may still be delivering messages.
    holding: bool,
    unapplied: Unapplied,
    /// The last record that the primary proposed by itself.
    upkeep_lsn: u64,
    /// Monotonic time before which no further expiry is logged.
    next_expiry_log: u64,
    /// The monotonic time of the last turn that applied a record, and the work that it did.
    applied_at: u64,
    applied_units: u64,
}

impl<T> Queues<T> {
    pub fn new(partition: Partition<T>, machine: Machine, key: [u8; 32]) -> Self {
        Self {
            partition,
            machine,
            key,
            epoch: 0,
            receivers: BTreeMap::new(),
            holding: false,
            unapplied: Unapplied::default(),
            upkeep_lsn: 0,
            next_expiry_log: 0,
            applied_at: 0,
            applied_units: 0,
        }
    }

    /// Sets the protocol version that every node supports.
    fn set_protocol(&mut self, protocol: u16) {
        let version = match protocol {
            ..V4 => Version::One,
            V4..V6 => Version::Two,
            V6..V7 => Version::Three,
            V7..V8 => Version::Four,
            V8..V9 => Version::Five,
            V9..V10 => Version::Seven,
            V10.. => Version::Eight,
        };
        self.machine.set_cluster_version(version);
    }
}

impl<T: Token> Queues<T> {
    /// Whether this replica is the primary at this very moment: its lease may have ended while the process was paused.
    fn is_serving_primary(&mut self, cx: &Context<'_, T>) -> bool {
        self.partition.replication.set_time(cx.now.monotonic);
        let serves =
            self.partition.serving.is_some() && self.partition.replication.current_term() == self.partition.serving;
        if serves {
            self.machine.set_time(cx.now.monotonic, cx.now.wall);
            self.machine.hold_leases(false);
            self.machine.set_lost_writes(self.partition.replication.has_lost_writes());
        }
        serves
    }

    /// Whether this replica has served an epoch, has lost its node lease, and knows of no later epoch.
    fn is_last_primary(&self) -> bool {
        self.partition.serving.is_none() && self.partition.replication.last_known_term() == Some(self.epoch)
    }

    /// Whether it takes this request as the last primary: one that writes nothing, for a queue that allows it.
    fn accepts_as_last_primary(&self, queue: &str, request: &Request) -> bool {
        let is_delivery =
            matches!(request, Request::Receive(_) | Request::Settle(_) | Request::Describe | Request::Tags);
        let settings = || self.machine.settings(self.machine.number(queue).ok()?);
        is_delivery
            && !request.is_write()
            && self.is_last_primary()
            && settings().is_some_and(|settings| settings.receive_without_majority)
    }

    /// Whether this replica may respond to waiting receivers. On a last primary, all of them are for queues that allow
    /// it.
    fn may_deliver(&mut self, cx: &Context<'_, T>) -> bool {
        if self.is_last_primary() {
            self.machine.set_time(cx.now.monotonic, cx.now.wall);
            self.machine.hold_leases(true);
            return true;
        }
        self.is_serving_primary(cx)
    }

    fn queue_request(&mut self, token: T, queue: &str, request: Request, cx: &mut Context<'_, T>) {
        let is_taken = if self.accepts_as_last_primary(queue, &request) {
            self.may_deliver(cx)
        } else {
            self.is_serving_primary(cx)
        };
        let answer = if !is_taken {
            FAILURE(self.partition.no_leader())
        } else if self.unapplied.is_full() && request.is_write() {
            FAILURE(Unavailable::RaftUncommittedBackpressure)
        } else if let Request::Receive(receive) = &request {
            match self.machine.check(&request).and(self.machine.number(queue)) {
                Ok(number) => return self.begin_receive(token, number, receive.clone(), cx),
                Err(error) => self.answer(Err(error), None),
            }
        } else {
            match self.machine.request(queue, request) {
                Ok(Handled::Propose(record)) => {
                    self.propose(&record, Some((token, FAILURE)), cx);
                    return;
                }
                Ok(Handled::Respond(response)) => self.answer(Ok(response), None),
                Err(error) => self.answer(Err(error), None),
            }
        };
        cx.out.push(Output::Answer(token, answer));
    }

    fn begin_receive(&mut self, token: T, queue: u64, receive: Receive, cx: &mut Context<'_, T>) {
        let deadline = cx.now.monotonic + self.machine.wait_seconds(queue, &receive) * 1_000;
        let Some(receiver) = self.offer(queue, Receiver { token, receive, deadline }, cx) else { return };
        if *cx.waiters_left == 0 {
            cx.out.push(Output::Answer(receiver.token, FAILURE(Unavailable::LiveReadsExhausted)));
        } else {
            self.receivers.entry(queue).or_default().push_back(receiver);
        }
    }

    /// Returns the record's LSN, unless this replica is no longer the primary.
    fn propose(&mut self, record: &Record, mut caller: Option<(T, Failure)>, cx: &mut Context<'_, T>) -> Option<u64> {
        let encoded = record.encode_after(&[0; ENTRY_HEADER_BYTES]);
        let bytes = encoded.len() as u64;
        let Some(lsn) = self.partition.propose(encoded, &mut caller, cx.uncommitted) else {
            if let Some((token, _)) = caller {
                cx.out.push(Output::Answer(token, FAILURE(self.partition.no_leader())));
            }
            return None;
        };
        self.unapplied.push(lsn, bytes);
        self.machine.proposed(record);
        Some(lsn)
    }

    /// Responds to a receiver, or returns it if it goes on waiting.
    fn offer(&mut self, queue: u64, receiver: Receiver<T>, cx: &mut Context<'_, T>) -> Option<Receiver<T>> {
        if receiver.token.abandoned() {
            return None;
        }
        let received = if self.holding { Ok(Vec::new()) } else { self.machine.receive(queue, &receiver.receive) };
        let answer = match received {
            Ok(messages) if messages.is_empty() && cx.now.monotonic < receiver.deadline => return Some(receiver),
            _ if self.holding => FAILURE(self.partition.no_leader()),
            received => {
                let response =
                    received.map(|messages| self.machine.receive_response(queue, &receiver.receive, messages));
                self.answer(response, None)
            }
        };
        cx.out.push(Output::Answer(receiver.token, answer));
        None
    }

    /// Offers a queue's messages to its receivers. With `all`, also to those after the first that finds none.
    fn wake(&mut self, queue: u64, all: bool, cx: &mut Context<'_, T>) {
        let Some(mut receivers) = self.receivers.remove(&queue) else { return };
        let mut still_waiting = Vec::new();
        while let Some(receiver) = receivers.pop_front() {
            let Some(receiver) = self.offer(queue, receiver, cx) else { continue };
            let queue_is_empty = receiver.receive.groups.is_empty();
            still_waiting.push(receiver);
            if queue_is_empty && !all {
                break;
            }
        }
        for receiver in still_waiting.into_iter().rev() {
            receivers.push_front(receiver);
        }
        if !receivers.is_empty() {
            self.receivers.insert(queue, receivers);
        }
    }

    fn propose_upkeep(&mut self, cx: &mut Context<'_, T>) {
        for record in self.machine.upkeep() {
            let must_wait = (record.is_expiry() && !cx.may_expire) || (record.is_tick() && !cx.may_write);
            if must_wait {
                continue;
            }
            self.upkeep_lsn = self.propose(&record, None, cx).unwrap_or(0);
            if let Some(queue) = record.expires_messages_of()
                && cx.now.monotonic >= self.next_expiry_log
            {
                self.next_expiry_log = cx.now.monotonic + EXPIRY_LOG_INTERVAL_MS;
                tracing::warn!(event = "messages_expired", spool = %self.partition.owner, queue, "messages expired");
            }
        }
    }

    fn answer(&self, mut result: Result<Response, Error>, durability: Option<Durability>) -> Answer {
        let waiting_writes = self.unapplied.writes.len() as u64;
        let mut plans = Vec::new();
        match &mut result {
            Ok(Response::Queue(queue, _)) => queue.waiting_writes = waiting_writes,
            Ok(Response::Queues(queues)) => {
                for queue in queues {
                    queue.waiting_writes = waiting_writes;
                }
            }
            Ok(response) => {
                for (object, range) in response.stored_ranges() {
                    plans.push(self.partition.store.plan_read(object, range.start, range.end - range.start));
                }
            }
            Err(_) => {}
        }
        let answer = QueueAnswer { result, durability, epoch: self.epoch };
        Answer::Queue(Ok(QueueLocated { answer, group: self.partition.id, plans }))
    }
}

impl<T: Token> Service<T> for Queues<T> {
    fn partition(&self) -> &Partition<T> {
        &self.partition
    }

    fn partition_mut(&mut self) -> &mut Partition<T> {
        &mut self.partition
    }

    fn machine(&mut self) -> &mut dyn StateMachine {
        &mut self.machine
    }

    fn request(&mut self, token: T, request: ServiceRequest, cx: &mut Context<'_, T>) -> bool {
        self.set_protocol(cx.protocol);
        match request {
            ServiceRequest::Queue { queue, request, .. } => self.queue_request(token, &queue, request, cx),
            other => cx.reject_misrouted(token, &other),
        }
        true
    }

    fn accepts_without_quorum(&self, request: &ServiceRequest) -> bool {
        matches!(request, ServiceRequest::Queue { queue, request, .. } if self.accepts_as_last_primary(queue, request))
    }

    fn apply(&mut self, entry: &Entry, location: Location, cx: &mut Context<'_, T>) -> Result<Applied, PartitionError> {
        if self.applied_at != cx.now.monotonic {
            self.applied_at = cx.now.monotonic;
            self.applied_units = 0;
        }
        if self.applied_units > CATCH_UP_UNITS_MAX && self.partition.serving.is_none() {
            return Ok(Applied::Later);
        }
        let units_before = cost::units();
        let record = decode(entry)?;
        self.partition.heartbeats += u64::from(record.is_heartbeat());
        let result = apply(&mut self.machine, record, location, &mut self.partition.store);
        self.applied_units += cost::units() - units_before;
        self.unapplied.remove_up_to(entry.index);
        let durability = self.partition.replication.durability(entry.index);
        Ok(Applied::Done(Some(self.answer(result, Some(durability)))))
    }

    fn lead(&mut self, epoch: u64, cx: &mut Context<'_, T>) -> bool {
        // A primary whose node lease only lapsed for a while keeps its message leases.
        if self.epoch != epoch {
            self.epoch = epoch;
            self.key = *blake3::hash(&self.key).as_bytes();
            self.machine.lead(epoch, self.key, cx.now.monotonic, cx.now.wall);
            self.unapplied = Unapplied::default();
            self.machine.allow_retakes_from(cx.now.monotonic.max(self.partition.replication.exclusive_from()));
            self.upkeep_lsn = 0;
        }
        self.holding = cx.now.monotonic < self.partition.replication.exclusive_from();
        true
    }

    fn step_down(&mut self, why: &Unavailable, out: &mut Vec<Output<T>>) {
        for receiver in std::mem::take(&mut self.receivers).into_values().flatten() {
            out.push(Output::Answer(receiver.token, FAILURE(why.clone())));
        }
    }

    fn end_turn(&mut self, cx: &mut Context<'_, T>) {
        let may_deliver = self.may_deliver(cx);
        while let Some(queue) = self.machine.take_woken() {
            if may_deliver {
                self.wake(queue, false, cx);
            }
        }
    }

    fn tick(&mut self, _: u64, cx: &mut Context<'_, T>) -> bool {
        self.set_protocol(cx.protocol);
        if !self.may_deliver(cx) {
            // A last primary that has learned of a later epoch may still have receivers.
            self.step_down(&self.partition.no_leader(), cx.out);
            self.machine.tick();
            return self.partition.serving.is_some();
        }
        let now = cx.now.monotonic;
        let was_holding = self.holding;
        self.holding = now < self.partition.replication.exclusive_from();
        let due = self.receivers.iter().filter(|(_, all)| was_holding || all.iter().any(|one| one.is_due(now)));
        for queue in Vec::from_iter(due.map(|(queue, _)| *queue)) {
            self.wake(queue, true, cx);
        }
        let woken = self.machine.tick();
        let may_propose = cx.may_free && self.partition.serving.is_some();
        if may_propose && self.partition.replication.status().applied >= self.upkeep_lsn {
            self.propose_upkeep(cx);
        }
        woken
    }

    fn prepare_checkpoint(&mut self) {
        for (object, state) in self.machine.take_deferred_states() {
            self.partition.store.defer_state(object, move || state.encode());
        }
    }

    fn waiting(&self) -> (usize, Option<u64>) {
        let resume_at = (!self.partition.committed.is_empty()).then_some(self.applied_at + 1);
        (self.receivers.values().map(VecDeque::len).sum(), resume_at)
    }
}
