//! Reads one committed state of the source while the program goes on.
//!
//! A *round* reads the pages that may have changed. If the program has written some of them meanwhile, its logs name
//! them, and the next round reads only those. So the first round may take as long as it needs.

use super::journal::Fate;
use super::pause::{Pause, Sighting};
use super::reader::Depth;
use super::state::{Changes, State, StrayWriter};
use super::unjournaled::LockProbe;
use super::view::View;
use super::{ReadError, Source};
use crate::formats::first_page::{change_counter, is_in_wal_mode, writer_version};
use crate::local::engine::PageNumber;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

const BLOCK_BYTES: u32 = 1 << 20;
/// A comparison makes writers wait after this many rounds without progress, over this much time.
const UNLOCKED_ROUNDS: u32 = 2;
const UNLOCKED_TIME: Duration = Duration::from_millis(500);
/// A writer that keeps the exclusive lock, or takes none, is not held back. The caller tries again later.
const ROUNDS_MAX: u32 = 5;
const TIME_MAX: Duration = Duration::from_secs(3);
/// How long the holder of the exclusive lock is given to finish a write or a close that no event has shown yet.
const CALL_TIME_MAX: Duration = Duration::from_millis(200);
const RETRY: Duration = Duration::from_millis(1);

/// Gets the pages of a comparison. A page can come several times, and the last one counts.
pub(crate) trait Target {
    /// Begins a round. Returns the number of bytes to whose multiples each block must be aligned.
    fn begin(&mut self, view: &View, is_scan: bool) -> io::Result<u32>;
    fn put(&mut self, offset: u64, block: &mut [u8]) -> io::Result<()>;
}

/// A committed state that is no older than the start of its comparison.
pub(crate) struct Snapshot {
    pub view: View,
    /// What the reader had seen since the last state that was logged.
    pub changes: Changes,
    pub stray_writer: StrayWriter,
}

struct Comparison<'a> {
    source: &'a Source,
    target: &'a mut dyn Target,
    /// What the next round must read, besides what the reader has seen since the last.
    unread: Changes,
    /// The pages of the last round. `None` before the first.
    pages_read: Option<usize>,
    /// The writer's files at the start, or at the last attempt to pause it.
    sighting: Sighting,
    /// The time of the rounds that have made no progress.
    stalled_time: Duration,
    /// Since when every round has waited for the holder of the exclusive lock to finish a call.
    call_awaited_since: Option<Duration>,
    pause: Option<Pause<'a>>,
}

enum Round {
    Whole(Box<Snapshot>),
    Torn,
    /// Nothing shows which writes are committed.
    Unreadable(ReadError),
}

impl Source {
    /// Gives `target` every page that may differ from the last state that was [logged](Self::mark_logged). The reader
    /// then has what follows the snapshot.
    pub fn compare(&self, target: &mut dyn Target) -> Result<Snapshot, ReadError> {
        let unread = self.reader().unlogged.clone();
        let mut comparison = Comparison {
            source: self,
            target,
            unread,
            pages_read: None,
            sighting: Sighting::of(self)?,
            stalled_time: Duration::ZERO,
            call_awaited_since: None,
            pause: None,
        };
        comparison.run()
    }
}

