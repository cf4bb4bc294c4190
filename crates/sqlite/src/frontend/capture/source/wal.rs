//! Follows one `-wal`, from its creation to its deletion.
//!
//! No lock keeps SQLite from resetting the file, which overwrites frames. The wal-index counts commits, and so shows
//! whether any were lost.

mod unsaved;

use super::blank_frame::{BlankFrame, Fate};
use super::frames::Span;
use super::index::{ATTACHED, CHECKPOINT, Index, WRITE};
use super::need::{Need, Unsaved};
use super::state::{Changes, Ending, State, Stray};
use crate::formats::wal_format::{Accept, Chain, Transaction};
use crate::frontend::capture::decide::evidence::{Evidence, Unpublished};
use crate::frontend::capture::platform::os::{Access, SHARED, Version};
use crate::frontend::capture::platform::{Files, Handle};
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// What events have shown during some time.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Activity {
    pub has_written_database: bool,
    pub has_closed_database: bool,
    /// A first connection may have built the wal-index again, which restarts its count.
    pub has_rebuilt_index: bool,
}

/// What any checkpoint changes in the wal-index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Progress {
    salt: [u8; 8],
    attempted: u32,
    backfilled: u32,
    is_running: bool,
}

/// Why the last read is taken to have skipped no frame. The events that follow it can still refute that.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Proof {
    /// The frames continue the earlier ones.
    #[default]
    Checksums,
    /// The wal-index counts as many commits as were read.
    Count { after_checkpoint: bool, after_close: bool },
    /// Frames are overwritten only after a checkpoint, and none was seen.
    NoCheckpoint,
}

/// Valid commits after the cursor.
#[derive(Clone, Copy)]
struct Leftover {
    end: Chain,
    commits: u32,
}

/// The result of the last search for unpublished commits. A rollback can leave gigabytes to read.
struct Search {
    cursor: Chain,
    version: Option<Version>,
    leftover: Leftover,
    has_unlocked_user: bool,
}

#[derive(Default)]
pub(super) struct Wal {
    pub file: Option<Arc<dyn Handle>>,
    pub shm: Option<Arc<dyn Handle>>,
    /// SQLite ignores an empty `-wal`, which therefore explains no write.
    pub is_used: bool,
    /// Since the last [`Self::explain_writes`].
    pub activity: Activity,
    /// As the last read found it.
    pub index: Index,
    /// Every transaction since the last reset, as one.
    pub all: Option<Transaction>,
    /// A commit without checksums follows, and no wal-index vouches for it.
    pub has_unreadable_commit: bool,
    /// Its writer is known to do without a `-shm`.
    pub is_private: bool,
    /// The last commit may be a failed one, which a last close is about to delete.
    pub may_be_closing: bool,
    /// A recovery or a reset during this poll may have hidden commits that preceded it.
    pub is_overtaken: bool,
    /// See [`Fate::Dropped`].
    pub has_dropped_commits: bool,
    pub need: Need<Unsaved>,
    /// What the database file lacked before its last writes, if only those have followed. A reset would have come after
    /// them, so they were no checkpoint of these frames if the frames are gone.
    pub last_unsaved: Option<Chain>,
    blank_frame: Option<BlankFrame>,
    cursor: Option<Chain>,
    /// The wal-index's count of commits at the cursor, if that is known.
    count: Option<u32>,
    proof: Proof,
    /// As the last two calls of [`Self::explain_writes`] found it, the older first.
    progress: [Progress; 2],
    has_checkpointed_since_read: bool,
    /// The next connection may then have been a first one, which restarts the count.
    has_closed_since_read: bool,
    /// The last connection has gone, and no other has cleared the wal-index, as the next one that uses it must.
    is_index_unused: bool,
    /// The frames that were read may not be those that SQLite uses.
    needs_restart: bool,
    search: Option<Search>,
}

/// A deleted `-wal` that a process still has open.
pub(super) struct Orphan {
    pub wal: Wal,
    pub bytes: u64,
    /// The database has gone on with another `-wal`.
    pub is_outdated: bool,
}

/// What a read needs besides the `-wal`.
pub(super) struct Pass<'a> {
    pub files: &'a dyn Files,
    pub database: &'a dyn Handle,
    pub state: &'a mut State,
    /// A larger span is not copied.
    pub span_bytes_max: u64,
}

impl Wal {
    pub fn created(shm: Option<Arc<dyn Handle>>) -> Self {
        Self { count: shm.is_none().then_some(0), shm, ..Self::default() }
    }

