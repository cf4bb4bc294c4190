//! The state machine of one spool (a set of queues that share a replicated log), and its request dispatch.
//!
//! The primary responds to a request directly or turns it into a log record, which every replica applies. Message
//! bodies are not kept here: applying a record yields `Effect`s, which the caller performs on the store.
//!
//! An *object* is a numbered item in the store. A *chunk* is a group of consecutive messages that share one object. A
//! *move* transfers queues to another spool.

mod apply;
mod checkpoint;
mod compact;
mod dropped;
mod expire;
mod export;
mod import;
mod inspect;
mod invariants;
mod lookup;
mod manage;
mod messages;
mod ownership;
mod purge;
mod receive;
mod restore;
mod schedules;
mod send;
mod settle;
mod sources;
mod tasks;
#[cfg(test)]
mod tests;
mod tokens;
mod trouble;
mod unique;
mod upkeep;

pub use checkpoint::DeferredState;
pub use inspect::Inspected;
pub use trouble::{Stall, Trouble};

use crate::api::{Manage, Request, Response};
use crate::chunk::{Chunk, Chunks};
use crate::cost;
use crate::error::Error;
use crate::format::{Version, since_4};
use crate::garbage::Garbage;
use crate::group_names::Interner;
use crate::queue::Queue;
use crate::record::{Operation, Record};
use crate::settings::Settings;
use crate::task::Task;
use crate::timers::Timers;
use bytes::Bytes;
use highwater_base::Millis;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The first object keys of chunks, and of pages of dedup keys, retired sources and dropped messages. Objects are loaded
/// in key order: queues, chunks, pages.
const CHUNK: u64 = 1 << 60;
const KEY_PAGE: u64 = 2 << 60;
const RETIRED_PAGE: u64 = 3 << 60;
const DROPPED_PAGE: u64 = 4 << 60;

/// Messages that one timer pass or one step of a task covers.
const STEP_MAX: usize = 4_096;

/// What the store must do for an applied record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Append part of the record to an object, which is new if `start` is 0.
    Append {
        /// The object.
        object: u64,
        /// Its length so far.
        start: u64,
        /// How far before the end of the record the bytes begin.
        from_end: u32,
        /// How many there are.
        length: u32,
    },
    /// Delete an object.
    Remove(u64),
    /// Free the bytes of an object below this offset.
    ReleasePrefix(u64, u64),
}

/// How the primary handles a request.
#[derive(Debug)]
pub enum Handled {
    /// This is the response.
    Respond(Response),
    /// Propose this and, if that worked, call [`Machine::proposed`]. Applying it gives the response.
    Propose(Record),
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Meta {
    /// The time of the last record.
    time: u64,
    /// The highest message ID that is reserved.
    last_id: u64,
    /// The last number given to a queue, a task or a page of keys.
    last_number: u64,
    tasks: BTreeMap<u64, Task>,
    /// The numbers that are reserved for queues which are about to be created, by name.
    #[serde(with = "since_4")]
    reservations: BTreeMap<String, u64>,
}

/// The queues of one spool.
#[derive(Debug, Default)]
pub struct Machine {
    /// The highest format version of the applied records. It decides how records apply and checkpoints are written.
    version: Version,
    meta: Meta,
    names: BTreeMap<String, u64>,
    queues: BTreeMap<u64, Queue>,
    chunks: Chunks,
    /// Objects that changed since the last checkpoint. For a page, the value is its queue's number.
    changed: BTreeMap<u64, u64>,
    effects: Vec<Effect>,

    // Every replica keeps these for itself.
    /// See [`Self::revision`].
    revision: u64,
    interner: Interner,
    garbage: Garbage,
    visits: upkeep::Visits,
    /// For each chunk that has lost messages, when to see whether it is worth compacting.
    compaction_timers: Timers,

    // The rest is not replicated, and matters only on the primary.
    /// The version that every node can apply.
    cluster_version: Version,
    epoch: u64,
    /// Queues that may have something new to deliver.
    woken: BTreeSet<u64>,
    tokens: tokens::Tokens,
    /// The state of each move that is copying queues to another spool, by task ID.
    exports: BTreeMap<u64, export::Session>,
    /// Why the latest attempt of each move failed.
    export_failures: BTreeMap<u64, String>,
    attempts_started: u64,
    schedules_held: bool,
    leases_held: bool,
    /// Whether any election or restore of the spool may have lost writes.
    has_lost_writes: bool,
    /// The timestamp for new records. It follows the wall clock forwards, and keeps running when that steps back.
    now: u64,
    wall: Millis,
    monotonic: u64,
}

impl Machine {
    /// Bytes of all messages.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.queues.values().map(|queue| queue.stored.bytes).sum()
    }

