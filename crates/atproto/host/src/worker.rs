//! The WAL writer. It commits queued transactions in batches, then applies them in order.

use crate::compaction::is_crowded;
use crate::error::Unsettled;
use crate::helper::{Helper, Job};
use crate::queue::{Mail, Told, Turn};
use crate::ring::Sent;
use crate::shared::{EVENTS, Shared, row_object, with_object};
use crate::slot::{Slot, lock};
use bytes::Bytes;
use highwater_base::OwnerId;
use highwater_pds::state::Effect;
use highwater_pds::{AccountId, Draft, Entry, Record, Sequence};
use highwater_wal::{AppendError, Frame, Location, Log, Poisoned};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

/// The only WAL frame kind that the PDS uses.
pub(crate) const RECORD: u8 = 1;
/// Startup transactions per sync: enough that signing takes longer than the disk.
pub(crate) const BATCH_TURNS: usize = 256;
/// The interval of time-based maintenance while idle.
const IDLE: Duration = Duration::from_secs(1);

/// WAL space used by one account lock. Every batch takes at least one page.
const LOCK_BYTES: u64 = 4 << 10;
/// The minimum reserve, in locks, including the ends of two batches.
const RESERVED_LOCKS_MIN: u64 = 18;

/// WAL space reserved for urgent transactions when the disk or the WAL is full.
///
/// It holds one lock per account, up to a quarter of a segment (4,000 locks in 64 MiB). By the time less than that is
/// left of a segment, it is known whether another can be allocated. Only the operator can use up the reserve.
fn reserved_bytes(accounts: u64, segment_bytes: u64) -> u64 {
    let most = (segment_bytes / 4).max(RESERVED_LOCKS_MIN * LOCK_BYTES);
    ((accounts + RESERVED_LOCKS_MIN) * LOCK_BYTES).min(most)
}

/// The single WAL writer. Production runs it with [`Worker::spawn`], and the simulator calls [`Worker::run_once`].
pub struct Worker {
    pub(crate) shared: Arc<Shared>,
    pub(crate) log: Log,
    pub(crate) sequence: Sequence,
    /// The last record applied.
    pub(crate) lsn: u64,
    pub(crate) helper: Option<Helper>,
    pub(crate) making_spare: bool,
    /// The last record that the latest checkpoint covers, and the checkpoint's monotonic time in milliseconds.
    pub(crate) checkpointed: (u64, u64),
    /// The monotonic time of the last cache trim, in milliseconds.
    pub(crate) trimmed: u64,
    /// Callbacks waiting for the next checkpoint.
    pub(crate) checkpoint_waits: Vec<Told>,
    /// Callbacks waiting for the running checkpoint.
    pub(crate) checkpoint_answers: Vec<Told>,
    pub(crate) checkpoint_failed: bool,
    /// Accounts that may need compaction.
    pub(crate) crowded: BTreeSet<AccountId>,
    /// Dropped with the writer.
    pub(crate) _end: End,
}

/// A transaction that has been appended to the WAL.
struct Placed {
    turn: Turn,
    payload: Bytes,
    location: Location,
    /// Whether the fallback draft was used for lack of space.
    fell_back: bool,
}

/// A transaction and its encoded record, which is `None` if sequence numbers are exhausted.
type Numbered = (Turn, Option<Bytes>);

/// The outcome of each transaction in the batch being committed.
#[derive(Default)]
struct Course {
    placed: Vec<Placed>,
    /// Barriers, which only wait for the others.
    waiting: Vec<Turn>,
    refused: Vec<(Turn, Unsettled)>,
}

impl Worker {
    /// Processes the available work, waiting only for the disk. Returns whether there was any.
    pub fn run_once(&mut self) -> bool {
        let batch = self.shared.queue.take();
        let busy = !batch.turns.is_empty() || !batch.mail.is_empty();
        self.read_mail(batch.mail);
        self.commit(batch.turns);
        self.keep_house();
        busy
    }

    /// Runs until stopped, then shuts down cleanly.
    pub(crate) fn run(mut self) -> Result<(), String> {
        loop {
            self.shared.queue.wait(IDLE);
            let batch = self.shared.queue.take();
            let last = batch.last;
            self.read_mail(batch.mail);
            self.commit(batch.turns);
            if last {
                return self.stop();
            }
            self.keep_house();
            if let Some(why) = self.shared.queue.ended() {
                return Err(why);
            }
        }
    }

    /// Starts the writer thread and the background threads.
    /// # Errors
    /// A thread could not be created.
    pub fn spawn(mut self) -> std::io::Result<Running> {
        self.helper = Some(Helper::spawn(&self.shared)?);
        let shared = Arc::clone(&self.shared);
        let thread = std::thread::Builder::new().name("pds-writer".into()).spawn(move || self.run())?;
        Ok(Running { shared, thread })
    }