    pub fn found(file: Arc<dyn Handle>) -> Self {
        Self { file: Some(file), ..Self::default() }
    }

    pub fn note_write(&mut self, has_shm: bool) {
        self.is_private = !has_shm || self.is_index_unused;
        self.need.note_connection();
        self.last_unsaved = None;
        self.is_used = true;
        self.search = None;
    }

    pub fn note_database_close(&mut self) -> io::Result<()> {
        self.activity.has_closed_database = true;
        self.has_closed_since_read = true;
        self.last_unsaved = None;
        self.blank_frame.iter_mut().for_each(|blank| blank.may_be_closed = true);
        self.is_index_unused = !self.is_attached()?;
        Ok(())
    }

    pub fn note_database_write(&mut self) {
        self.activity.has_written_database = true;
        self.blank_frame.iter_mut().for_each(|blank| blank.may_be_saved = true);
    }

    /// SQLite writes the `-shm` with a system call only to clear or extend it.
    pub fn note_index_write(&mut self) {
        self.is_index_unused = false;
        self.need.note_connection();
        self.blank_frame.iter_mut().for_each(BlankFrame::note_index_write);
        if self.is_used || self.count != Some(0) {
            self.count = None;
            self.activity.has_rebuilt_index = true;
            self.needs_restart |= self.is_ahead_of(self.index);
        }
    }

    fn read_index(&self) -> io::Result<Index> {
        self.shm.as_ref().map_or(Ok(Index::default()), |shm| Index::read(&**shm))
    }

    fn lock(&self, bytes: Range<u64>) -> io::Result<Access> {
        self.shm.as_ref().map_or(Ok(Access::Unlocked), |shm| shm.other_lock(bytes))
    }

    /// Whether a connection shows that it uses the wal-index. One that has lost its locks does not.
    pub fn is_attached(&self) -> io::Result<bool> {
        Ok(self.lock(ATTACHED)? == Access::Shared)
    }

    pub fn is_open(&self) -> io::Result<bool> {
        Ok(self.is_attached()? || self.file.as_ref().is_some_and(|file| file.has_writer()))
    }

    /// Whether a write transaction or a checkpoint is running.
    pub fn is_busy(&self) -> io::Result<bool> {
        Ok(self.lock(WRITE.start..CHECKPOINT.end)? != Access::Unlocked)
    }

    /// Whether an abandoned commit would come to count if the last connection were killed.
    pub fn has_abandoned_commit(&self) -> bool {
        self.search.as_ref().is_some_and(|it| Some(it.cursor) == self.cursor && it.leftover.commits > 0)
    }

    /// Whether a deleted `-wal` of this size has got further commits.
    pub fn has_grown(&self, bytes: u64) -> io::Result<bool> {
        let length = self.file.as_ref().map_or(Ok(bytes), |file| file.length())?;
        Ok(length > bytes || self.read_index()?.commits != self.index.commits)
    }

    /// Whether only the events after the last read can show that it has skipped no frame.
    pub fn relies_on_events(&self) -> bool {
        match self.proof {
            Proof::Checksums => false,
            Proof::Count { after_checkpoint, after_close } => {
                after_checkpoint || after_close || self.activity.has_closed_database
            }
            Proof::NoCheckpoint => true,
        }
    }

    /// Must follow each read of events, and checks that only checkpoints have written the database file.
    pub fn explain_writes(&mut self, pass: &mut Pass<'_>) -> io::Result<()> {
        if self.blank_frame.take_if(|blank| blank.is_gone).is_some_and(|blank| blank.may_be_recovered) {
            self.note_dropped_commits(pass);
        }
        // No event reports a write to a file that was deleted.
        let is_unverified = self.relies_on_events() && pass.state.ending().is_some();
        let activity = std::mem::take(&mut self.activity);
        let is_refuted = match std::mem::take(&mut self.proof) {
            Proof::Checksums => false,
            Proof::Count { after_checkpoint, .. } => {
                activity.has_rebuilt_index && (after_checkpoint || activity.has_written_database)
            }
            Proof::NoCheckpoint => activity.has_written_database,
        };
        self.needs_restart |= is_refuted || is_unverified;
        if self.needs_restart {
            pass.state.miss();
        }
        let index = self.read_index()?;
        let Index { salt, attempted, backfilled, .. } = index;
        // A last close checkpoints under the database's lock alone.
        let is_running = attempted != backfilled
            && (self.lock(CHECKPOINT)? != Access::Unlocked
                || (self.is_attached()? && pass.database.other_lock(SHARED)? == Access::Exclusive));
        let now = Progress { salt, attempted, backfilled, is_running };
        // The older one was read before the earliest of these events.
        let [before, previous] = self.progress;
        // The checkpoints of a connection that has gone explain no later write.
        self.progress = [if activity.has_closed_database && !self.is_attached()? { now } else { previous }, now];
        if !activity.has_written_database {
            return Ok(());
        }
        self.has_checkpointed_since_read = true;
        let is_checkpoint = now != before || is_running;
        let has_stayed_open = !activity.has_rebuilt_index && self.is_attached()?;
        // Anything may write a closed file, and a writer with a private wal-index shows its checkpoints nowhere.
        let is_explained = is_checkpoint && (has_stayed_open || !activity.has_closed_database);
        if is_explained {
            self.need.note_connection();
        }
        if has_stayed_open && !is_checkpoint && !pass.files.has_unlocked_user() {
            pass.state.change(&Changes::stray(Stray::WhileOpen));
        } else if !is_explained {
            pass.state.miss();
        }
        Ok(())
    }

