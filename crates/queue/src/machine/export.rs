//! The source's side of a live move, which copies queues to another spool while they are in use (see
//! [`crate::transfer`]).
//!
//! The coordinator (`Mover`) reads the queues page by page. For the last pages the source *freezes* them, rejecting
//! requests. It then logs the *switch*, after which the move can no longer be cancelled.

use super::{CHUNK, Handled, Machine};
use crate::api::Response;
use crate::chunk::{Chunk, MESSAGES_MAX};
use crate::dedup::{DedupKey, DroppedIds, KeyPosition};
use crate::delivery::Hold;
use crate::error::{Error, conflict};
use crate::format::Version;
use crate::queue::{Queue, ShiftedIds, Stored};
use crate::record::Operation;
use crate::task::{Attempt, Task, TaskKind, TaskState};
use crate::transfer::protocol::{
    ChunkCopy, Export, ExportStep, LeaseCopy, Manifest, Page, Reply, ReplyKind, Translation,
};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// IDs that the source may use up while it is copied. If it needs more, the copy starts again.
const SPARE_IDS: u64 = 1 << 28;

/// The largest gap of unused IDs within one ID range of the manifest.
const ID_GAP_MAX: u64 = 1 << 20;

/// A page takes nothing more once it is about this large, or has this many messages to apply.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_MESSAGES: usize = 16_384;

/// Estimated sizes in a page.
const DETAIL_BYTES: usize = 100;
const KEY_BYTES: usize = 50;
const LEASE_BYTES: usize = 70;

/// Frozen queues take requests again if the mover is silent for this long.
const FROZEN_IDLE_MS: u64 = 6_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Copying,
    /// Requests are rejected, so that the state stays as it is.
    Frozen,
    /// The last page was read.
    Complete,
    /// The switch is in the log.
    Switching,
}

/// For each queue, the next dedup key, block of dropped messages, retired source and lease to copy.
#[derive(Debug, Clone, Default)]
struct Cursors {
    keys: BTreeMap<u64, KeyPosition>,
    dropped: BTreeMap<u64, KeyPosition>,
    retired: BTreeMap<u64, KeyPosition>,
    leases: BTreeMap<u64, u64>,
}

/// A page that was read, and that the target may not have received.
#[derive(Debug)]
struct Unconfirmed {
    page: u64,
    /// Each chunk's size at the target after this page, in bytes and messages; `None` if it is deleted there.
    chunks: Vec<(u64, Option<(u64, u64)>)>,
    cursors: Cursors,
}

/// One attempt to copy the queues of a move. It is lost when the primary changes.
#[derive(Debug)]
pub(super) struct Session {
    attempt: Attempt,
    phase: Phase,
    queues: Vec<u64>,
    /// The first ID that the target has no space for.
    ids_end: u64,
    /// Chunks that may differ at the target.
    stale: BTreeSet<u64>,
    /// The search for stale chunks is round-robin, so that those that keep changing do not starve the rest.
    next_chunk: u64,
    /// The stale chunks when that search last started over.
    stale_at_last_pass: usize,
    /// Deliveries wait until this many more chunks are copied, because workers change them too fast.
    held_for_chunks: usize,
    /// The bytes and messages of each chunk that the target has.
    copied: BTreeMap<u64, (u64, u64)>,
    cursors: Cursors,
    unconfirmed: Option<Unconfirmed>,
    /// Monotonic time of the mover's last request.
    last_request_at: u64,
}

impl Session {
    pub fn mark_changed(&mut self, chunk: u64) {
        self.stale.insert(chunk);
    }

    pub fn holds_deliveries(&self, monotonic: u64) -> bool {
        self.held_for_chunks > 0 && monotonic < self.last_request_at + FROZEN_IDLE_MS
    }

    pub fn copied_messages(&self) -> u64 {
        self.copied.values().map(|(_, messages)| messages).sum()
    }

