//! Two replicas of the production queue state machine, and the log between them.

use crate::detection::assert_state;
use crate::invariants::{Checked, Invariant, hold};
use bytes::Bytes;
use highwater_base::Millis;
use highwater_queue::api::{Delivery, Description};
use highwater_queue::format::Version;
use highwater_queue::{Effect, Error, Handled, Machine, Record, Request, Response};
use std::collections::{BTreeMap, VecDeque};

const EPOCH_MS: u64 = 1_700_000_000_000;

/// `T` says who waits for a record.
pub(super) struct Spool<T> {
    pub primary: Machine,
    replica: Machine,
    version: Version,
    /// The records that are proposed and not yet committed.
    log: VecDeque<(Vec<u8>, Option<T>)>,
    checkpoint: BTreeMap<u64, Bytes>,
    payloads: BTreeMap<u64, Vec<u8>>,
    number: u32,
    epoch: u64,
    /// The epoch, the revision and a queue's counts at the last check of the reports.
    counted: Option<((u64, u64), [u64; 7])>,
    pub now: u64,
}

impl<T> Spool<T> {
    pub fn new(number: u32, version: Version) -> Self {
        let mut spool = Self {
            primary: Machine::default(),
            replica: Machine::default(),
            version,
            log: VecDeque::new(),
            checkpoint: BTreeMap::new(),
            payloads: BTreeMap::new(),
            number,
            epoch: 0,
            counted: None,
            now: 0,
        };
        spool.begin_epoch();
        spool
    }

    /// The clocks of two spools are hours apart.
    fn wall(&self) -> Millis {
        Millis(EPOCH_MS + u64::from(self.number) * 7_200_000 + self.now)
    }

    fn begin_epoch(&mut self) {
        self.epoch += 1;
        let mut key = [self.number as u8; 32];
        key[..8].copy_from_slice(&self.epoch.to_le_bytes());
        self.primary.lead(self.epoch, key, self.now, self.wall());
        self.primary.set_cluster_version(self.version);
    }

    pub fn is_idle(&self) -> bool {
        self.log.is_empty()
    }

    /// Runs the timers. As on a node, the primary proposes its own records only once the earlier ones are applied.
    pub fn tick(&mut self, now: u64) {
        self.now = now;
        self.primary.set_time(now, self.wall());
        self.primary.tick();
        self.replica.tick();
        if self.log.iter().all(|(_, waiter)| waiter.is_some()) {
            for record in self.primary.upkeep() {
                self.propose(&record, None);
            }
        }
    }

    fn propose(&mut self, record: &Record, waiter: Option<T>) {
        self.primary.proposed(record);
        self.log.push_back((record.encode_after(&[]), waiter));
    }

    /// Returns `None` if the request went into the log.
    pub fn request(&mut self, queue: &str, request: Request, waiter: T) -> Option<Result<Response, Error>> {
        match self.primary.request(queue, request) {
            Ok(Handled::Propose(record)) => {
                self.propose(&record, Some(waiter));
                None
            }
            Ok(Handled::Respond(mut response)) => {
                let read = |(object, range): (u64, std::ops::Range<u64>)| {
                    Bytes::copy_from_slice(&self.payloads[&object][range.start as usize..range.end as usize])
                };
                let ranges = response.stored_ranges().into_iter().map(read).collect();
                response.fill(ranges).expect("the stored contents are intact");
                Some(Ok(response))
            }
            Err(error) => Some(Err(error)),
        }
    }

    /// The next record to commit, and who waits for it.
    pub fn next_record(&self) -> Option<(Record, Option<&T>)> {
        let (bytes, waiter) = self.log.front()?;
        Some((Record::decode(bytes.clone().into()).expect("a record that the primary encoded"), waiter.as_ref()))
    }

    /// Applies the record that [`Self::next_record`] returned.
    pub fn commit(&mut self, record: Record) -> (Result<Response, Error>, Option<T>) {
        let (bytes, waiter) = self.log.pop_front().expect("the record is in the log");
        drop(self.replica.apply(record.clone()));
        self.replica.take_effects().for_each(drop);
        let result = self.primary.apply(record);
        for effect in self.primary.take_effects() {
            if let Effect::Append { object, from_end, length, .. } = effect {
                let appended = &bytes[bytes.len() - from_end as usize..][..length as usize];
                self.payloads.entry(object).or_default().extend_from_slice(appended);
            }
        }
        (result, waiter)
    }

    /// The replica takes over, from its checkpoint if it `restarts`. Returns those whose records are lost.
    pub fn fail_over(&mut self, restarts: bool) -> Checked<Vec<T>> {
        if restarts {
            let (meta, changed) = self.replica.checkpoint();
            for (object, state) in changed {
                match state {
                    Some(state) => self.checkpoint.insert(object, state),
                    None => self.checkpoint.remove(&object),
                };
            }
            self.replica = Machine::load(&meta).expect("a checkpoint that a replica wrote");
            for (object, state) in &self.checkpoint {
                self.replica.load_object(*object, state).expect("a checkpoint that a replica wrote");
            }
        }
        self.check_replicas()?;
        std::mem::swap(&mut self.primary, &mut self.replica);
        self.begin_epoch();
        Ok(self.log.drain(..).filter_map(|(_, waiter)| waiter).collect())
    }

    pub fn check_replicas(&self) -> Checked {
        assert_state(self.primary.check_invariants())?;
        assert_state(self.replica.check_invariants())?;
        let agree = self.primary.fingerprint() == self.replica.fingerprint();
        hold(Invariant::ReplicasAgree, agree, || format!("spool {}", self.number))
    }

    /// Health checks and statistics skip idle queues, and must miss nothing by that.
    pub fn check_reports(&mut self, name: &str) -> Checked {
        let queue = self.describe(name);
        let is_filling = queue.limits().any(|usage| usage.reached || 2 * usage.used > usage.limit);
        let has_problem = is_filling || queue.overdue > 0 || queue.dead > 0;
        let is_watched = self.primary.describe_watched().iter().any(|watched| watched.name == name);
        hold(Invariant::StatusIsHonest, is_watched || !has_problem, || format!("no health check sees {queue:?}"))?;
        let revision = (self.epoch, self.primary.revision());
        let counts =
            [queue.ready, queue.delayed, queue.leased, queue.dead, queue.bytes, queue.dedup_keys, queue.sources];
        let before = self.counted.replace((revision, counts));
        let is_stale =
            before.is_some_and(|(old_revision, old_counts)| old_revision == revision && old_counts != counts);
        hold(Invariant::StatusIsHonest, !is_stale, || format!("{before:?} became {counts:?} in one revision"))
    }

    /// What an operator can see of a queue. Empty if it is not in this spool.
    pub fn messages(&self, queue: &str) -> Vec<Delivery> {
        self.primary.inspect_messages(queue).into_iter().flatten().collect()
    }

    pub fn describe(&self, queue: &str) -> Description {
        self.primary.inspect(queue).map(|inspected| inspected.description).unwrap_or_default()
    }
}