    /// Reads the commits that the wal-index has published since the last call.
    pub fn read(&mut self, pass: &mut Pass<'_>) -> io::Result<()> {
        let Some(file) = self.file.clone() else { return Ok(()) };
        let after_checkpoint = std::mem::take(&mut self.has_checkpointed_since_read);
        loop {
            let index = self.read_index()?;
            let start = Chain::read(&*file, 0)?;
            // An empty wal-index has no salt that would tie it to this header, which may follow several resets.
            if index.end.is_none() && self.read_index()? != index {
                continue;
            }
            self.check_blank_frame(&*file, index, pass)?;
            let is_complete = self.advance(&file, index, start, after_checkpoint, pass)?;
            if is_complete {
                self.index = index;
                return Ok(());
            }
            // Only a reset during the attempt makes another one differ.
            if self.read_index()?.salt == index.salt && Chain::read(&*file, 0)? == start {
                return self.restart(&file, index, start, pass);
            }
        }
    }

    fn check_blank_frame(&mut self, file: &dyn Handle, index: Index, pass: &mut Pass<'_>) -> io::Result<()> {
        let Some(blank) = self.blank_frame.as_mut().filter(|blank| !blank.is_gone) else { return Ok(()) };
        let fate = blank.find_fate(file, index)?;
        blank.is_gone = fate != Fate::Published;
        self.needs_restart |= blank.is_gone;
        if fate == Fate::Dropped {
            self.note_dropped_commits(pass);
        }
        Ok(())
    }

    fn note_dropped_commits(&mut self, pass: &mut Pass<'_>) {
        self.has_dropped_commits = true;
        pass.state.end(Ending::LogLost);
    }

    /// Returns `false`, and changes nothing, if commits may be missing.
    fn advance(
        &mut self,
        file: &Arc<dyn Handle>,
        index: Index,
        start: Option<Chain>,
        after_checkpoint: bool,
        pass: &mut Pass<'_>,
    ) -> io::Result<bool> {
        let salt = start.map(|start| start.salt);
        let is_reset = self.cursor.map(|cursor| cursor.salt) != salt;
        let first = if is_reset { start } else { self.cursor };
        let end = index.end.filter(|end| Some(end.salt) == salt);
        let is_indexed = index.is_built && end == index.end;
        if self.needs_restart {
            return Ok(false);
        }
        let is_unchanged = index == self.index && !is_reset;
        if is_unchanged && end.is_some() {
            return Ok(true);
        }
        // A recovery can drop damaged frames, and bring back those that a reset had discarded. The last read may have
        // come while it ran.
        let (earlier_salt, earlier_frames) = match self.cursor {
            Some(cursor) if !self.index.is_built => (cursor.salt, cursor.frames),
            _ => (self.index.salt, self.index.frames()),
        };
        let has_dropped = index.salt == earlier_salt && is_indexed && index.frames() < earlier_frames;
        let has_returned = !is_reset && first.is_some_and(|at| self.index.follows(at) && !index.follows(at));
        if has_dropped || has_returned || (index.is_built && !is_indexed && !is_unchanged) {
            return Ok(false);
        }
        let read = |first, end| Span::read(file.clone(), first, end, pass.span_bytes_max);
        let mut new = None;
        if let Some((first, end)) = first.zip(end).filter(|(first, end)| first != end && first.frames <= end.frames) {
            let Some(span) = read(first, end)? else { return Ok(false) };
            new = Some(span);
        }
        let mut old = None;
        self.proof = match self.count {
            _ if !is_reset && end.is_some() => Proof::Checksums,
            Some(count) if is_indexed => {
                let commits = |span: &Option<Span>| span.as_ref().map_or(Ok(0), Span::commits_min);
                let missing = index.commits.wrapping_sub(count).wrapping_sub(commits(&new)?);
                // The end of the file is overwritten last.
                if let Some(cursor) = self.cursor.filter(|cursor| missing > 0 && index.follows(*cursor)) {
                    old = read(cursor, leftover(&**file, cursor, Chain::accept)?.end)?;
                }
                if commits(&old)? != missing {
                    return Ok(false);
                }
                Proof::Count { after_checkpoint, after_close: self.has_closed_since_read }
            }
            _ if after_checkpoint || (is_reset && self.all.is_some() && end.is_none()) => return Ok(false),
            _ => Proof::NoCheckpoint,
        };
        if let Some(old) = old {
            self.accept(old, index, pass)?;
        }
        if is_reset {
            self.cursor = start;
            self.all = None;
        }
        if let Some(new) = new {
            self.accept(new, index, pass)?;
        }
        if is_indexed {
            self.has_closed_since_read = false;
            self.count = (!self.is_ahead_of(index)).then_some(index.commits);
        }
        Ok(true)
    }