    /// Counts the last page as received if a later one is asked for, and as lost if the same one is.
    fn prepare_for(&mut self, page: u64) {
        let Some(last) = self.unconfirmed.take() else { return };
        if last.page == page {
            self.stale.extend(last.chunks.into_iter().map(|(key, _)| key));
            return;
        }
        self.cursors = last.cursors;
        for (key, size) in last.chunks {
            match size {
                Some(size) => self.copied.insert(key, size),
                None => self.copied.remove(&key),
            };
        }
    }

    fn take_stale(&mut self) -> Option<u64> {
        let key = *self.stale.range(self.next_chunk..).next().or(self.stale.first())?;
        self.held_for_chunks = self.held_for_chunks.saturating_sub(1);
        if key < self.next_chunk {
            let stale = self.stale.len();
            let is_shrinking = stale < std::mem::replace(&mut self.stale_at_last_pass, stale) / 4 * 3;
            if !is_shrinking && self.held_for_chunks == 0 {
                // Jobs that are running change some chunks once more.
                self.held_for_chunks = 2 * stale;
            }
        }
        self.stale.remove(&key);
        self.next_chunk = key + 1;
        Some(key)
    }
}

/// A page while it is filled.
#[derive(Default)]
struct PageBuilder {
    page: Page,
    stored: Vec<(u64, Range<u64>)>,
    sizes: Vec<(u64, Option<(u64, u64)>)>,
    bytes: usize,
    messages: usize,
}

impl PageBuilder {
    fn is_full(&self) -> bool {
        self.bytes >= PAGE_BYTES || self.messages >= PAGE_MESSAGES
    }
}

fn is_switching(task: &Task) -> bool {
    task.state == TaskState::Switching && matches!(task.kind, TaskKind::LiveMove { .. })
}

fn attempt_ended_error() -> Error {
    conflict("this attempt to copy the queue has ended")
}

fn reply(kind: ReplyKind) -> Handled {
    Handled::Respond(Response::Transfer(Box::new(Reply(kind))))
}

/// A chunk as the target stores it, unless it has no message of the moving queues.
fn translate_chunk(chunk: &Chunk, translation: &Translation) -> Option<Chunk> {
    let mut copy = chunk.clone();
    copy.retain_queues(|queue| translation.queue(queue) != 0);
    copy.queue = translation.queue(copy.queue);
    copy.shift_times(|time| translation.time(time));
    for detail in copy.details_mut() {
        detail.queue = translation.queue(detail.queue);
        detail.failed_in = detail.failed_in.map(|queue| translation.queue(queue));
        detail.since = translation.time(detail.since);
        detail.not_before = translation.time(detail.not_before);
        detail.unblocked_at = translation.time(detail.unblocked_at);
        detail.expires = detail.expires.map(|end| translation.time(end));
    }
    copy.has_messages().then_some(copy)
}

impl Machine {
    /// Whether a live move of a queue has logged its switch. From then on its state never changes here.
    pub(super) fn has_switched(&self, queue: &Queue) -> bool {
        self.move_of(queue).is_some_and(is_switching)
    }

    /// Whether the primary rejects requests to a queue, because a move is about to switch it or has.
    pub(super) fn is_frozen(&self, queue: &Queue) -> bool {
        let Some(task) = queue.stored.moving else { return false };
        self.exports.get(&task).is_some_and(|session| session.phase != Phase::Copying) || self.has_switched(queue)
    }

    /// Whether [`Self::is_frozen`] holds for any queue.
    pub(super) fn is_any_frozen(&self) -> bool {
        self.exports.values().any(|session| session.phase != Phase::Copying) || self.tasks().any(is_switching)
    }