    pub(crate) fn read_mail(&mut self, mail: Vec<Mail>) {
        for mail in mail {
            match mail {
                Mail::Spare(done) => self.take_spare(done),
                Mail::Checkpointed(result) => self.end_checkpoint(result),
                Mail::Checkpoint(done) => self.checkpoint_waits.push(done),
            }
        }
    }

    /// Stops the PDS after a disk failure or an inconsistent state. Nothing more becomes visible.
    pub(crate) fn fail(&self, why: &str) {
        tracing::error!(
            event = "pds_stopped",
            why,
            "the PDS has stopped accepting writes; acknowledged data is in the WAL. Restart the server to recover"
        );
        self.shared.queue.end(why);
        self.shared.ring.close(why);
    }

    /// Makes transactions durable, then applies them in order.
    pub(crate) fn commit(&mut self, turns: Vec<Turn>) {
        if turns.is_empty() {
            return;
        }
        if let Some(why) = self.shared.queue.ended() {
            turns.into_iter().for_each(|turn| (turn.done)(Err(Unsettled::Stopped(why.clone()))));
            return;
        }
        let mut course = Course::default();
        let placed = self.place(turns, &mut course);
        if let Err(poisoned) = placed.and_then(|()| self.log.sync()) {
            self.fail(&poisoned.reason);
            let stopped = || Err(Unsettled::Stopped(poisoned.reason.clone()));
            course.placed.into_iter().for_each(|placed| (placed.turn.done)(stopped()));
            course.waiting.into_iter().for_each(|turn| (turn.done)(stopped()));
            course.refused.into_iter().for_each(|(turn, why)| (turn.done)(Err(why)));
            return;
        }
        self.show(course);
    }

    /// Appends transactions in order: as one batch, or individually if the batch does not fit.
    fn place(&mut self, turns: Vec<Turn>, course: &mut Course) -> Result<(), Poisoned> {
        // If space is short, check each transaction against the space that the previous ones left.
        if self.lacks_room(turns.iter().map(|turn| turn.bytes() as u64 + LOCK_BYTES).sum()) {
            return turns.into_iter().try_for_each(|turn| match self.number(turn, course) {
                Some((turn, payload)) => self.place_alone(turn, payload, course),
                None => Ok(()),
            });
        }
        let numbered = turns.into_iter().filter_map(|turn| self.number(turn, course)).collect();
        if let Some(numbered) = self.place_together(numbered, course)? {
            for (turn, payload) in numbered {
                self.place_alone(turn, payload, course)?;
            }
        }
        Ok(())
    }

    /// Assigns sequence numbers to a transaction's events. Returns `None` if it is rejected or is only a barrier.
    fn number(&mut self, turn: Turn, course: &mut Course) -> Option<Numbered> {
        if is_overtaken(&turn) {
            course.refused.push((turn, Unsettled::Overtaken));
        } else if turn.draft.parts.is_empty() {
            course.waiting.push(turn);
        } else if self.is_reserved(&turn) {
            refuse_later(&turn);
            course.refused.push((turn, Unsettled::Full));
        } else {
            // Once numbers are exhausted, no later transaction gets any, so this leaves no gap.
            let payload = turn.draft.number(&mut self.sequence).map_err(|exhausted| {
                tracing::error!(event = "numbers_exhausted", %exhausted, "firehose sequence numbers are exhausted");
            });
            return Some((turn, payload.ok()));
        }
        None
    }

    /// Appends all transactions at once. Returns them if they must be tried individually, so that one that does not fit
    /// cannot fail the others.
    fn place_together(
        &mut self,
        numbered: Vec<Numbered>,
        course: &mut Course,
    ) -> Result<Option<Vec<Numbered>>, Poisoned> {
        let payloads: Option<Vec<&Bytes>> = numbered.iter().map(|(_, payload)| payload.as_ref()).collect();
        let Some(payloads) = payloads else { return Ok(Some(numbered)) };
        let frames = payloads.into_iter().enumerate().map(|(ahead, payload)| self.frame(payload.clone(), ahead));
        let frames: Vec<Frame> = frames.collect();
        match self.log.append(&frames) {
            Ok(locations) => {
                self.lsn += frames.len() as u64;
                let placed = numbered.into_iter().zip(locations).filter_map(|((turn, payload), location)| {
                    Some(Placed { turn, payload: payload?, location, fell_back: false })
                });
                course.placed.extend(placed);
                Ok(None)
            }
            Err(AppendError::Poisoned(poisoned)) => {
                let stopped = |(turn, _)| (turn, Unsettled::Stopped(poisoned.reason.clone()));
                course.refused.extend(numbered.into_iter().map(stopped));
                Err(poisoned)
            }
            Err(AppendError::Full { .. } | AppendError::TooLarge { .. }) => Ok(Some(numbered)),
        }
    }

