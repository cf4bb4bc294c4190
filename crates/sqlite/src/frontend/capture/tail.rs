//! Follows the `-wal` after a comparison, and gathers the evidence that nothing else has changed.

use super::closing::{Continuity, Position, Writes};
use super::evidence::{Evidence, Unpublished};
use super::frames::{Span, has_commits};
use super::image::{Basis, Image};
use super::index::Index;
use super::locks::Locks;
use super::source::{ReadLocks, Source, Stamp};
use super::write_counter::WriteCounter;
use crate::formats::wal_format::Chain;
use std::collections::VecDeque;
use std::io::{self, PipeWriter};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Two writes within a tick of the file system's clock leave the same modification time. No tick is longer than this.
const CLOCK_TICK_MAX: Duration = Duration::from_secs(1);

/// What [`Tail::poll`] found.
pub(super) enum Polled {
    Read(Index),
    Interrupted(Evidence),
}

pub(super) struct Tail {
    pub source: Arc<Source>,
    cursor: Option<Chain>,
    /// The frames that the last checkpoint has copied, and how it left the database file.
    checkpointed: Option<(u32, Stamp)>,
    pub spans: VecDeque<Span>,
    /// Why the evidence is [`Evidence::Failed`].
    pub error: Option<io::Error>,
    leftover: Option<Leftover>,
    /// The tail owns them, so that they stay held while it has no lock thread.
    pub locks: Arc<Mutex<(ReadLocks, Locks)>>,
    /// Closing it wakes the lock thread.
    pub cancel: Option<PipeWriter>,
    pub yielded: Option<Yield>,
}

/// What stands in for the locks that the source has yielded.
pub(super) struct Yield {
    counter: WriteCounter,
    /// `None` once frames may have been missed.
    continuity: Option<Continuity>,
    /// The last poll followed the application's last close, and has queued the rest of the `-wal`.
    pub is_drained: bool,
}

impl Yield {
    pub fn new(counter: WriteCounter, writes: Writes, position: Position) -> Self {
        Self { counter, continuity: Some(Continuity::at(writes, position)), is_drained: false }
    }

    pub fn has_gap(&self) -> bool {
        self.continuity.is_none()
    }

    pub fn is_file_known(&self) -> bool {
        self.continuity.is_some_and(|continuity| continuity.is_file_known(self.counter.read()))
    }
}

/// Frames after the cursor that no running transaction explains, such as those of a rollback. They can be gigabytes,
/// so they are read again only if the `-wal` changes.
struct Leftover {
    cursor: Option<Chain>,
    modified_ns: Option<u64>,
    first_seen_at: Instant,
    /// They were read so long after that time that a further write would have changed it.
    is_settled: bool,
    commits: u32,
    has_unlocked_user: bool,
}

impl Tail {
    pub fn after(image: Image) -> Self {
        let Basis::Followed { source, locks, stamp } = image.basis else { unreachable!("a watched file has no tail") };
        let index = source.index().ok();
        Self {
            source,
            cursor: image.end,
            checkpointed: index.map(|index| (index.backfilled, stamp)),
            spans: VecDeque::new(),
            error: None,
            leftover: None,
            locks: Arc::new(Mutex::new((locks, Locks::default()))),
            cancel: None,
            yielded: None,
        }
    }

    /// Queues the frames that were published since the last call, as one span. They are copied if `may_copy` allows
    /// their size.
    pub fn poll(&mut self, may_copy: impl Fn(u64) -> bool) -> io::Result<Polled> {
        let writes = self.yielded.as_ref().map(|yielded| yielded.counter.read());
        // Read before the index, in which a checkpoint shows before it writes.
        let stamp = self.source.stamp()?;
        // After the stamp, which says nothing once the file is closed, and before the index, which is final then.
        let is_closed = self.source.was_closed();
        let index = self.source.index()?;
        if let Some((yielded, writes)) = self.yielded.as_mut().zip(writes) {
            let after = yielded.counter.read();
            let wal_has = |commits| index.end.is_some_and(|end| has_commits(&*self.source.wal, end, commits));
            yielded.continuity = yielded.continuity.and_then(|it| it.step(writes, index.position(), after, wal_has));
            if yielded.has_gap() {
                return Ok(Polled::Interrupted(Evidence::DatabaseChanged));
            }
        }
        if is_closed || index.attempted != index.backfilled {
            self.checkpointed = None;
        } else if let Some(evidence) = self.check_file(stamp, index)? {
            return Ok(Polled::Interrupted(evidence));
        }
        // An empty `-wal` leaves the cursor alone, because a recovery can bring its old frames back.
        if let Some(end) = index.end.filter(|end| Some(*end) != self.cursor) {
            match self.read_span(end, may_copy) {
                // A close may have truncated the `-wal`.
                Err(_) if self.yielded.is_some() => return Ok(Polled::Interrupted(self.note_gap())),
                span => self.spans.push_back(span?),
            }
            self.cursor = Some(end);
            if !self.source.has_frames.load(Ordering::SeqCst) && self.source.replaced().is_none() {
                self.source.has_frames.store(true, Ordering::SeqCst);
            }
        }
        let is_behind = index.backfilled < index.frames();
        if is_behind != self.source.is_wal_behind.load(Ordering::SeqCst) && self.source.replaced().is_none() {
            self.source.is_wal_behind.store(is_behind, Ordering::SeqCst);
        }
        if let Some(yielded) = &mut self.yielded {
            yielded.is_drained = is_closed;
        }
        // Later commits go to another `-wal`, so this one covers no further ticket.
        Ok(if is_closed { Polled::Interrupted(Evidence::DatabaseChanged) } else { Polled::Read(index) })
    }

