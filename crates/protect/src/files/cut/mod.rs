//! Decides what the catalog records, and in which order. It does no I/O of its own.
//!
//! A *cut* is the changed paths and each database's commit at one instant. The store gets its chunks, then its entries,
//! then its commits, and then its deletions, so every moment in between can be restored. The invariants are numbered as
//! in `docs/internals/files.md`.

mod deletions;
mod examine;
mod host;
mod inbox;
mod known;
mod logs;
mod pending;
mod record;
mod state;

pub(crate) use examine::FILE_BYTES_MAX;
pub(crate) use host::{Host, Note, Read, Upload, Uploaded};
pub(crate) use inbox::Inbox;
pub(crate) use known::Known;
pub(crate) use logs::{Lag, Touch};
pub(crate) use pending::Job;
pub(crate) use state::Cutter;

use crate::error::Result;
use crate::files::catalog::{Catalog, Change, Cut};
use crate::files::entry::{Entry, Kind, Stat};
use crate::files::name::Name;
use deletions::{Deletions, Seen};
use examine::TICK_MS_MAX;
use highwater_base::planted::{Bug, active};
use logs::TextLog;
use pending::Pending;
use state::Draft;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

/// After these passes, a further write to a file that the cut has does not keep it going.
const STRICT_PASSES: u64 = 8;
/// After these, only a path that is gone does: a noted commit may name it.
const LENIENT_PASSES: u64 = 32;
/// A program that deletes files without a pause must not keep a cut from ending.
const PASSES_MAX: u64 = 128;

/// The last pass of a cut.
struct Instant<C> {
    note: Note<C>,
    time_ms: u64,
    /// The last pass that has left nothing to the next cut.
    stored_pass: u64,
}

impl<H: Host> Cutter<H> {
    /// `known` has the local paths that the start has compared with the catalog.
    pub fn new(mut host: H, catalog: Catalog, known: Known, wait_bytes: u64) -> Self {
        let files = known.paths().iter().filter(|(_, version)| version.kind == Kind::File).map(|(name, _)| name);
        for name in files.filter(|name| catalog.entries.contains_key(name)) {
            match host.lag(name) {
                Lag::Nothing => {}
                Lag::Everything => _ = host.inbox(|inbox| inbox.named_logs.insert(name.clone())),
                Lag::AppendedText => {
                    // An earlier run has stored this file, so it is no upload under way.
                    if let Some(log) = host.pin(name).ok().and_then(|(stat, pin)| TextLog::new(&stat, &pin)) {
                        host.inbox(|inbox| inbox.text_logs.insert(name.clone(), log.closed()));
                    }
                }
            }
        }
        Self {
            draft: Draft { marked: catalog.pending.clone(), ..Draft::default() },
            host,
            catalog,
            known,
            pending: Pending::default(),
            wait_bytes,
            sampled_logs: BTreeSet::new(),
            is_closing: false,
            databases: BTreeSet::new(),
            deletions: Deletions::default(),
            awaited: None,
            incomplete_since: None,
            undo_time_ms: None,
        }
    }

    /// Invariant 8: a file that the start has found uploads in the background.
    pub fn add_found(&mut self, name: &Name, stat: &Stat) {
        self.known.insert(name, stat);
        self.pending.add(name, stat.stamp.bytes, None, 0);
        self.draft.marked.insert(name.clone());
    }

    /// Has the next cut record a change that no path causes.
    pub fn add_change(&mut self, change: Change) {
        self.draft.other.push(change);
    }

    /// Has the next cut store the logs that have changed.
    pub fn add_logs(&mut self) {
        for log in self.host.inbox(|inbox| std::mem::take(&mut inbox.changed_logs)) {
            self.revisit(log);
        }
    }

    /// Has the next cuts read every log whole, so that a stop leaves no stale bytes in the middle of one.
    pub fn begin_closing(&mut self) {
        self.is_closing = true;
        for log in self.sampled_logs.clone() {
            self.revisit(log);
        }
    }