    /// Whether a transaction that is not urgent would use the reserve.
    fn is_reserved(&self, turn: &Turn) -> bool {
        !turn.urgent && self.lacks_room(turn.bytes() as u64)
    }

    /// Whether writing `bytes` would use the reserve.
    fn lacks_room(&self, bytes: u64) -> bool {
        let reserved = || {
            let accounts = self.shared.state().accounts.len() as u64;
            reserved_bytes(accounts, self.shared.options.log.segment_bytes)
        };
        // Allow for page headers.
        let taken = bytes + bytes / 64 + LOCK_BYTES;
        self.log.room_unreleased().is_some_and(|room| room < taken + reserved())
    }

    fn frame(&self, payload: Bytes, ahead: usize) -> Frame {
        Frame { owner: OwnerId::PDS, kind: RECORD, position: self.lsn + 1 + ahead as u64, payload }
    }

    fn place_alone(&mut self, turn: Turn, payload: Option<Bytes>, course: &mut Course) -> Result<(), Poisoned> {
        if is_overtaken(&turn) {
            course.refused.push((turn, Unsettled::Overtaken));
            return Ok(());
        }
        if self.is_reserved(&turn) {
            refuse_later(&turn);
            course.refused.push((turn, Unsettled::Full));
            return Ok(());
        }
        let fallback = turn.fallback.as_ref().and_then(|fallback| fallback.number(&mut self.sequence).ok());
        let why = if payload.is_none() { Unsettled::Numbers } else { Unsettled::Full };
        for (payload, fell_back) in [(payload, false), (fallback, true)] {
            let Some(payload) = payload else { continue };
            match self.log.append(&[self.frame(payload.clone(), 0)]) {
                Ok(locations) => {
                    self.lsn += 1;
                    if fell_back {
                        refuse_later(&turn);
                    }
                    if let Some(location) = locations.first().copied() {
                        course.placed.push(Placed { turn, payload, location, fell_back });
                    }
                    return Ok(());
                }
                Err(AppendError::Poisoned(poisoned)) => {
                    course.refused.push((turn, Unsettled::Stopped(poisoned.reason.clone())));
                    return Err(poisoned);
                }
                Err(AppendError::Full { .. } | AppendError::TooLarge { .. }) => {}
            }
        }
        refuse_later(&turn);
        course.refused.push((turn, why));
        Ok(())
    }

    /// Applies the durable transactions, then delivers their results.
    fn show(&mut self, course: Course) {
        let first = self.lsn + 1 - course.placed.len() as u64;
        let mut raised: Vec<Arc<Slot>> = course.refused.iter().filter_map(|(turn, _)| slot_of(turn)).collect();
        let mut placed = (first..).zip(course.placed);
        while let Some((lsn, Placed { turn, payload, location, fell_back })) = placed.next() {
            if let Err(why) = self.apply(&turn, &payload, location, fell_back) {
                let why = format!("WAL record {lsn}: {why}");
                self.fail(&why);
                (turn.done)(Err(Unsettled::Stopped(why.clone())));
                placed.for_each(|(_, placed)| (placed.turn.done)(Err(Unsettled::Stopped(why.clone()))));
                return;
            }
            if fell_back {
                raised.extend(slot_of(&turn));
            }
            self.shared.witnesses.write_first(&*self.shared.disk, || self.shared.state());
            settled(&turn);
            (turn.done)(Ok(()));
        }
        for turn in course.waiting {
            settled(&turn);
            // A transaction that it depends on may have been rejected in this batch.
            let judged = if is_overtaken(&turn) { Err(Unsettled::Overtaken) } else { Ok(()) };
            (turn.done)(judged);
        }
        // New transactions now start again from the durable state.
        for slot in raised {
            slot.generation.store(slot.refused_below.load(Ordering::Relaxed), Ordering::Release);
        }
        let refused = course.refused.len() as u64;
        for (turn, why) in course.refused {
            settled(&turn);
            (turn.done)(Err(why));
        }
        let mut figures = lock(&self.shared.figures);
        figures.turns_refused += refused;
        (figures.lsn, figures.log) = (self.lsn, self.log.metrics());
    }

