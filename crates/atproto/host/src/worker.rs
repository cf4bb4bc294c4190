//! The WAL writer. It commits queued transactions in batches, then applies them in order.

use crate::background::{Background, Job};
use crate::compaction::needs_compaction;
use crate::error::CommitError;
use crate::queue::{CheckpointCallback, Message, QueuedTransaction};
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
pub(crate) const STARTUP_BATCH_MAX: usize = 256;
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
    pub(crate) helper: Option<Background>,
    pub(crate) making_spare: bool,
    /// The last record that the latest checkpoint covers, and the checkpoint's monotonic time in milliseconds.
    pub(crate) checkpointed: (u64, u64),
    /// The monotonic time of the last cache trim, in milliseconds.
    pub(crate) trimmed: u64,
    /// Callbacks waiting for the next checkpoint.
    pub(crate) next_checkpoint_waiters: Vec<CheckpointCallback>,
    /// Callbacks waiting for the running checkpoint.
    pub(crate) checkpoint_waiters: Vec<CheckpointCallback>,
    pub(crate) checkpoint_failed: bool,
    /// Accounts that may need compaction.
    pub(crate) compaction_candidates: BTreeSet<AccountId>,
    /// Dropped with the writer.
    pub(crate) _end: ShutdownGuard,
}

/// A transaction that has been appended to the WAL.
struct Appended {
    transaction: QueuedTransaction,
    payload: Bytes,
    location: Location,
    /// Whether the fallback draft was used for lack of space.
    fell_back: bool,
}

/// A transaction and its encoded record, which is `None` if sequence numbers are exhausted.
type Numbered = (QueuedTransaction, Option<Bytes>);

/// The outcome of each transaction in the batch being committed.
#[derive(Default)]
struct BatchOutcome {
    placed: Vec<Appended>,
    /// Barriers, which only wait for the others.
    waiting: Vec<QueuedTransaction>,
    refused: Vec<(QueuedTransaction, CommitError)>,
}

impl Worker {
    /// Processes the available work, waiting only for the disk. Returns whether there was any.
    pub fn run_once(&mut self) -> bool {
        let batch = self.shared.queue.take();
        let busy = !batch.transactions.is_empty() || !batch.messages.is_empty();
        self.handle_messages(batch.messages);
        self.commit(batch.transactions);
        self.run_maintenance();
        busy
    }

    /// Runs until stopped, then shuts down cleanly.
    pub(crate) fn run(mut self) -> Result<(), String> {
        loop {
            self.shared.queue.wait(IDLE);
            let batch = self.shared.queue.take();
            let last = batch.last;
            self.handle_messages(batch.messages);
            self.commit(batch.transactions);
            if last {
                return self.stop();
            }
            self.run_maintenance();
            if let Some(why) = self.shared.queue.ended() {
                return Err(why);
            }
        }
    }

    /// Starts the writer thread and the background threads.
    /// # Errors
    /// A thread could not be created.
    pub fn spawn(mut self) -> std::io::Result<Running> {
        self.helper = Some(Background::spawn(&self.shared)?);
        let shared = Arc::clone(&self.shared);
        let thread = std::thread::Builder::new().name("pds-writer".into()).spawn(move || self.run())?;
        Ok(Running { shared, thread })
    }