    /// Changes whenever this replica's queues or their counts may have, so that a caller can keep what it derived from
    /// them. Heartbeats and empty receives leave it as it is.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Follows the log time, so that a machine which is loaded in place of this one does not count from 0 again.
    fn revise(&mut self) {
        self.revision = self.now.max(self.revision + 1);
    }

    /// The tasks: those that run, and the latest that ended.
    pub fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.meta.tasks.values()
    }

    /// The number of a queue. Numbers are not reused.
    /// # Errors
    /// `QueueNotFound`.
    pub fn number(&self, name: &str) -> Result<u64, Error> {
        self.names.get(name).copied().ok_or(Error::QueueNotFound)
    }

    /// A queue's settings.
    #[must_use]
    pub fn settings(&self, number: u64) -> Option<&Settings> {
        self.queues.get(&number).map(|queue| &queue.stored.settings)
    }

    /// Becomes the primary: no message is leased, and only tokens signed with `key` are valid.
    pub fn lead(&mut self, epoch: u64, key: [u8; 32], monotonic: u64, wall: Millis) {
        self.epoch = epoch;
        self.tokens.reset(key);
        self.exports.clear();
        self.export_failures.clear();
        self.monotonic = monotonic;
        self.wall = wall;
        self.now = self.now.max(self.meta.time).max(wall.0);
        for (number, queue) in &mut self.queues {
            queue.delivery.has_stale_leases = !queue.delivery.leases.is_empty();
            self.visits.touch(*number);
        }
        self.revise();
        self.forget_all_deliveries();
        self.allow_retakes_from(monotonic);
        self.tick();
    }

    /// Begins each queue's period for [retakes](crate::retake) at this monotonic time. A primary calls it after
    /// [`Self::lead`] if it cannot take receives at once.
    pub fn allow_retakes_from(&mut self, monotonic: u64) {
        for queue in self.queues.values_mut() {
            let period_ms = crate::retake::seconds(&queue.stored.tags) * 1_000;
            queue.retaken.clear();
            queue.retakes_until =
                (period_ms > 0 && queue.stored.messages > queue.dead).then_some(monotonic + period_ms);
        }
    }

    /// Sets the primary's clocks.
    pub fn set_time(&mut self, monotonic: u64, wall: Millis) {
        let elapsed = monotonic.saturating_sub(self.monotonic);
        self.now = (self.now + elapsed).max(wall.0);
        self.monotonic += elapsed;
        self.wall = wall;
    }

    /// Suspends or resumes lease expiry. While no ack can be logged, expiring leases would only repeat jobs and use up
    /// their attempts.
    pub fn hold_leases(&mut self, held: bool) {
        self.leases_held = held;
    }

    /// Tells the primary whether the spool may ever have lost writes. Any stored message may then have run already.
    pub fn set_lost_writes(&mut self, has_lost_writes: bool) {
        self.has_lost_writes = has_lost_writes;
    }

    /// Lets the primary write records of a version, once every node can apply them.
    pub fn set_cluster_version(&mut self, version: Version) {
        self.cluster_version = version;
    }

    /// Handles a request on the primary. A receive returns at once, with or without messages.
    /// # Errors
    /// [`Error`].
    pub fn request(&mut self, name: &str, request: Request) -> Result<Handled, Error> {
        self.check(&request)?;
        let queue = self.available(name);
        let response = match request {
            Request::Send(mut batch) => {
                self.note_delivered_holders(queue?, &mut batch.items);
                let operation = if batch.failures.is_empty() {
                    Operation::Send(batch.items)
                } else {
                    Operation::Restore(batch.items, batch.failures)
                };
                let record = self.record(name, operation);
                return Ok(Handled::Propose(Record { payload: batch.payload, ..record }));
            }
            Request::Manage(manage) => {
                self.check_not_frozen(name, &manage)?;
                // The caller knows that every node can apply version 4, even if this node has not heard so yet.
                let needed = if matches!(manage, Manage::Ownership(_)) { Version::Four } else { Version::One };
                let record = self.record(name, Operation::Manage(manage));
                return Ok(Handled::Propose(Record { version: record.version.max(needed), ..record }));
            }
            Request::Settle(operations) => return Ok(self.settle(queue?, operations)),
            Request::AckById { epoch, id } => return self.ack_by_id(queue?, epoch, id),
            Request::PutSchedule(schedule, definition) => return self.plan_schedule(queue?, schedule, *definition),
            Request::Export(export) => return self.export(export),
            Request::Import(import) => return Ok(self.propose_import(*import)),
            Request::Receive(receive) => {
                let number = queue?;
                let messages = self.receive(number, &receive)?;
                self.receive_response(number, &receive, messages)
            }
            Request::Describe => {
                let number = queue?;
                self.run_timers(number);
                Response::Queue(Box::new(self.describe(number)), false)
            }
            // These are about the spool, which is the wrong one if the queue has left it.
            Request::List | Request::Tasks if !name.is_empty() && queue == Err(Error::QueueNotFound) => {
                return Err(Error::QueueNotFound);
            }
            Request::List => Response::Queues(self.describe_all()),
            Request::Browse { state, from, limit } => self.browse(queue?, state, from, limit),
            Request::Peek(id) => {
                let number = queue?;
                let message = self.peek(number, self.find_message(number, id)?);
                Response::Messages(Vec::from_iter(message), None)
            }
            Request::Locate(id) => self.locate(queue?, id)?,
            Request::Task(id) => Response::Task(Box::new(self.describe_task(id)?)),
            Request::Tasks => Response::Tasks(self.describe_tasks(name)),
            Request::Tags => Response::Tags(self.queues[&queue?].stored.tags.clone()),
            Request::Schedules => Response::Schedules(self.queues[&queue?].stored.schedules.clone()),
            Request::NewSources(sources) => {
                let known = &self.queues[&queue?].stored.watermarks;
                Response::Count(sources.iter().filter(|source| !known.contains_key(*source)).count() as u64)
            }
            Request::HoldSchedules(held) => {
                self.schedules_held = held;
                Response::Done
            }
            Request::PlanCompaction => self.plan_compaction(),
            Request::Compact(compaction) => return self.propose_compaction(*compaction),
            Request::ExportKeys(cursor) => self.export_keys(queue?, cursor),
        };
        Ok(Handled::Respond(response))
    }

    /// Checks a request's ranges, and that every node could apply what it writes.
    /// # Errors
    /// `Invalid` or `UpgradeNeeded`.
    pub fn check(&self, request: &Request) -> Result<(), Error> {
        request.check()?;
        if self.write_version() == Version::One && !request.is_in_version_1() {
            return Err(Error::UpgradeNeeded);
        }
        if self.write_version() < Version::Five && request.needs_version_5() {
            return Err(Error::UpgradeNeeded);
        }
        if self.write_version() < Version::Six && request.needs_version_6() {
            return Err(Error::UpgradeNeeded);
        }
        if matches!(request, Request::Manage(Manage::StartMessageMove { .. })) && self.write_version() < Version::Four {
            return Err(Error::UpgradeNeeded);
        }
        Ok(())
    }

    /// The number of a queue that takes requests.
    fn available(&self, name: &str) -> Result<u64, Error> {
        let number = self.number(name)?;
        self.check_available(number)?;
        Ok(number)
    }

    fn check_available(&self, number: u64) -> Result<(), Error> {
        let queue = self.queues.get(&number).ok_or(Error::QueueNotFound)?;
        if queue.is_arriving() {
            Err(Error::QueueNotFound)
        } else if self.is_frozen(queue) {
            Err(Error::Switching)
        } else {
            Ok(())
        }
    }

    fn write_version(&self) -> Version {
        self.version.max(self.cluster_version)
    }

    fn record(&self, name: &str, operation: Operation) -> Record {
        Record { version: self.write_version(), at: self.now, queue: name.to_owned(), operation, payload: Bytes::new() }
    }

    fn next_number(&mut self) -> u64 {
        self.meta.last_number += 1;
        self.meta.last_number
    }

    /// Borrows a queue and the chunks without marking the queue for the next checkpoint, as for a lease change.
    fn volatile(&mut self, queue: u64) -> (&mut Queue, &Chunks) {
        self.visits.touch(queue);
        (self.queues.get_mut(&queue).expect("a queue outlives its messages"), &self.chunks)
    }

    /// Borrows a queue to change its stored state: marks it for the next checkpoint, and wakes its receivers.
    fn edit(&mut self, queue: u64) -> &mut Queue {
        self.changed.insert(queue, queue);
        self.revise();
        self.woken.insert(queue);
        self.volatile(queue).0
    }

    fn edit_chunk(&mut self, key: u64) -> &mut Chunk {
        self.mark_chunk_changed(key);
        self.chunks.get_mut(key)
    }

    fn mark_chunk_changed(&mut self, key: u64) {
        cost::count_unit();
        self.changed.insert(CHUNK + key, 0);
        for session in self.exports.values_mut() {
            session.mark_changed(key);
        }
    }
}