    /// Whether a cut would record something although no event has come.
    pub fn has_work(&self) -> bool {
        let is_replicated = self.awaited.as_ref().is_none_or(|(_, commits)| self.host.is_replicated(commits));
        !self.draft.revisited.is_empty() || !self.draft.other.is_empty() || (is_replicated && self.awaits_commits())
    }

    /// Whether a response may be waiting for a deletion, or for a complete note.
    pub fn awaits_commits(&self) -> bool {
        self.incomplete_since.is_some() || self.awaits_deletions()
    }

    pub fn awaits_deletions(&self) -> bool {
        self.deletions.awaited(self.oldest_pending()).next().is_some()
    }

    /// The last cut of a directory that is gone. It takes back the deletions that led up to that.
    pub fn undo_after_loss(&mut self) -> Result<()> {
        let since_ms = self.host.inbox(|inbox| inbox.equal_ms);
        self.draft.since_ms = since_ms;
        self.undo_deletions();
        let changes = std::mem::take(&mut self.draft.other);
        let cut = Cut { since_ms, time_ms: self.host.now_ms(), stored_ms: self.host.latest_ms(), changes };
        if cut.changes.is_empty() { Ok(()) } else { self.host.append(&cut) }
    }

    /// Makes one cut. It includes the uploads in the background that have `finished`.
    pub fn cut(&mut self, finished: Vec<(Job, io::Result<Uploaded>)>) -> Result<()> {
        let (first_pass, since_ms) = self.host.inbox(|inbox| (inbox.pass + 1, inbox.equal_ms));
        self.draft.at = Seen { first_pass, pass: first_pass };
        self.draft.since_ms = since_ms;
        let Instant { note, time_ms, stored_pass } = loop {
            let instant = self.find_instant()?;
            if active(Bug::FilesSendCommitsFirst) {
                self.host.release(&instant.note.commits);
            }
            self.upload_pinned()?;
            if self.draft.revisited.is_empty() {
                break instant;
            }
            self.draft.torn_reads += 1;
        };
        // After the passes, which show whether those files have changed again.
        for (job, result) in finished {
            self.finish_job(&job, result);
        }
        assert!(self.draft.pinned.is_empty(), "the chunks of a cut are stored before its entries");
        self.host.require_in_place()?;
        self.check_replication(&note);
        let changes = self.take_changes();
        self.append(Cut { since_ms, time_ms, stored_ms: self.host.latest_ms(), changes })?;

        self.incomplete_since = if note.is_complete { None } else { self.incomplete_since.or(Some(first_pass)) };
        let deletions = self.deletions.awaited(self.oldest_pending()).map(|seen| seen.first_pass);
        let covered_pass = deletions.chain(self.incomplete_since).map(|pass| pass - 1).fold(stored_pass, u64::min);
        self.host.inbox(|inbox| {
            inbox.stored_pass = inbox.stored_pass.max(stored_pass);
            inbox.covered_pass = inbox.covered_pass.max(covered_pass);
            inbox.equal_ms = inbox.equal_ms.max(time_ms);
            assert!(inbox.covered_pass <= inbox.stored_pass, "no response passes before its files are stored");
            assert!(inbox.stored_pass <= inbox.pass, "only a pass that has run can be stored");
        });
        // Invariant 5: only now may a stream get a row that names one of these files.
        self.host.release(&note.commits);
        if note.is_complete && self.awaited.is_none() && !self.deletions.is_empty() {
            self.awaited = Some((self.draft.at.pass, note.commits));
        }
        self.draft = Draft::default();
        Ok(())
    }