    pub(super) fn export(&mut self, Export(step): Export) -> Result<Handled, Error> {
        match step {
            ExportStep::Open { spool, task } => self.open_export(spool, task),
            ExportStep::Read { attempt, translation, page } => {
                self.session(attempt)?;
                let mut session = self.exports.remove(&attempt.task).expect("found above");
                let reply = self.read_page(&mut session, &translation, page)?;
                self.woken.extend(&session.queues);
                self.exports.insert(attempt.task, session);
                if page > 0 {
                    self.export_failures.remove(&attempt.task);
                }
                Ok(reply)
            }
            ExportStep::Freeze(attempt) => {
                let session = self.session(attempt)?;
                session.phase = Phase::Frozen;
                // Waiting receivers are sent on to the target.
                let queues = session.queues.clone();
                self.woken.extend(queues);
                Ok(Handled::Propose(self.record("", Operation::Barrier(attempt.task))))
            }
            ExportStep::Switch(attempt) => {
                if self.session(attempt)?.phase != Phase::Complete {
                    return Err(attempt_ended_error());
                }
                Ok(Handled::Propose(self.record("", Operation::Switch(attempt))))
            }
            ExportStep::Confirm(task) => Ok(Handled::Propose(self.record("", Operation::Barrier(task)))),
            ExportStep::Close(attempt, reason) => {
                if self.meta.tasks.get(&attempt.task).is_some_and(Task::is_active) {
                    self.export_failures.insert(attempt.task, reason);
                }
                if self.session(attempt).is_ok() {
                    self.exports.remove(&attempt.task);
                }
                Ok(Handled::Respond(Response::Done))
            }
        }
    }

    /// The session of an attempt that still takes requests.
    fn session(&mut self, attempt: Attempt) -> Result<&mut Session, Error> {
        let session = self.exports.get_mut(&attempt.task).ok_or_else(attempt_ended_error)?;
        if session.attempt != attempt || session.phase == Phase::Switching {
            return Err(attempt_ended_error());
        }
        session.last_request_at = self.monotonic;
        Ok(session)
    }

    fn open_export(&mut self, spool: u32, task: u64) -> Result<Handled, Error> {
        let is_running = self.meta.tasks.get(&task).is_some_and(|task| task.state == TaskState::Running);
        let is_switching = self.exports.get(&task).is_some_and(|session| session.phase == Phase::Switching);
        let queues = self.moving_queues(task);
        if !is_running || is_switching || queues.is_empty() {
            return Err(attempt_ended_error());
        }
        self.attempts_started += 1;
        let attempt = Attempt { spool, task, epoch: self.epoch, number: self.attempts_started };
        let mut manifest = Manifest { queues: Vec::new(), ids: self.id_runs(), now: self.now };
        let mut stale = BTreeSet::new();
        for number in &queues {
            let queue = &self.queues[number];
            manifest.queues.push((*number, queue.stored.name.clone(), queue.stored.settings.ordered));
            stale.append(&mut queue.chunk_keys(&self.chunks));
        }
        let session = Session {
            attempt,
            phase: Phase::Copying,
            queues,
            ids_end: self.meta.last_id + SPARE_IDS,
            stale,
            next_chunk: 0,
            stale_at_last_pass: usize::MAX,
            held_for_chunks: 0,
            copied: BTreeMap::new(),
            cursors: Cursors::default(),
            unconfirmed: None,
            last_request_at: self.monotonic,
        };
        self.exports.insert(task, session);
        Ok(reply(ReplyKind::Manifest(attempt, manifest)))
    }

    fn read_page(&self, session: &mut Session, translation: &Translation, number: u64) -> Result<Handled, Error> {
        if self.meta.last_id + MESSAGES_MAX as u64 >= session.ids_end {
            return Err(attempt_ended_error());
        }
        session.prepare_for(number);
        let mut builder = PageBuilder::default();
        builder.page.number = number;
        builder.page.needs_version_4 = self.version >= Version::Four;
        builder.page.needs_version_5 = self.version >= Version::Five;
        builder.page.needs_version_6 = self.version >= Version::Six;
        builder.page.needs_version_7 = self.version >= Version::Seven;
        let mut cursors = session.cursors.clone();
        while !builder.is_full()
            && let Some(key) = session.take_stale()
        {
            self.copy_chunk(session, key, translation, &mut builder);
        }
        let is_frozen = session.phase != Phase::Copying;
        for queue in &session.queues {
            self.copy_keys(*queue, translation, &mut cursors, &mut builder);
            self.copy_dropped(*queue, translation, &mut cursors, &mut builder);
            self.copy_retired(*queue, translation, &mut cursors, &mut builder);
            // Leases change too often to be worth copying earlier.
            if is_frozen {
                self.copy_leases(*queue, translation, &mut cursors, &mut builder);
            }
        }
        // Only the sweep of a purge notes its messages as dropped.
        let awaits_sweep =
            |queue: &u64| self.chunks.purges.0.contains_key(queue) && self.remembers_drops(*queue).is_some();
        let caught_up = !builder.is_full() && !session.queues.iter().any(awaits_sweep);
        if is_frozen && caught_up {
            builder.page.queues = self.translate_queues(&session.queues, translation);
            session.phase = Phase::Complete;
        }
        session.unconfirmed = Some(Unconfirmed { page: number, chunks: builder.sizes, cursors });
        Ok(reply(ReplyKind::Page {
            page: builder.page,
            caught_up,
            stored: builder.stored,
            payload: Default::default(),
        }))
    }

