//! The queue service: one spool's queues, and the receivers that wait for them.

use crate::api::queue::{QueueAnswer, QueueLocated};
use crate::api::{Durability, Unavailable};
use crate::runtime::error::PartitionError;
use crate::runtime::input::{Answer, Output, Token};
use crate::runtime::partition::{Failure, Partition};
use crate::runtime::replay::{Changes, StateMachine};
use crate::runtime::service::{Applied, Context, Service};
use highwater_consensus::Entry;
use highwater_consensus::entry::ENTRY_HEADER_BYTES;
use highwater_queue::api::Receive;
use highwater_queue::{Effect, Error, Handled, Machine, Record, Request, Response};
use highwater_store::{Keep, Opening, Store};
use highwater_wal::Location;
use std::collections::{BTreeMap, VecDeque};

/// Bytes and number of one spool's writes that may wait for confirmations, so that it cannot use up the node's budget.
const WAITING_BYTES_MAX: u64 = 32 << 20;
const WAITING_WRITES_MAX: usize = 65_536;

pub(crate) const FAILURE: Failure = |why| Answer::Queue(Err(why));

pub(crate) fn load(meta: &[u8], opening: Opening) -> Result<(Machine, Store), PartitionError> {
    let corrupt = PartitionError::CorruptCheckpoint;
    let mut machine = Machine::load(meta).map_err(corrupt)?;
    let store = opening.load(&mut |visited| {
        machine.load_object(visited.key, &visited.state).map(|()| Keep::Resident).map_err(|error| corrupt(error).into())
    });
    Ok((machine, store?))
}

fn apply(
    machine: &mut Machine,
    entry: &Entry,
    location: Location,
    store: &mut Store,
) -> Result<Result<Response, Error>, PartitionError> {
    let record =
        Record::decode(entry.data()).map_err(|source| PartitionError::InvalidRecord { index: entry.index, source })?;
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
        }
    }
    Ok(result)
}

impl StateMachine for Machine {
    fn replay(&mut self, entry: &Entry, location: Location, store: &mut Store) -> Result<(), PartitionError> {
        apply(self, entry, location, store).map(drop)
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

pub(crate) struct Queues<T> {
    pub partition: Partition<T>,
    pub machine: Machine,
    /// Signs lease tokens; hashed again each time this copy becomes the primary.
    key: [u8; 32],
    /// The last epoch that this process served.
    epoch: u64,
    /// Waiting receivers by queue, oldest first.
    receivers: BTreeMap<u64, VecDeque<Receiver<T>>>,
    /// An earlier primary may still hand out messages.
    holding: bool,
    /// The LSN and size of this primary's unapplied writes, and their sum.
    waiting: (VecDeque<(u64, u64)>, u64),
    /// The last record that the primary proposed by itself.
    upkeep_lsn: u64,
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
            waiting: Default::default(),
            upkeep_lsn: 0,
        }
    }
}

impl<T: Token> Queues<T> {
    /// Whether this copy is the primary at this very moment: its lease may have ended while the process was paused.
    fn serves(&mut self, cx: &Context<'_, T>) -> bool {
        self.partition.replication.set_time(cx.now.monotonic);
        let serves =
            self.partition.serving.is_some() && self.partition.replication.current_term() == self.partition.serving;
        if serves {
            self.machine.set_time(cx.now.monotonic, cx.now.wall);
        }
        serves
    }

    pub fn request(&mut self, token: T, queue: &str, request: Request, cx: &mut Context<'_, T>) {
        let full = self.waiting.1 > WAITING_BYTES_MAX || self.waiting.0.len() > WAITING_WRITES_MAX;
        let answer = match request {
            _ if !self.serves(cx) => FAILURE(self.partition.no_leader()),
            _ if full && request.is_write() => FAILURE(Unavailable::RaftUncommittedBackpressure),
            Request::Receive(ref receive) => match request.check().and(self.machine.number(queue)) {
                Ok(number) => {
                    let receiver = Receiver {
                        token,
                        receive: receive.clone(),
                        deadline: cx.now.monotonic + receive.wait_seconds * 1_000,
                    };
                    match self.offer(number, receiver, cx) {
                        Some(Receiver { token, .. }) if *cx.waiters_left == 0 => {
                            cx.out.push(Output::Answer(token, FAILURE(Unavailable::LiveReadsExhausted)))
                        }
                        Some(receiver) => self.receivers.entry(number).or_default().push_back(receiver),
                        None => {}
                    }
                    return;
                }
                Err(error) => self.answer(Err(error), None),
            },
            request => match self.machine.request(queue, request) {
                Ok(Handled::Propose(record)) => {
                    self.propose(&record, Some((token, FAILURE)), cx);
                    return;
                }
                Ok(Handled::Respond(response)) => self.answer(Ok(response), None),
                Err(error) => self.answer(Err(error), None),
            },
        };
        cx.out.push(Output::Answer(token, answer));
    }