    /// Applies a record to the state, the store, the account's caches and the ring, in that order.
    fn apply(&mut self, turn: &Turn, payload: &Bytes, location: Location, fell_back: bool) -> Result<(), String> {
        let record = Record::decode(payload.clone()).map_err(|error| error.to_string())?;
        let mut removed = Vec::new();
        let mut sections = Vec::new();
        {
            let mut state = self.shared.state_mut();
            let effects = state.apply(&record).map_err(|error| error.to_string())?;
            let mut store = lock(&self.shared.store);
            for effect in effects {
                match effect {
                    Effect::EventKept { offset, place } => {
                        with_object(&mut store, EVENTS).append(EVENTS, offset, location, place)
                    }
                    Effect::BlocksKept { account, offset, place } => {
                        let object = row_object(account);
                        with_object(&mut store, object).append(object, offset, location, place.clone());
                        sections.push((account, offset, payload.slice(place.start as usize..place.end as usize)));
                        let written = turn.chain.is_none();
                        let row = state.accounts.get(&account);
                        if written && row.is_some_and(|row| is_crowded(&row.blocks)) {
                            self.crowded.insert(account);
                        }
                    }
                    Effect::BlocksReleased { account, front } => {
                        let object = row_object(account);
                        with_object(&mut store, object).release_front(object, front);
                    }
                    Effect::BlobRemoved(account, cid) => removed.push((account, cid)),
                }
            }
            if let (Some((slot, _)), Some(tree), false) = (&turn.slot, &turn.tree, fell_back) {
                *lock(&slot.tree) = Some(tree.clone());
            }
        }
        for (account, offset, sections) in sections {
            self.shared.slots.note_blocks(account, offset, &sections);
        }
        let sent = record.entries.into_iter().filter_map(|entry| match entry {
            Entry::Event(event) => {
                Some(Sent { seq: event.seq, account: event.account, kind: event.kind, frame: event.frame })
            }
            _ => None,
        });
        self.shared.ring.push(sent.inspect(|sent| self.count_event(sent.account)).collect());
        for (account, cid) in removed {
            self.give(Job::RemoveBlob(account, cid));
        }
        Ok(())
    }

    /// Warns at half the budget, so that the warning comes in time even if the relay's hour straddles two of ours.
    fn count_event(&self, account: AccountId) {
        let budget = highwater_pds::relay::events_per_hour(self.shared.options.account_limit);
        let events = lock(&self.shared.figures).hourly.count(account, self.shared.clock.monotonic());
        if events == budget / 2 {
            let handle = self.shared.state().accounts.get(&account).map(|row| row.handle.to_string());
            tracing::warn!(
                event = "relay_budget",
                handle,
                events,
                budget,
                "one account has used half of the events that a relay reads from this host per hour; beyond that \
             limit all accounts are delayed. Batch its writes or lower pds.points_per_hour"
            );
        }
    }

    /// Commits and applies drafts synchronously. Used at startup, when there are no other writers.
    pub(crate) fn settle(&mut self, drafts: Vec<Draft>) -> Result<(), Unsettled> {
        let (sender, receiver) = std::sync::mpsc::channel();
        let turns = drafts.into_iter().map(|draft| {
            let sender = sender.clone();
            let done = Box::new(move |result| drop(sender.send(result)));
            // Startup writes may use the reserve.
            Turn { slot: None, chain: None, draft, fallback: None, urgent: true, tree: None, done }
        });
        self.commit(turns.collect());
        drop(sender);
        receiver.into_iter().collect()
    }
}

fn slot_of(turn: &Turn) -> Option<Arc<Slot>> {
    turn.slot.as_ref().map(|(slot, _)| Arc::clone(slot))
}

/// Whether a transaction depends on one that was rejected.
fn is_overtaken(turn: &Turn) -> bool {
    let broken = turn.chain.as_ref().is_some_and(|chain| chain.load(Ordering::Relaxed));
    broken
        || turn.slot.as_ref().is_some_and(|(slot, generation)| *generation < slot.refused_below.load(Ordering::Relaxed))
}

/// Causes the transactions that depend on this one to be rejected.
fn refuse_later(turn: &Turn) {
    if let Some(chain) = &turn.chain {
        chain.store(true, Ordering::Relaxed);
    }
    if let Some((slot, generation)) = &turn.slot {
        slot.refused_below.fetch_max(generation + 1, Ordering::Relaxed);
    }
}

fn settled(turn: &Turn) {
    if let Some((slot, _)) = &turn.slot {
        slot.settled.fetch_add(1, Ordering::Release);
    }
}

/// Fails all waiters when the writer ends for any reason, including a panic.
pub(crate) struct End(pub Arc<Shared>);

impl Drop for End {
    fn drop(&mut self) {
        let why = "the PDS writer has stopped";
        self.0.queue.end(why);
        self.0.ring.close(why);
    }
}

/// A running writer thread.
pub struct Running {
    shared: Arc<Shared>,
    thread: JoinHandle<Result<(), String>>,
}

impl Running {
    /// Commits queued transactions, takes a checkpoint and closes the WAL.
    /// # Errors
    /// The shutdown was not clean. Acknowledged writes are safe.
    pub fn stop(self) -> Result<(), String> {
        self.shared.queue.stop();
        self.thread.join().unwrap_or_else(|_| Err("the PDS writer thread panicked".into()))
    }

    /// Whether the writer thread has ended.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }
}