    fn copy_chunk(&self, session: &Session, key: u64, translation: &Translation, builder: &mut PageBuilder) {
        let copied_bytes = session.copied.get(&key).map(|(bytes, _)| *bytes);
        let chunk = self.chunks.by_key.get(&key).map(|chunk| self.chunks.purges.visible(key, chunk));
        let chunk = chunk.and_then(|chunk| translate_chunk(&chunk, translation));
        if chunk.is_none() && copied_bytes.is_none() {
            return;
        }
        let mut new_bytes = 0;
        if let Some(chunk) = &chunk {
            let start = copied_bytes.unwrap_or(0);
            new_bytes = chunk.bytes - start;
            if new_bytes > 0 {
                builder.stored.push((CHUNK + key, chunk.range_from(start)));
            }
            builder.bytes += new_bytes as usize + chunk.details().count() * DETAIL_BYTES;
        }
        builder.messages += chunk.as_ref().map_or(1, Chunk::len);
        builder.sizes.push((key, chunk.as_ref().map(|chunk| (chunk.bytes, chunk.len() as u64))));
        builder.page.chunks.push(ChunkCopy { key: translation.id(key), chunk, new_bytes: new_bytes as u32 });
    }

    fn copy_keys(&self, number: u64, translation: &Translation, cursors: &mut Cursors, builder: &mut PageBuilder) {
        let cursor = cursors.keys.entry(number).or_default();
        for ((object, index), key) in self.queues[&number].keys.starting_at(*cursor) {
            if builder.is_full() {
                return;
            }
            // The key keeps the ID that its sender received.
            builder.page.keys.push((translation.queue(number), DedupKey { at: translation.time(key.at), ..*key }));
            builder.bytes += KEY_BYTES;
            *cursor = (object, index + 1);
        }
    }

    fn copy_dropped(&self, number: u64, translation: &Translation, cursors: &mut Cursors, builder: &mut PageBuilder) {
        let cursor = cursors.dropped.entry(number).or_default();
        for ((object, index), block) in self.queues[&number].dropped.starting_at(*cursor) {
            if builder.is_full() {
                return;
            }
            let copy = DroppedIds { at: translation.time(block.at), ..*block };
            builder.page.dropped.push((translation.queue(number), copy));
            builder.bytes += KEY_BYTES;
            *cursor = (object, index + 1);
        }
    }

    fn copy_retired(&self, number: u64, translation: &Translation, cursors: &mut Cursors, builder: &mut PageBuilder) {
        let cursor = cursors.retired.entry(number).or_default();
        for ((object, index), source) in self.queues[&number].retired.starting_at(*cursor) {
            if builder.is_full() {
                return;
            }
            builder.page.retired.push((translation.queue(number), *source));
            builder.bytes += KEY_BYTES;
            *cursor = (object, index + 1);
        }
    }