    fn read_span(&self, end: Chain, may_copy: impl Fn(u64) -> bool) -> io::Result<Span> {
        let mut span = Span::after(self.cursor, end, &*self.source.wal)?;
        if may_copy(span.bytes()) {
            span.copy(&*self.source.wal)?;
        }
        Ok(span)
    }

    fn note_gap(&mut self) -> Evidence {
        if let Some(yielded) = &mut self.yielded {
            yielded.continuity = None;
        }
        Evidence::DatabaseChanged
    }

    /// `None` if only checkpoints have written the database file. None is running at this index.
    fn check_file(&mut self, stamp: Stamp, index: Index) -> io::Result<Option<Evidence>> {
        let Some((_, expected)) = self.checkpointed.filter(|(backfilled, _)| *backfilled == index.backfilled) else {
            let source = &self.source;
            self.checkpointed = Some((index.backfilled, source.stamp()?));
            // That checkpoint may be of a last close that keeps the `-wal`, and a copy may have followed it at once.
            let may_be_copy =
                self.yielded.is_some() && !(source.is_attached()? && source.index()?.is_marked) && !source.was_closed();
            return Ok(may_be_copy.then(|| self.note_gap()));
        };
        let continuity = self.yielded.as_mut().and_then(|yielded| yielded.continuity.as_mut());
        match (continuity, stamp == expected) {
            (Some(continuity), true) => continuity.explain_writes(),
            (None, true) => {}
            (Some(continuity), false) if continuity.may_hide_checkpoint() => return Ok(Some(self.note_gap())),
            (_, false) => return self.explain_write(stamp.header != expected.header).map(Some),
        }
        Ok(None)
    }

    /// The database file was written, and no checkpoint shows in the index.
    fn explain_write(&mut self, has_new_header: bool) -> io::Result<Evidence> {
        let has_unpublished = self.unpublished()?.is_some_and(|found| found.commits > 0);
        if has_unpublished || self.source.has_unlocked_user() {
            // Such a writer's checkpoints show nowhere else, and the file is still its database.
            return Ok(Evidence::UnlockedWriter);
        }
        if has_new_header {
            self.source.is_overwritten.store(true, Ordering::SeqCst);
            return Err(io::Error::other("the database file was overwritten"));
        }
        Ok(Evidence::DatabaseChanged)
    }

    /// Looks for commits after the last poll's. `None` if the index has published some since, which a further poll queues.
    /// That poll is also needed for what is published during this call.
    pub fn unpublished(&mut self) -> io::Result<Option<Unpublished>> {
        let source = &self.source;
        let Some(next) = source.next_frame(self.cursor)? else { return Ok(Some(Unpublished::default())) };
        let is_write_locked = source.is_write_locked()?;
        let index = source.index()?;
        let facts = Unpublished { is_write_locked, is_index_built: index.is_built, ..Unpublished::default() };
        if facts.is_being_published() {
            return Ok(Some(facts));
        }
        // A busy writer is often here, and the search below reads the whole `-wal` and all of `/proc`.
        if index.end.is_some_and(|end| Some(end) != self.cursor) {
            return Ok(None);
        }
        let modified_ns = source.wal.modified_ns()?;
        let same = self.leftover.take().filter(|seen| seen.cursor == self.cursor && seen.modified_ns == modified_ns);
        let leftover = match same {
            Some(seen) if seen.is_settled => seen,
            _ => {
                let first_seen_at = same.map_or_else(Instant::now, |seen| seen.first_seen_at);
                let is_settled = first_seen_at.elapsed() >= CLOCK_TICK_MAX;
                let commits = source.commits_after(next)?;
                let has_unlocked_user = commits > 0 && source.has_unlocked_user();
                Leftover { cursor: self.cursor, modified_ns, first_seen_at, is_settled, commits, has_unlocked_user }
            }
        };
        let Leftover { commits, has_unlocked_user, .. } = *self.leftover.insert(leftover);
        Ok(Some(Unpublished { commits, has_unlocked_user, has_connections: source.is_attached()?, ..facts }))
    }
}