impl Comparison<'_> {
    fn run(&mut self) -> Result<Snapshot, ReadError> {
        let files = &self.source.files;
        let dot_lock = files.dot_lock();
        let mut stalled_rounds = 0;
        loop {
            let (started, pages_before) = (files.now(), self.pages_read);
            let obstacle = match self.round()? {
                Round::Whole(snapshot) => return Ok(*snapshot),
                Round::Torn => ReadError::TooBusy,
                Round::Unreadable(obstacle) => obstacle,
            };
            if !matches!(obstacle, ReadError::TooBusy)
                || self.unread.needs_scan()
                || self.source.reader().state.needs_scan()
            {
                files.sleep(RETRY);
            } else if pages_before.is_none() || self.pages_read < pages_before {
                continue;
            }
            stalled_rounds += 1;
            self.stalled_time += files.now() - started;
            if stalled_rounds >= ROUNDS_MAX && self.stalled_time >= TIME_MAX {
                if matches!(obstacle, ReadError::Locked) && self.source.accept_kept_dot_lock(dot_lock) {
                    continue;
                }
                self.source.reader().has_stalled = true;
                return Err(obstacle);
            }
            // The connection that would decide a transaction must not wait.
            let may_pause = !matches!(obstacle, ReadError::Undecided);
            if may_pause && stalled_rounds >= UNLOCKED_ROUNDS && self.stalled_time >= UNLOCKED_TIME {
                // A lock that is never free takes far longer to wait for than a round.
                let started = files.now();
                self.pause_writers()?;
                self.stalled_time += files.now() - started;
            }
        }
    }

    fn pause_writers(&mut self) -> io::Result<()> {
        // Slots do not keep their `-wal` from ending, after which another kind of pause may be needed.
        if matches!(self.pause, None | Some(Pause::Slots { .. })) {
            let now = Sighting::of(self.source)?;
            self.pause = Pause::take(self.source, self.sighting, now)?;
            self.sighting = now;
        }
        Ok(())
    }

    /// Whether the holder of the exclusive lock may still be in a call. Earlier stalls do not count, because they may
    /// have been under another lock. `since` is the start of the last round's wait.
    fn awaits_call(&mut self, since: Option<Duration>) -> bool {
        let now = self.source.files.now();
        let since = since.unwrap_or(now);
        self.call_awaited_since = Some(since);
        now - since < CALL_TIME_MAX
    }

    fn round(&mut self) -> Result<Round, ReadError> {
        let call_awaited_since = self.call_awaited_since.take();
        // Before the poll, which then has every write that was made under that lock.
        let has_kept_dot_lock = self.source.has_kept_dot_lock();
        let is_under_accepted_lock = self.source.is_under_accepted_lock();
        let mut reader = self.source.poll(Depth::Thorough)?;
        let mut changes = reader.state.cut();
        if reader.has_accepted_lock && !is_under_accepted_lock {
            // A rollback changes pages that were logged, without raising the change counter.
            reader.has_accepted_lock = false;
            reader.stray_writer = StrayWriter::Done;
            changes.has_miss = true;
        }
        if reader.kept_dot_lock.is_some() {
            // The lock's holder commits without raising the change counter.
            changes.has_miss = true;
        }
        if !has_kept_dot_lock {
            reader.kept_dot_lock = None;
        }
        reader.unlogged.add(&changes);
        self.unread.add(&changes);
        let mut view = View::of(self.source.database.clone(), &reader);
        view.measure()?;
        let is_scan = self.unread.needs_scan();
        // A write that has passed for a truncation, and was none, may be of a transaction that is still running.
        let is_false_truncation = reader.shrunk_from.is_some_and(|pages| !(1..pages).contains(&view.pages));
        reader.has_unjournaled_write |= is_false_truncation;
        if is_scan {
            reader.page_size = view.page_size;
            reader.shrunk_from = None;
            // A commit may have come between the poll and the read of the header.
            reader.is_counter_checked = false;
            if let Some(journal) = &mut reader.journal {
                journal.doubt_counter();
            }
        }
        if is_scan || is_in_wal_mode(&view.header) {
            reader.counter = change_counter(&view.header);
        }
        // Deleted journals must explain the change counter, or a commit has left no journal to read.
        let is_explained = (reader.counter, reader.page_size) == (change_counter(&view.header), view.page_size)
            && (is_scan || !is_false_truncation);
        reader.is_wal_mode = is_in_wal_mode(&view.header);
        let has_unjournaled_write = is_scan && reader.has_unjournaled_write;
        let has_log = reader.is_wal_mode || view.has_hot_journal();
        let lock_probe = LockProbe::of(self.source, &reader);
        if reader.wal.as_ref().is_some_and(|wal| wal.has_unreadable_commit) {
            return Ok(Round::Unreadable(ReadError::NoChecksums));
        }
        if reader.journal.as_ref().is_some_and(|journal| journal.fate == Fate::Unknown) {
            return Ok(Round::Unreadable(ReadError::Undecided));
        }
        if let Some(wal) = reader.wal.as_mut().filter(|wal| wal.may_be_closing) {
            if self.awaits_call(call_awaited_since) {
                return Ok(Round::Unreadable(ReadError::Locked));
            }
            wal.may_be_closing = false;
            wal.is_private = true;
        }
        drop(reader);

        // In the journal modes `MEMORY` and `OFF`, only its lock shows that a writer is in the middle of a commit.
        let is_excluding = matches!(self.pause, Some(Pause::ExclusiveLock { .. }));
        let is_locked = || io::Result::Ok(!has_log && !is_excluding && lock_probe.is_locked()?);
        if has_unjournaled_write && is_locked()? {
            self.source.reader().state.miss();
            return Ok(Round::Unreadable(ReadError::Locked));
        }
        let unread = std::mem::take(&mut self.unread);
        let pages = self.read(&view, &unread)?;
        let journaled = view.journaled_now()?;
        let is_wal_reset = view.is_wal_reset()?;
        let was_locked = is_locked()?;
        let unlocked_header = self.source.unlocked_header(&view)?;
        // Before the poll, which then has every write of a copy that has ended unseen.
        let is_unexamined = self.source.reader().stray_writer == StrayWriter::Unexamined;
        let is_copying = is_unexamined && self.source.files.has_copier(writer_version(&view.header));

        let mut reader = self.source.poll(Depth::Thorough)?;
        if is_unexamined && reader.stray_writer == StrayWriter::Unexamined {
            reader.stray_writer = if is_copying { StrayWriter::Copying } else { StrayWriter::Connected };
        }
        let mut later = reader.state.changes();
        later.pages.extend(journaled);
        let was_read = |number: &PageNumber| pages.as_ref().is_none_or(|pages| pages.contains(number));
        let is_following = matches!(reader.state, State::Following(_));
        let has_shrunk = later.size_min.is_some_and(|size| size < view.pages);
        let is_overtaken =
            later.pages.iter().any(|it| *it <= view.pages.max(1) && was_read(it) && view.is_from_file(*it));
        // Such a writer's first write can be read before its event is queued. A lock that outlasts that is harmless.
        if was_locked
            && is_following
            && reader.wal.is_none()
            && (has_unjournaled_write || self.awaits_call(call_awaited_since))
        {
            self.unread.add(&unread);
            return Ok(Round::Unreadable(ReadError::Locked));
        }
        if !is_following || has_shrunk || is_overtaken || is_wal_reset {
            if view.pages == 0 {
                self.unread.add(&unread);
            } else {
                self.unread.note_size(view.pages);
            }
            if is_wal_reset && let Some((_, commits)) = &view.wal {
                self.unread.pages.extend(commits.frames.keys().copied().filter(was_read));
            }
            return Ok(Round::Torn);
        }
        // A truncation takes effect before its event, which can come much later if the file is large.
        let is_cut_off = reader.file_bytes().is_some_and(|bytes| view.is_cut_off_at(bytes));
        if !is_explained || is_cut_off {
            reader.state.miss();
            return Ok(Round::Torn);
        }
        reader.unlocked_header = unlocked_header;
        reader.is_counter_checked = true;
        reader.shrunk_from = None;
        if !self.unread.pages.is_empty() {
            reader.state.change(&self.unread);
        }
        // A writer that keeps its lock never shows that it is done.
        let stray_writer = if has_kept_dot_lock { StrayWriter::Done } else { reader.stray_writer };
        Ok(Round::Whole(Box::new(Snapshot { view, changes: reader.unlogged.clone(), stray_writer })))
    }

    /// Returns the pages that it has read. `None` stands for all.
    fn read(&mut self, view: &View, unread: &Changes) -> Result<Option<BTreeSet<PageNumber>>, ReadError> {
        let is_repair = self.pages_read.is_some();
        self.pages_read = Some(view.pages as usize);
        if view.pages == 0 {
            return Ok(None);
        }
        let group = (self.target.begin(view, unread.needs_scan())? / view.page_size).max(1);
        if unread.needs_scan() {
            put_pages(view, group, self.target, || Ok(!self.source.poll(Depth::Quick)?.state.needs_scan()))?;
            return Ok(None);
        }
        let mut wanted = unread.pages.clone();
        wanted.extend(unread.size_min.unwrap_or(view.pages) + 1..=view.pages);
        if is_repair {
            // The last round may have read what the running transaction had written.
            wanted.extend(view.journaled());
            // A journal names a thousand free pages, which would make each round longer than a transaction. They hold
            // no data, and are left to the next comparison.
            if let Some((trunk, leaves)) = view.first_free_pages()?
                && !is_in_wal_mode(&view.header)
            {
                self.unread.pages = wanted.extract_if(.., |page| leaves.contains(page)).collect();
                wanted.insert(trunk);
            }
        }
        // The first page vouches for the size, and the last group may have lost its end.
        wanted.insert(1);
        if group > 1 {
            wanted.insert(view.pages);
        }
        let firsts = BTreeSet::from_iter(wanted.range(..=view.pages).map(|number| number - (number - 1) % group));
        let mut block = vec![0; (group * view.page_size) as usize];
        for &first in &firsts {
            view.read(first, &mut block)?;
            self.target.put(view.offset(first), &mut block)?;
        }
        self.pages_read = Some(firsts.len());
        Ok(Some(firsts.into_iter().flat_map(|first| first..first + group).collect()))
    }
}

/// Gives `target` every page, in blocks of a multiple of `group` pages, for as long as that `is_useful`.
pub(super) fn put_pages(
    view: &View,
    group: u32,
    target: &mut dyn Target,
    is_useful: impl Fn() -> Result<bool, ReadError>,
) -> Result<(), ReadError> {
    let mut block = Vec::new();
    for first in (1..=view.pages).step_by((BLOCK_BYTES / view.page_size) as usize) {
        if first > 1 && !is_useful()? {
            break;
        }
        let pages = (view.pages - first + 1).min(BLOCK_BYTES / view.page_size).next_multiple_of(group);
        block.resize((pages * view.page_size) as usize, 0);
        view.read(first, &mut block)?;
        target.put(view.offset(first), &mut block)?;
    }
    Ok(())
}
