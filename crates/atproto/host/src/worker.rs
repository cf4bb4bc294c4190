//! The PDS's single writer, which commits queued transactions in batches.
//!
//! It assigns sequence numbers to their firehose events and proposes them to the Raft group. Once they are committed,
//! it applies them to the state, publishes the events and responds to the callers.

use crate::background::{Background, Job};
use crate::compaction::needs_compaction;
use crate::error::CommitError;
use crate::indexer::Indexer;
use crate::queue::QueuedTransaction;
use crate::ring::Sent;
use crate::shared::Shared;
use crate::slot::{Slot, lock};
use bytes::Bytes;
use highwater_base::codec::DecodeError;
use highwater_base::planted::{Bug, active};
use highwater_node::pds::{Command, Space};
use highwater_pds::state::{Contradiction, Effect};
use highwater_pds::{AccountId, Draft, Entry, Record, Sequence};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

/// Startup transactions per sync: enough that signing takes longer than the disk.
pub(crate) const STARTUP_BATCH_MAX: usize = 256;
/// The interval of time-based maintenance while idle.
const IDLE: Duration = Duration::from_secs(1);

/// The PDS's single writer. Production runs it with [`Worker::spawn`], and the simulator calls [`Worker::run_once`].
pub struct Worker {
    pub(crate) shared: Arc<Shared>,
    pub(crate) sequence: Sequence,
    pub(crate) background: Option<Background>,
    /// Set while a job that maintains an embedded node is queued.
    pub(crate) maintaining: Arc<AtomicBool>,
    /// Set while blob files are imported, and the monotonic time of the next attempt.
    pub(crate) importing: Arc<AtomicBool>,
    pub(crate) import_at_ms: u64,
    /// Whether anything was committed since the last timed checkpoint, and that checkpoint's monotonic time.
    pub(crate) has_changes: bool,
    pub(crate) checkpointed_ms: u64,
    /// The replica's number of checkpoints when the high-water marks were last written.
    pub(crate) checkpoints_seen: u64,
    /// The monotonic time of the last cache trim, in milliseconds.
    pub(crate) trimmed: u64,
    /// Shared with the job of a pass while that is queued or running, and the monotonic time of the last pass.
    pub(crate) indexer: Arc<Mutex<Indexer>>,
    pub(crate) indexed_ms: u64,
    /// Accounts that may need compaction.
    pub(crate) compaction_candidates: BTreeSet<AccountId>,
    /// Dropped with the writer.
    pub(crate) _end: ShutdownGuard,
}

/// A transaction that the group has committed.
struct Committed {
    transaction: QueuedTransaction,
    payload: Bytes,
    /// Whether the fallback draft was used for lack of space.
    fell_back: bool,
}

/// The outcome of each transaction in the batch being committed.
#[derive(Default)]
struct BatchOutcome {
    committed: Vec<Committed>,
    /// Barriers, which only wait for the others.
    waiting: Vec<QueuedTransaction>,
    rejected: Vec<(QueuedTransaction, CommitError)>,
}

impl BatchOutcome {
    fn reject(&mut self, transaction: QueuedTransaction, why: CommitError) {
        reject_dependents(&transaction);
        self.rejected.push((transaction, why));
    }
}

impl Worker {
    /// Processes the available work, waiting only for its commit. Returns whether there was any.
    pub fn run_once(&mut self) -> bool {
        let batch = self.shared.queue.take();
        let busy = !batch.transactions.is_empty() || !batch.messages.is_empty();
        self.commit(batch.transactions);
        self.handle_messages(batch.messages);
        self.run_maintenance();
        busy
    }