    fn copy_leases(&self, number: u64, translation: &Translation, cursors: &mut Cursors, builder: &mut PageBuilder) {
        let index = &self.queues[&number].delivery;
        let adopted = self.tokens.adopted_by(number);
        let cursor = cursors.leases.entry(number).or_default();
        for (id, lease) in index.leases.range(*cursor..) {
            if builder.is_full() {
                return;
            }
            *cursor = id + 1;
            let remaining_ms = match lease.hold {
                Hold::Until(end) => end.saturating_sub(self.monotonic),
                // It runs out again at the target, which then logs the attempt.
                _ if index.unlogged_attempts.contains_key(id) => 0,
                _ => continue,
            };
            let delivered = (*id, lease.delivery);
            let token =
                adopted.get(&delivered).map_or_else(|| self.tokens.sign(number, delivered), |token| (*token).clone());
            let queue = translation.queue(number);
            builder.page.leases.push(LeaseCopy {
                queue,
                id: translation.id(*id),
                token,
                attempts: lease.attempts,
                remaining_ms,
                strict: lease.strict,
            });
            builder.bytes += LEASE_BYTES;
        }
    }

    fn translate_queues(&self, numbers: &[u64], translation: &Translation) -> Vec<(u64, Stored)> {
        let chunks =
            BTreeSet::from_iter(numbers.iter().flat_map(|number| self.queues[number].chunk_keys(&self.chunks)));
        let translate = |number: &u64| {
            let queue = &self.queues[number];
            let shifted_ids = self.shifted_ids(queue, &chunks, translation);
            let resumed_at = translation.time(queue.stored.resumed_at);
            let outages = queue.stored.outages.translated(|time| translation.time(time));
            let mut stored =
                Stored { open: None, moving: None, resumed_at, shifted_ids, outages, ..queue.stored.clone() };
            stored.withheld_at = translation.time(queue.last_withheld_at());
            stored.undelivered.last_at = translation.time(stored.undelivered.last_at);
            (translation.queue(*number), stored)
        };
        numbers.iter().map(translate).collect()
    }

    /// How the IDs of these chunks at the target differ from those that callers know.
    fn shifted_ids(&self, queue: &Queue, chunks: &BTreeSet<u64>, translation: &Translation) -> Vec<ShiftedIds> {
        let mut shifted: Vec<ShiftedIds> = Vec::new();
        for key in chunks {
            let start = translation.id(*key);
            let end = start + self.chunks.by_key[key].len() as u64;
            let offset = start - queue.public_id(*key);
            match shifted.last_mut() {
                Some(last) if last.offset == offset => last.ids.end = end,
                _ => shifted.push(ShiftedIds { ids: start..end, offset }),
            }
        }
        shifted
    }

    /// The ID ranges that the target must reserve: those of future chunks and of all existing ones, since a redrive can
    /// bring a message of any chunk into a moving queue.
    fn id_runs(&self) -> Vec<Range<u64>> {
        let existing = self.chunks.by_key.keys().map(|key| *key..key + MESSAGES_MAX as u64);
        let future = self.meta.last_id + 1..self.meta.last_id + SPARE_IDS;
        let mut runs: Vec<Range<u64>> = Vec::new();
        for ids in existing.chain([future]) {
            match runs.last_mut() {
                Some(run) if ids.start <= run.end + ID_GAP_MAX => run.end = ids.end,
                _ => runs.push(ids),
            }
        }
        runs
    }

    pub(super) fn switch_proposed(&mut self, attempt: Attempt) {
        if let Ok(session) = self.session(attempt) {
            session.phase = Phase::Switching;
        }
    }

    pub(super) fn switch(&mut self, attempt: Attempt) -> Result<Response, Error> {
        let messages = self.moving_queues(attempt.task).iter().map(|number| self.queues[number].stored.messages).sum();
        let task = self.meta.tasks.get_mut(&attempt.task).ok_or(Error::TaskNotFound)?;
        if task.state == TaskState::Running {
            task.state = TaskState::Switching;
            task.moved = messages;
            task.details.attempt = Some(attempt);
        }
        self.exports.remove(&attempt.task);
        self.task_response(attempt.task)
    }

    /// Unfreezes the queues of a mover that has stopped.
    pub(super) fn end_idle_exports(&mut self) {
        let now = self.monotonic;
        self.exports.retain(|_, session| {
            let may_end = matches!(session.phase, Phase::Frozen | Phase::Complete);
            !may_end || now < session.last_request_at + FROZEN_IDLE_MS
        });
    }
}