    pub(crate) fn handle_messages(&mut self, messages: Vec<Message>) {
        for messages in messages {
            match messages {
                Message::Spare(done) => self.take_spare(done),
                Message::Checkpointed(result) => self.end_checkpoint(result),
                Message::Checkpoint(done) => self.next_checkpoint_waiters.push(done),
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
    pub(crate) fn commit(&mut self, transactions: Vec<QueuedTransaction>) {
        if transactions.is_empty() {
            return;
        }
        if let Some(why) = self.shared.queue.ended() {
            transactions.into_iter().for_each(|transaction| (transaction.done)(Err(CommitError::Stopped(why.clone()))));
            return;
        }
        let mut outcome = BatchOutcome::default();
        let placed = self.append_batch(transactions, &mut outcome);
        if let Err(poisoned) = placed.and_then(|()| self.log.sync()) {
            self.fail(&poisoned.reason);
            let stopped = || Err(CommitError::Stopped(poisoned.reason.clone()));
            outcome.placed.into_iter().for_each(|placed| (placed.transaction.done)(stopped()));
            outcome.waiting.into_iter().for_each(|transaction| (transaction.done)(stopped()));
            outcome.refused.into_iter().for_each(|(transaction, why)| (transaction.done)(Err(why)));
            return;
        }
        self.publish(outcome);
    }

    /// Appends transactions in order: as one batch, or individually if the batch does not fit.
    fn append_batch(
        &mut self,
        transactions: Vec<QueuedTransaction>,
        outcome: &mut BatchOutcome,
    ) -> Result<(), Poisoned> {
        // If space is short, check each transaction against the space that the previous ones left.
        if self.would_use_reserve(transactions.iter().map(|transaction| transaction.bytes() as u64 + LOCK_BYTES).sum())
        {
            return transactions.into_iter().try_for_each(|transaction| match self.number(transaction, outcome) {
                Some((transaction, payload)) => self.append_alone(transaction, payload, outcome),
                None => Ok(()),
            });
        }
        let numbered = transactions.into_iter().filter_map(|transaction| self.number(transaction, outcome)).collect();
        if let Some(numbered) = self.append_together(numbered, outcome)? {
            for (transaction, payload) in numbered {
                self.append_alone(transaction, payload, outcome)?;
            }
        }
        Ok(())
    }

    /// Assigns sequence numbers to a transaction's events. Returns `None` if it is rejected or is only a barrier.
    fn number(&mut self, transaction: QueuedTransaction, outcome: &mut BatchOutcome) -> Option<Numbered> {
        if depends_on_rejected(&transaction) {
            outcome.refused.push((transaction, CommitError::Overtaken));
        } else if transaction.draft.parts.is_empty() {
            outcome.waiting.push(transaction);
        } else if self.needs_reserve(&transaction) {
            reject_dependents(&transaction);
            outcome.refused.push((transaction, CommitError::Full));
        } else {
            // Once numbers are exhausted, no later transaction gets any, so this leaves no gap.
            let payload = transaction.draft.number(&mut self.sequence).map_err(|exhausted| {
                tracing::error!(event = "numbers_exhausted", %exhausted, "firehose sequence numbers are exhausted");
            });
            return Some((transaction, payload.ok()));
        }
        None
    }

    /// Appends all transactions at once. Returns them if they must be tried individually, so that one that does not fit
    /// cannot fail the others.
    fn append_together(
        &mut self,
        numbered: Vec<Numbered>,
        outcome: &mut BatchOutcome,
    ) -> Result<Option<Vec<Numbered>>, Poisoned> {
        let payloads: Option<Vec<&Bytes>> = numbered.iter().map(|(_, payload)| payload.as_ref()).collect();
        let Some(payloads) = payloads else { return Ok(Some(numbered)) };
        let frames = payloads.into_iter().enumerate().map(|(ahead, payload)| self.frame(payload.clone(), ahead));
        let frames: Vec<Frame> = frames.collect();
        match self.log.append(&frames) {
            Ok(locations) => {
                self.lsn += frames.len() as u64;
                let placed = numbered.into_iter().zip(locations).filter_map(|((transaction, payload), location)| {
                    Some(Appended { transaction, payload: payload?, location, fell_back: false })
                });
                outcome.placed.extend(placed);
                Ok(None)
            }
            Err(AppendError::Poisoned(poisoned)) => {
                let stopped = |(transaction, _)| (transaction, CommitError::Stopped(poisoned.reason.clone()));
                outcome.refused.extend(numbered.into_iter().map(stopped));
                Err(poisoned)
            }
            Err(AppendError::Full { .. } | AppendError::TooLarge { .. }) => Ok(Some(numbered)),
        }
    }

    /// Whether a transaction that is not urgent would use the reserve.
    fn needs_reserve(&self, transaction: &QueuedTransaction) -> bool {
        !transaction.urgent && self.would_use_reserve(transaction.bytes() as u64)
    }

    /// Whether writing `bytes` would use the reserve.
    fn would_use_reserve(&self, bytes: u64) -> bool {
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

    fn append_alone(
        &mut self,
        transaction: QueuedTransaction,
        payload: Option<Bytes>,
        outcome: &mut BatchOutcome,
    ) -> Result<(), Poisoned> {
        if depends_on_rejected(&transaction) {
            outcome.refused.push((transaction, CommitError::Overtaken));
            return Ok(());
        }
        if self.needs_reserve(&transaction) {
            reject_dependents(&transaction);
            outcome.refused.push((transaction, CommitError::Full));
            return Ok(());
        }
        let fallback = transaction.fallback.as_ref().and_then(|fallback| fallback.number(&mut self.sequence).ok());
        let why = if payload.is_none() { CommitError::Numbers } else { CommitError::Full };
        for (payload, fell_back) in [(payload, false), (fallback, true)] {
            let Some(payload) = payload else { continue };
            match self.log.append(&[self.frame(payload.clone(), 0)]) {
                Ok(locations) => {
                    self.lsn += 1;
                    if fell_back {
                        reject_dependents(&transaction);
                    }
                    if let Some(location) = locations.first().copied() {
                        outcome.placed.push(Appended { transaction, payload, location, fell_back });
                    }
                    return Ok(());
                }
                Err(AppendError::Poisoned(poisoned)) => {
                    outcome.refused.push((transaction, CommitError::Stopped(poisoned.reason.clone())));
                    return Err(poisoned);
                }
                Err(AppendError::Full { .. } | AppendError::TooLarge { .. }) => {}
            }
        }
        reject_dependents(&transaction);
        outcome.refused.push((transaction, why));
        Ok(())
    }

    /// Applies the durable transactions, then delivers their results.
    fn publish(&mut self, outcome: BatchOutcome) {
        let first = self.lsn + 1 - outcome.placed.len() as u64;
        let mut raised: Vec<Arc<Slot>> =
            outcome.refused.iter().filter_map(|(transaction, _)| slot_of(transaction)).collect();
        let mut placed = (first..).zip(outcome.placed);
        while let Some((lsn, Appended { transaction, payload, location, fell_back })) = placed.next() {
            if let Err(why) = self.apply(&transaction, &payload, location, fell_back) {
                let why = format!("WAL record {lsn}: {why}");
                self.fail(&why);
                (transaction.done)(Err(CommitError::Stopped(why.clone())));
                placed.for_each(|(_, placed)| (placed.transaction.done)(Err(CommitError::Stopped(why.clone()))));
                return;
            }
            if fell_back {
                raised.extend(slot_of(&transaction));
            }
            self.shared.witnesses.write_first(&*self.shared.disk, || self.shared.state());
            settled(&transaction);
            (transaction.done)(Ok(()));
        }
        for transaction in outcome.waiting {
            settled(&transaction);
            // A transaction that it depends on may have been rejected in this batch.
            let judged = if depends_on_rejected(&transaction) { Err(CommitError::Overtaken) } else { Ok(()) };
            (transaction.done)(judged);
        }
        // New transactions now start again from the durable state.
        for slot in raised {
            slot.generation.store(slot.refused_below.load(Ordering::Relaxed), Ordering::Release);
        }
        let refused = outcome.refused.len() as u64;
        for (transaction, why) in outcome.refused {
            settled(&transaction);
            (transaction.done)(Err(why));
        }
        let mut stats = lock(&self.shared.stats);
        stats.turns_refused += refused;
        (stats.lsn, stats.log) = (self.lsn, self.log.metrics());
    }

    /// Applies a record to the state, the store, the account's caches and the ring, in that order.
    fn apply(
        &mut self,
        transaction: &QueuedTransaction,
        payload: &Bytes,
        location: Location,
        fell_back: bool,
    ) -> Result<(), String> {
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
                        let written = transaction.chain.is_none();
                        let row = state.accounts.get(&account);
                        if written && row.is_some_and(|row| needs_compaction(&row.blocks)) {
                            self.compaction_candidates.insert(account);
                        }
                    }
                    Effect::BlocksReleased { account, front } => {
                        let object = row_object(account);
                        with_object(&mut store, object).release_front(object, front);
                    }
                    Effect::BlobRemoved(account, cid) => removed.push((account, cid)),
                }
            }
            if let (Some((slot, _)), Some(tree), false) = (&transaction.slot, &transaction.tree, fell_back) {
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
            self.dispatch(Job::RemoveBlob(account, cid));
        }
        Ok(())
    }

    /// Warns at half the budget, so that the warning comes in time even if the relay's hour straddles two of ours.
    fn count_event(&self, account: AccountId) {
        let budget = highwater_pds::relay::events_per_hour(self.shared.options.account_limit);
        let events = lock(&self.shared.stats).hourly.count(account, self.shared.clock.monotonic());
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
    pub(crate) fn settle(&mut self, drafts: Vec<Draft>) -> Result<(), CommitError> {
        let (sender, receiver) = std::sync::mpsc::channel();
        let transactions = drafts.into_iter().map(|draft| {
            let sender = sender.clone();
            let done = Box::new(move |result| drop(sender.send(result)));
            // Startup writes may use the reserve.
            QueuedTransaction { slot: None, chain: None, draft, fallback: None, urgent: true, tree: None, done }
        });
        self.commit(transactions.collect());
        drop(sender);
        receiver.into_iter().collect()
    }
}

fn slot_of(transaction: &QueuedTransaction) -> Option<Arc<Slot>> {
    transaction.slot.as_ref().map(|(slot, _)| Arc::clone(slot))
}

/// Whether a transaction depends on one that was rejected.
fn depends_on_rejected(transaction: &QueuedTransaction) -> bool {
    let broken = transaction.chain.as_ref().is_some_and(|chain| chain.load(Ordering::Relaxed));
    broken
        || transaction
            .slot
            .as_ref()
            .is_some_and(|(slot, generation)| *generation < slot.refused_below.load(Ordering::Relaxed))
}

/// Causes the transactions that depend on this one to be rejected.
fn reject_dependents(transaction: &QueuedTransaction) {
    if let Some(chain) = &transaction.chain {
        chain.store(true, Ordering::Relaxed);
    }
    if let Some((slot, generation)) = &transaction.slot {
        slot.refused_below.fetch_max(generation + 1, Ordering::Relaxed);
    }
}

fn settled(transaction: &QueuedTransaction) {
    if let Some((slot, _)) = &transaction.slot {
        slot.settled.fetch_add(1, Ordering::Release);
    }
}

/// Fails all waiters when the writer ends for any reason, including a panic.
pub(crate) struct ShutdownGuard(pub Arc<Shared>);

impl Drop for ShutdownGuard {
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