    /// Runs until stopped, then shuts down cleanly.
    pub(crate) fn run(mut self) -> Result<(), String> {
        loop {
            self.shared.queue.wait(IDLE);
            let batch = self.shared.queue.take();
            self.commit(batch.transactions);
            self.handle_messages(batch.messages);
            if batch.last {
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
        self.background = Some(Background::spawn(&self.shared)?);
        let shared = Arc::clone(&self.shared);
        let thread = std::thread::Builder::new().name("pds-writer".into()).spawn(move || self.run())?;
        Ok(Running { shared, thread })
    }

    /// Commits transactions, then applies them in order.
    pub(crate) fn commit(&mut self, transactions: Vec<QueuedTransaction>) {
        if transactions.is_empty() {
            return;
        }
        let mut outcome = BatchOutcome::default();
        let mut writes = Vec::new();
        for transaction in transactions {
            if depends_on_rejected(&transaction) {
                outcome.rejected.push((transaction, CommitError::Overtaken));
            } else if transaction.draft.parts.is_empty() {
                outcome.waiting.push(transaction);
            } else {
                writes.push(transaction);
            }
        }
        self.shared.committing.fetch_add(1, Ordering::AcqRel);
        self.commit_writes(writes, &mut outcome);
        let applied = outcome.committed.iter().try_for_each(|committed| self.apply(committed));
        self.shared.committing.fetch_add(1, Ordering::AcqRel);
        if let Err(error) = applied {
            let why = error.to_string();
            self.shared.fail(&why);
            for Committed { transaction, .. } in std::mem::take(&mut outcome.committed) {
                outcome.reject(transaction, CommitError::Stopped(why.clone()));
            }
        }
        self.respond(outcome);
    }

    /// Commits transactions as one batch, or else one by one, so that one that does not fit cannot fail the others.
    fn commit_writes(&mut self, writes: Vec<QueuedTransaction>, outcome: &mut BatchOutcome) {
        if writes.len() > 1 {
            let drafts = Vec::from_iter(writes.iter().map(|transaction| &transaction.draft));
            match self.commit_drafts(&drafts, false) {
                Ok(payloads) => {
                    for (transaction, payload) in writes.into_iter().zip(payloads) {
                        outcome.committed.push(Committed { transaction, payload, fell_back: false });
                    }
                    return;
                }
                Err(CommitError::Full | CommitError::Numbers) => {}
                Err(why) => {
                    for transaction in writes {
                        outcome.reject(transaction, why.clone());
                    }
                    return;
                }
            }
        }
        for transaction in writes {
            self.commit_alone(transaction, outcome);
        }
    }

    fn commit_alone(&mut self, transaction: QueuedTransaction, outcome: &mut BatchOutcome) {
        if depends_on_rejected(&transaction) {
            return outcome.rejected.push((transaction, CommitError::Overtaken));
        }
        let mut committed = self.commit_drafts(&[&transaction.draft], transaction.urgent);
        let mut fell_back = false;
        if let (Err(CommitError::Full | CommitError::Numbers), Some(fallback)) = (&committed, &transaction.fallback) {
            committed = self.commit_drafts(&[fallback], transaction.urgent);
            fell_back = true;
        }
        match committed {
            Ok(mut payloads) => {
                if fell_back {
                    reject_dependents(&transaction);
                }
                outcome.committed.push(Committed { transaction, payload: payloads.swap_remove(0), fell_back });
            }
            Err(why) => outcome.reject(transaction, why),
        }
    }

    /// Numbers drafts and commits their records, which it returns. A rejection uses no sequence number.
    fn commit_drafts(&mut self, drafts: &[&Draft], urgent: bool) -> Result<Vec<Bytes>, CommitError> {
        if let Some(why) = self.shared.queue.end_error() {
            return Err(why);
        }
        let mut sequence = self.sequence.clone();
        let payloads: Result<Vec<Bytes>, _> = drafts.iter().map(|draft| draft.number(&mut sequence)).collect();
        let payloads = payloads.map_err(|exhausted| {
            tracing::error!(event = "numbers_exhausted", %exhausted, "firehose sequence numbers are exhausted");
            CommitError::Numbers
        })?;
        if active(Bug::PublishUncommitted) {
            for record in payloads.iter().filter_map(|payload| Record::decode(payload.clone()).ok()) {
                self.publish(record);
            }
        }
        let space = if urgent { Space::Urgent } else { self.shared.ordinary_space() };
        self.shared.propose(|| payloads.iter().map(|payload| Command::Record.entry(payload)).collect(), space)?;
        self.sequence = sequence;
        self.has_changes = true;
        Ok(payloads)
    }

    /// Delivers the results of a batch that is applied.
    fn respond(&self, outcome: BatchOutcome) {
        let mut raised: Vec<Arc<Slot>> =
            outcome.rejected.iter().filter_map(|(transaction, _)| slot_of(transaction)).collect();
        // The first account is recorded before its creation is acknowledged.
        if self.shared.witnesses.is_new() && !self.shared.state().accounts.is_empty() {
            self.shared.write_witnesses();
        }
        for Committed { transaction, fell_back, .. } in outcome.committed {
            if fell_back {
                raised.extend(slot_of(&transaction));
            }
            settled(&transaction);
            (transaction.done)(Ok(()));
        }
        let ended = self.shared.queue.end_error();
        for transaction in outcome.waiting {
            settled(&transaction);
            // A transaction that it depends on may have been rejected in this batch.
            let rejection = ended.clone().or(depends_on_rejected(&transaction).then_some(CommitError::Overtaken));
            (transaction.done)(rejection.map_or(Ok(()), Err));
        }
        // New transactions now start again from the durable state.
        for slot in raised {
            slot.generation.store(slot.writer_generation.load(Ordering::Relaxed), Ordering::Release);
        }
        lock(&self.shared.stats).turns_refused += outcome.rejected.len() as u64;
        for (transaction, why) in outcome.rejected {
            settled(&transaction);
            (transaction.done)(Err(why));
        }
    }

    /// Applies a record to the state, the account's caches and the ring, in that order.
    fn apply(&mut self, Committed { transaction, payload, fell_back }: &Committed) -> Result<(), ApplyError> {
        let record = Record::decode(payload.clone())?;
        let mut sections = Vec::new();
        let mut removed = Vec::new();
        {
            let mut state = self.shared.state_mut();
            for effect in state.apply(&record)? {
                match effect {
                    Effect::BlocksKept { account, offset, place } => {
                        sections.push((account, offset, payload.slice(place.start as usize..place.end as usize)));
                        let written = transaction.chain.is_none();
                        let row = state.accounts.get(&account);
                        if written && row.is_some_and(|row| needs_compaction(&row.blocks)) {
                            self.compaction_candidates.insert(account);
                        }
                    }
                    Effect::BlobRemoved(account, cid) => removed.push((account, cid)),
                    Effect::EventKept { .. } | Effect::BlocksReleased { .. } => {}
                }
            }
            if let (Some((slot, _)), Some(tree), false) = (&transaction.slot, &transaction.tree, fell_back) {
                *lock(&slot.tree) = Some(tree.clone());
            }
        }
        for (account, offset, sections) in sections {
            self.shared.slots.note_blocks(account, offset, &sections);
        }
        if !active(Bug::PublishUncommitted) {
            self.publish(record);
        }
        for (account, cid) in removed {
            self.dispatch(Job::RemoveBlobFile(account, cid));
        }
        Ok(())
    }

    /// Sends a record's events to the subscribers.
    fn publish(&self, record: Record) {
        let mut sent = Vec::new();
        for entry in record.entries {
            if let Entry::Event(event) = entry {
                self.count_event(event.account);
                sent.push(Sent { seq: event.seq, account: event.account, kind: event.kind, frame: event.frame });
            }
        }
        self.shared.ring.push(sent);
    }

    /// Counts an event against the hourly limit of relays. Warns when one account has used half of it, so that the
    /// warning comes in time even if the relay's hour straddles two of ours.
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
    pub(crate) fn commit_sync(&mut self, drafts: Vec<Draft>) -> Result<(), CommitError> {
        let (sender, receiver) = std::sync::mpsc::channel();
        let transactions = drafts.into_iter().map(|draft| {
            let sender = sender.clone();
            let done = Box::new(move |result| drop(sender.send(result)));
            // Startup writes may use the space reserved in a nearly full WAL.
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
            .is_some_and(|(slot, generation)| *generation < slot.writer_generation.load(Ordering::Relaxed))
}

/// Causes the transactions that depend on this one to be rejected.
fn reject_dependents(transaction: &QueuedTransaction) {
    if let Some(chain) = &transaction.chain {
        chain.store(true, Ordering::Relaxed);
    }
    if let Some((slot, generation)) = &transaction.slot {
        slot.writer_generation.fetch_max(generation + 1, Ordering::Relaxed);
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
        if let Some(link) = self.0.storage.link() {
            drop(link.close(false));
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum ApplyError {
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    Contradiction(#[from] Contradiction),
}

/// A running writer thread.
pub struct Running {
    shared: Arc<Shared>,
    thread: JoinHandle<Result<(), String>>,
}

impl Running {
    /// Commits queued transactions, takes a checkpoint, and closes an embedded node.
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