    fn propose(&mut self, record: &Record, mut caller: Option<(T, Failure)>, cx: &mut Context<'_, T>) -> Option<u64> {
        let encoded = record.encode_behind(&[0; ENTRY_HEADER_BYTES]);
        let (bytes, lsn) = (encoded.len() as u64, self.partition.propose(encoded, &mut caller, cx.uncommitted));
        cx.out.extend(caller.map(|(token, _)| Output::Answer(token, FAILURE(self.partition.no_leader()))));
        self.waiting.0.push_back((lsn?, bytes));
        self.waiting.1 += bytes;
        self.machine.proposed(record);
        lsn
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
            received => self.answer(received.map(|messages| Response::Messages(messages, None)), None),
        };
        cx.out.push(Output::Answer(receiver.token, answer));
        None
    }

    /// Offers a queue's messages to its receivers. With `all`, also to those after the first that finds none.
    fn wake(&mut self, queue: u64, all: bool, cx: &mut Context<'_, T>) {
        let Some(mut rest) = self.receivers.remove(&queue) else { return };
        let mut kept = Vec::<Receiver<T>>::new();
        while (all || kept.last().is_none_or(|last| !last.receive.groups.is_empty()))
            && let Some(receiver) = rest.pop_front()
        {
            kept.extend(self.offer(queue, receiver, cx));
        }
        kept.into_iter().rev().for_each(|receiver| rest.push_front(receiver));
        self.receivers.extend((!rest.is_empty()).then_some((queue, rest)));
    }

    fn answer(&self, mut result: Result<Response, Error>, durability: Option<Durability>) -> Answer {
        let (mut plans, waiting) = (Vec::new(), self.waiting.0.len() as u64);
        match &mut result {
            Ok(Response::Messages(messages, _)) => {
                for run in messages.chunk_by(|a, b| a.stored.0 == b.stored.0 && a.stored.1.end == b.stored.1.start) {
                    let ((object, first), end) = (&run[0].stored, run[run.len() - 1].stored.1.end);
                    plans.push(self.partition.store.plan_read(*object, first.start, end - first.start));
                }
            }
            Ok(Response::Queue(queue, _)) => queue.waiting_writes = waiting,
            Ok(Response::Queues(queues)) => queues.iter_mut().for_each(|queue| queue.waiting_writes = waiting),
            _ => {}
        }
        let answer = QueueAnswer { result, durability, epoch: self.partition.serving.unwrap_or(0) };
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

    fn apply(&mut self, entry: &Entry, location: Location, _: &mut Context<'_, T>) -> Result<Applied, PartitionError> {
        let result = apply(&mut self.machine, entry, location, &mut self.partition.store)?;
        while let Some((_, bytes)) = self.waiting.0.pop_front_if(|(lsn, _)| *lsn <= entry.index) {
            self.waiting.1 -= bytes;
        }
        Ok(Applied::Done(Some(self.answer(result, Some(self.partition.replication.durability(entry.index))))))
    }

    fn lead(&mut self, epoch: u64, cx: &mut Context<'_, T>) -> bool {
        // A primary whose node lease only lapsed for a while keeps its message leases.
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.key = *blake3::hash(&self.key).as_bytes();
            self.machine.lead(self.key, cx.now.monotonic, cx.now.wall);
            (self.waiting, self.upkeep_lsn) = Default::default();
        }
        self.holding = cx.now.monotonic < self.partition.replication.exclusive_from();
        true
    }

    fn step_down(&mut self, why: &Unavailable, out: &mut Vec<Output<T>>) {
        let receivers = std::mem::take(&mut self.receivers).into_values().flatten();
        out.extend(receivers.map(|receiver| Output::Answer(receiver.token, FAILURE(why.clone()))));
    }

    fn end_turn(&mut self, cx: &mut Context<'_, T>) {
        let serves = self.serves(cx);
        while let Some(queue) = self.machine.take_woken() {
            if serves {
                self.wake(queue, false, cx);
            }
        }
    }

    fn tick(&mut self, _: u64, cx: &mut Context<'_, T>) -> bool {
        if !self.serves(cx) {
            return self.partition.serving.is_some();
        }
        let (now, was_holding) = (cx.now.monotonic, self.holding);
        self.holding = now < self.partition.replication.exclusive_from();
        let due = |receiver: &Receiver<T>| was_holding || now >= receiver.deadline || receiver.token.abandoned();
        for queue in
            Vec::from_iter(self.receivers.iter().filter(|(_, all)| all.iter().any(due)).map(|(queue, _)| *queue))
        {
            self.wake(queue, true, cx);
        }
        let woken = self.machine.tick();
        if cx.may_free && self.partition.replication.standing().applied >= self.upkeep_lsn {
            for record in self.machine.upkeep() {
                if cx.may_expire || !record.is_expiry() {
                    self.upkeep_lsn = self.propose(&record, None, cx).unwrap_or(0);
                }
            }
        }
        woken
    }

    fn waiting(&self) -> (usize, Option<u64>) {
        (self.receivers.values().map(VecDeque::len).sum(), None)
    }
}