    /// Whether the cursor has passed commits that this wal-index does not publish.
    fn is_ahead_of(&self, index: Index) -> bool {
        self.cursor.is_some_and(|cursor| cursor.frames > 0 && Some(cursor) != index.end && !index.follows(cursor))
    }

    /// Reads the file from its start, after a miss.
    fn restart(
        &mut self,
        file: &Arc<dyn Handle>,
        index: Index,
        start: Option<Chain>,
        pass: &mut Pass<'_>,
    ) -> io::Result<()> {
        pass.state.miss();
        self.needs_restart = false;
        self.cursor = start;
        self.all = None;
        self.index = index;
        if let Some((first, end)) = start.zip(index.end)
            && let Some(span) = Span::read(file.clone(), first, end, 0)?
        {
            self.accept(span, index, pass)?;
        }
        self.count = (index.is_built && index.end == self.all.as_ref().and(self.cursor)).then_some(index.commits);
        Ok(())
    }

    fn accept(&mut self, span: Span, index: Index, pass: &mut Pass<'_>) -> io::Result<()> {
        for transaction in &span.transactions {
            if let Some(number) = transaction.first_blank
                && self.blank_frame.as_ref().is_none_or(|blank| blank.is_gone)
            {
                self.blank_frame = Some(BlankFrame {
                    salt: transaction.end.salt,
                    number,
                    follows_commit: self.all.is_some(),
                    may_be_saved: index.attempted >= number,
                    may_be_closed: !self.is_attached()?,
                    may_be_recovered: false,
                    is_gone: false,
                });
            }
            self.all = Some(transaction.clone().merged_onto(self.all.take()));
        }
        self.need.note_new_pages();
        self.cursor = Some(span.end);
        self.is_used = true;
        pass.state.push(span);
        Ok(())
    }

