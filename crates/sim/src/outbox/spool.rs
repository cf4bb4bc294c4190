//! The queues of the outbox simulation: the production state machine of a spool (a log that holds queues), with a check
//! that it stores each outbox row once and in order.

use crate::detection::assert_state;
use crate::invariants::{Checked, Invariant, hold};
use bytes::Bytes;
use highwater_base::Millis;
use highwater_queue::api::Manage;
use highwater_queue::format::Version;
use highwater_queue::limits;
use highwater_queue::message::Origin;
use highwater_queue::{Batch, Content, Error, Handled, Machine, Message, Request, Response, Settings};
use highwater_sqlite::outbox::schema::{Row, Sequence};
use highwater_sqlite::outbox::{machine, message};
use std::collections::{BTreeMap, BTreeSet};

// The extension does not link the queue crate, so it repeats these limits.
const _: () = assert!(
    message::MESSAGE_BYTES_MAX == limits::MESSAGE_BYTES_MAX
        && message::ATTRIBUTES_MAX == limits::ATTRIBUTES_MAX
        && message::LABEL_CHARS_MAX == limits::LABEL_CHARS_MAX
        && message::NAME_BYTES_MAX == limits::NAME_BYTES_MAX
        && message::PRIORITY_MAX == limits::PRIORITY_MAX as i64
        && message::SECONDS_MAX == limits::RETENTION_SECONDS_MAX as i64
        && machine::BATCH_ROWS_MAX == limits::BATCH_MAX
);

pub const QUEUES: [&str; 3] = ["large", "late", "small"];
/// The queue `small` holds this many messages, which is less than a batch may have.
const SMALL_MESSAGES_MAX: u64 = 4;

/// An outbox row, with the number that identifies its message throughout a run.
pub type Job = (Row, u64);

#[derive(Default)]
pub struct Spool {
    machine: Machine,
    checkpoint: BTreeMap<u64, Bytes>,
    epoch: u64,
    /// Every job that was ever stored.
    pub stored: BTreeSet<u64>,
    last_stored: BTreeMap<(String, String), Sequence>,
}

impl Spool {
    /// The queue `late` does not exist yet.
    pub fn new() -> Self {
        let mut spool = Self::default();
        spool.fail_over();
        spool.create("large");
        spool.create("small");
        spool
    }

    pub fn create(&mut self, queue: &str) {
        let max_messages = (queue == "small").then_some(SMALL_MESSAGES_MAX);
        let put = Manage::Put { settings: Settings { max_messages, ..Settings::default() }, unlisted: false };
        self.run(queue, Request::Manage(put)).expect("the settings are valid");
    }

    pub fn purge(&mut self, queue: &str) {
        self.run(queue, Request::Manage(Manage::Purge { clear_dedup: true })).expect("the queue exists");
    }

    /// A new primary starts from a checkpoint.
    pub fn fail_over(&mut self) {
        let (meta, changed) = self.machine.checkpoint();
        for (object, state) in changed {
            match state {
                Some(state) => self.checkpoint.insert(object, state),
                None => self.checkpoint.remove(&object),
            };
        }
        self.machine = Machine::load(&meta).expect("its own checkpoint");
        for (object, state) in &self.checkpoint {
            self.machine.load_object(*object, state).expect("its own checkpoint");
        }
        self.epoch += 1;
        self.machine.lead(self.epoch, [0; 32], 0, Millis(1));
        self.machine.set_cluster_version(Version::Two);
    }

    /// Sends one queue's jobs. Returns how many of them were duplicates, or the queue's rejection.
    pub fn send(&mut self, jobs: &[Job]) -> Checked<Result<usize, Error>> {
        let message = |(row, _): &Job| {
            let origin = Origin { source: row.stamp.source.clone(), sequence: (row.stamp.commit, row.id as u64) };
            Message { content: Content { origin: Some(Box::new(origin)), ..Content::default() }, ..Message::default() }
        };
        let batch = Batch::new(jobs.iter().map(message).collect()).expect("the relay keeps to the limits");
        let sent = match self.run(&jobs[0].0.queue, Request::Send(batch)) {
            Ok(Response::Sent(sent)) => sent,
            Ok(other) => unreachable!("{other:?}"),
            Err(error) => return Ok(Err(error)),
        };
        assert_state(self.machine.check_invariants())?;
        let mut duplicates = 0;
        for ((row, job), (_, is_duplicate)) in jobs.iter().zip(sent) {
            if is_duplicate {
                duplicates += 1;
                continue;
            }
            let is_new = self.stored.insert(*job);
            let earlier = self.last_stored.insert((row.queue.clone(), row.stamp.source.clone()), row.sequence());
            let is_in_order = earlier < Some(row.sequence());
            hold(Invariant::JobsOnceInOrder, is_new && is_in_order, || format!("{row:?} follows {earlier:?}"))?;
        }
        Ok(Ok(duplicates))
    }

    fn run(&mut self, queue: &str, request: Request) -> Result<Response, Error> {
        match self.machine.request(queue, request)? {
            Handled::Respond(response) => Ok(response),
            Handled::Propose(record) => {
                self.machine.proposed(&record);
                let response = self.machine.apply(record);
                drop(self.machine.take_effects());
                response
            }
        }
    }
}