    /// Invariant 3: if no event follows a note, the files that were examined before it belong to its commits.
    fn find_instant(&mut self) -> Result<Instant<H::Commits>> {
        let mut stored_pass = 0;
        let mut passes = 0;
        loop {
            passes += 1;
            let note = self.host.note();
            let time_ms = self.host.now_ms();
            let (pass, events) = self.host.inbox(Inbox::begin_pass);
            self.draft.at.pass = pass;
            let mut changed = events.changed;
            changed.append(&mut self.draft.revisited);
            self.follow_databases(&note, &mut changed);
            if let Some(lost_since_ms) = events.lost_since_ms {
                self.known.distrust_changed_since(lost_since_ms.saturating_sub(TICK_MS_MAX));
                changed.insert(Name::root());
            }
            // A file that is being written would otherwise keep every cut going.
            let is_expected = |cutter: &Self| {
                let is_examined = |name| passes > STRICT_PASSES && cutter.draft.pinned.contains_key(name);
                changed.iter().all(|name| cutter.pending.is_uploading(name) || is_examined(name))
            };
            let was_expected = is_expected(self);
            self.draft.has_missed = false;
            self.examine(changed.clone())?;
            if !events.has_new_members {
                stored_pass = pass;
            }
            let is_quiet = (was_expected && is_expected(self)) || passes > LENIENT_PASSES;
            let may_end = is_quiet && !self.draft.has_missed && !events.has_new_members;
            if may_end || passes >= PASSES_MAX || active(Bug::FilesCutOnce) {
                self.host.inbox(|inbox| inbox.events.has_new_members |= events.has_new_members);
                return Ok(Instant { note, time_ms, stored_pass });
            }
        }
    }

    /// Adds the paths to `changed` that have become a database's, or have ceased to be.
    fn follow_databases(&mut self, note: &Note<H::Commits>, changed: &mut BTreeSet<Name>) {
        let before = std::mem::replace(&mut self.databases, note.databases.clone());
        for name in before.symmetric_difference(&note.databases).chain(&note.departed) {
            changed.insert(name.clone());
            changed.extend(name.sidecars());
        }
        for name in note.departed.iter().filter(|name| !note.databases.contains(name)) {
            self.deletions.successors.remove(name);
            self.deletions.extend_run(self.draft.since_ms);
            self.deletions.databases.insert(name.clone(), self.draft.at);
        }
        for name in note.databases.difference(&before) {
            self.deletions.note_new_path();
            self.deletions.databases.remove(name);
            if self.catalog.deleted_databases.contains_key(name) {
                self.deletions.successors.insert(name.clone(), self.draft.at);
            }
        }
        // A new file that has proved to be no database must not bring the old one back.
        self.deletions.successors.retain(|name, _| note.databases.contains(name));
        if before != note.databases {
            self.host.inbox(|inbox| inbox.databases.clone_from(&note.databases));
        }
        let is_last_gone = note.databases.is_empty() && !note.departed.is_empty();
        if (is_last_gone || note.is_failing) && !active(Bug::FilesRecordWipe) {
            self.undo_deletions();
        }
    }

    fn finish_job(&mut self, job: &Job, result: io::Result<Uploaded>) {
        if !self.pending.is_current(job) {
            return;
        }
        match result {
            Ok(Uploaded { stat, content, .. }) => {
                self.pending.finish(job, true);
                self.draft.marked.insert(job.name.clone());
                self.draft.entries.insert(job.name.clone(), Entry { attributes: stat.attributes, content });
            }
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => {
                self.pending.finish(job, false);
                self.host.inbox(|inbox| inbox.events.changed.insert(job.name.clone()));
            }
            Err(error) => self.note_trouble(&job.name, &error),
        }
    }

    fn check_replication(&mut self, note: &Note<H::Commits>) {
        if let Some((pass, _)) = self.awaited.take_if(|(_, commits)| self.host.is_replicated(commits)) {
            self.deletions.replicated_pass = self.deletions.replicated_pass.max(pass);
        }
        if note.is_complete && self.host.is_replicated(&note.commits) {
            self.deletions.replicated_pass = self.draft.at.pass;
        }
    }

    fn append(&mut self, cut: Cut) -> Result<()> {
        if cut.changes.is_empty() {
            return Ok(());
        }
        self.host.append(&cut)?;
        self.catalog.apply(&cut);
        for change in cut.changes {
            let (name, is_file) = match change {
                Change::Put(name, entry) => (name, entry.content.kind() == Kind::File),
                Change::Remove(name) => (name, false),
                _ => continue,
            };
            if self.host.lag(&name) == Lag::Everything {
                self.host.inbox(
                    |inbox| if is_file { inbox.named_logs.insert(name) } else { inbox.named_logs.remove(&name) },
                );
            }
        }
        Ok(())
    }
}