    /// Reads the commits that a recovery would find, unless a connection's wal-index says that they do not count.
    /// `version` is that of the file, if any write would change it.
    pub fn read_unpublished(&mut self, version: Option<Version>, pass: &mut Pass<'_>) -> io::Result<()> {
        let (Some(file), Some(cursor)) = (self.file.clone(), self.cursor) else { return Ok(()) };
        // A writer that failed after its commit frame overwrites it.
        if self.is_ahead_of(self.index) && Chain::read(&*file, cursor.frames).ok().flatten() != Some(cursor) {
            self.restart(&file, self.read_index()?, Chain::read(&*file, 0)?, pass)?;
            return self.read_unpublished(version, pass);
        }
        if self.index.is_built && self.lock(WRITE)? != Access::Unlocked {
            // A recovery takes that lock too.
            self.is_overtaken |= self.may_have_recovered(self.read_index()?);
            return Ok(());
        }
        let known = self.search.take().filter(|it| it.cursor == cursor && version.is_some() && it.version == version);
        let found = known.as_ref().map_or_else(|| leftover(&*file, cursor, Chain::accept), |it| Ok(it.leftover))?;
        // After the search, and the lock first, because a writer publishes its commit before it unlocks.
        let is_write_locked = self.lock(WRITE)? != Access::Unlocked;
        // A last close deletes the `-shm`, and then the `-wal` with whatever that has not published.
        let has_connections = self.is_attached()? || self.shm.as_ref().is_some_and(|shm| shm.is_deleted());
        let index = self.read_index()?;
        if (index.end, index.salt) != (self.index.end, self.index.salt) {
            self.is_overtaken |= found.commits > 0 && self.may_have_recovered(index);
            return Ok(());
        }
        let is_in_doubt = found.commits > 0 && has_connections && index.is_built && !is_write_locked;
        let has_unlocked_user = match &known {
            Some(search) => search.has_unlocked_user,
            None => is_in_doubt && pass.files.has_unlocked_user(),
        };
        if known.is_none() {
            self.has_unreadable_commit = !has_connections
                && leftover(&*file, found.end, Chain::accept_published)?.commits > 0
                && leftover(&*file, found.end, Chain::accept)?.commits == 0
                && (pass.database.other_lock(SHARED)? == Access::Exclusive || pass.files.has_unlocked_user());
        }
        if self.has_unreadable_commit {
            pass.state.miss();
        } else {
            self.search = Some(Search { cursor, version, leftover: found, has_unlocked_user });
        }
        let (commits, is_index_built) = (found.commits, index.is_built);
        let facts = Unpublished { commits, is_index_built, is_write_locked, has_connections, has_unlocked_user };
        if facts.evidence() == Evidence::Explained || (index.follows(cursor) && has_connections) {
            return Ok(());
        }
        // The database file may have later pages than frames that a reset has discarded. After a deletion, no event
        // would show the checkpoint of a writer that publishes nothing.
        if index.follows(cursor) || pass.state.ending().is_some() {
            pass.state.miss();
        }
        if self.shm.is_none() && !self.is_private && pass.database.other_lock(SHARED)? == Access::Exclusive {
            self.may_be_closing = true;
            pass.state.change(&Changes::default());
        }
        self.count = None;
        match Span::read(file.clone(), cursor, found.end, pass.span_bytes_max)? {
            Some(span) if Chain::read(&*file, found.end.frames).ok().flatten() == Some(found.end) => {
                self.accept(span, index, pass)?;
            }
            _ => self.is_overtaken = true,
        }
        Ok(())
    }

    /// Whether the wal-index has changed since the last read, and not just by a writer. A writer's later commits can wait,
    /// but a recovery may publish earlier ones.
    fn may_have_recovered(&self, now: Index) -> bool {
        // Without events, the count outlasts the recovery that had cleared the wal-index at the last read.
        let is_writer = self.count.is_some() && self.index.is_built && now.is_built && now.commits > self.index.commits;
        (now.end, now.salt) != (self.index.end, self.index.salt) && !is_writer
    }

    /// Whether it may have commits beyond those that were read.
    pub fn has_leftover(&self) -> io::Result<bool> {
        Ok(match (&self.file, self.cursor) {
            (Some(file), Some(cursor)) => leftover(&**file, cursor, Chain::accept_published)?.commits > 0,
            (file, _) => file.is_none(),
        })
    }

    /// Reads the rest of a deleted `-wal`. `is_close` says that the `-shm` went first, as in SQLite's last close.
    pub fn end(&mut self, is_close: bool, pass: &mut Pass<'_>) -> io::Result<()> {
        self.activity.has_closed_database &= !is_close || self.activity.has_rebuilt_index;
        self.explain_writes(pass)?;
        let has_checkpointed = self.has_checkpointed_since_read;
        self.read(pass)?;
        let is_saved = self.index.backfilled >= self.index.frames();
        let is_all_read = !self.has_leftover()?;
        let is_plain_close = is_all_read && is_close && is_saved && self.count.is_some();
        if self.was_needed(pass.database, is_all_read)?
            || (!is_saved && self.file.as_ref().is_some_and(|file| file.has_writer()))
        {
            pass.state.end(Ending::LogLost);
        } else if self.need == Need::Superseded || (!is_plain_close && (has_checkpointed || self.is_used)) {
            pass.state.miss();
        }
        Ok(())
    }
}

fn leftover(wal: &dyn Handle, cursor: Chain, accept: Accept) -> io::Result<Leftover> {
    let mut found = Leftover { end: cursor, commits: 0 };
    while let Some(next) = found.end.transaction(&|buffer, offset| wal.read_at(buffer, offset), accept)? {
        found = Leftover { end: next.end, commits: found.commits + 1 };
    }
    Ok(found)
}
