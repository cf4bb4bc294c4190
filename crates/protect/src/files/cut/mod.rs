//! Decides what the catalog records, and in which order. It does no I/O of its own.
//!
//! A *cut* is the changed paths and each database's commit at one instant. The store gets its chunks, then its entries
//! and deletions, and then its commits. A reader undoes a cut whose commits are missing, so every moment in between can be
//! restored. The invariants are numbered as in `docs/internals/files.md`.

mod commits;
mod contents;
mod deletions;
mod examine;
mod host;
mod inbox;
mod instant;
mod jobs;
mod known;
mod logs;
mod pending;
mod reading;
mod record;
mod state;

pub(crate) use host::{Host, Note};
pub(crate) use inbox::Inbox;
pub(crate) use jobs::{JobResult, run_jobs};
pub(crate) use known::Known;
pub(crate) use logs::{Lag, Touch, log_interval_ms};
pub(crate) use pending::Pending;
pub(crate) use reading::{Piece, Reader};
pub(crate) use state::Cutter;

use crate::error::Result;
use crate::files::catalog::{Catalog, Change, Cut, Loss, Obstacle};
use crate::files::entry::{Kind, Stat};
use crate::files::name::Name;
use deletions::{Deletions, Seen};
use highwater_base::planted::{Bug, active};
use instant::Instant;
use logs::TextLog;
use state::Draft;
use std::collections::{BTreeMap, BTreeSet};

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
                    if let Some(log) = host.reader().pin(name).ok().and_then(|(stat, pin)| TextLog::new(&stat, &pin)) {
                        host.inbox(|inbox| inbox.text_logs.insert(name.clone(), log.closed()));
                    }
                }
            }
        }
        Self {
            has_unsent: false,
            provisional_total: catalog.provisional.len() as u64,
            draft: Draft { marked: catalog.pending.clone(), ..Draft::default() },
            host,
            catalog,
            known,
            pending: Pending::default(),
            wait_bytes,
            sampled_logs: BTreeMap::new(),
            unsent_times: BTreeMap::new(),
            is_closing: false,
            databases: BTreeSet::new(),
            excluded_databases: BTreeSet::new(),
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

    /// Has the next cut record that a pending path was lost with its machine.
    pub fn add_lost(&mut self, name: Name) {
        let whole_ms = self.catalog.whole.as_ref().map(|whole| whole.time_ms);
        let mut marks = vec![Change::Lost(name.clone(), Loss { found_ms: self.host.reader().now_ms(), whole_ms })];
        marks.extend(self.catalog.torn.get(&name).cloned().map(Change::Torn));
        self.draft.flaws.insert(name, marks);
    }

    /// After the last cut, returns the path whose mark was held, and the change that ends the wait for it.
    pub fn release_held(&mut self) -> Option<(Name, Change)> {
        let name = self.pending.held.take()?;
        let is_stored = !self.pending.needs_mark(&name);
        let end = if is_stored {
            self.catalog.without_pending(&name)
        } else {
            Change::Waits(name.clone(), Obstacle::Operator)
        };
        self.catalog.apply(&Cut::at(self.catalog.time_ms, vec![end.clone()]));
        Some((name, end))
    }

    /// Notes which files a process can write through a mapping.
    pub fn set_mapped(&mut self, mapped: BTreeSet<Name>) {
        for name in &mapped ^ &self.pending.mapped {
            self.revisit(name);
        }
        self.pending.mapped = mapped;
    }

    pub fn count_changed_logs(&mut self) -> u64 {
        self.host.inbox(|inbox| inbox.changed_logs.len() as u64)
    }

    pub fn first_changed_log(&mut self) -> Option<Name> {
        self.host.inbox(|inbox| inbox.changed_logs.first().cloned())
    }

    /// Has the next cut store the logs and the times that have changed.
    pub fn add_logs(&mut self) {
        let mut logs = self.host.inbox(|inbox| std::mem::take(&mut inbox.changed_logs));
        logs.extend(self.sampled_logs.keys().cloned());
        self.draft.sends_lagging |= !logs.is_empty() || !self.unsent_times.is_empty();
        for log in logs {
            self.revisit(log);
        }
    }

    /// Has the next cuts read every log whole, so that a stop leaves no stale bytes in the middle of one.
    pub fn begin_closing(&mut self) {
        self.is_closing = true;
        self.add_logs();
    }

    /// Whether a cut would record something although no event has come.
    pub fn has_work(&self) -> bool {
        let is_replicated = self.awaited.as_ref().is_none_or(|(_, commits)| self.host.is_replicated(commits));
        !self.draft.revisited.is_empty()
            || !self.draft.other.is_empty()
            || self.draft.sends_lagging
            || (is_replicated && self.awaits_commits())
            || self.has_confirmed_uploads()
    }

    /// Whether a response may be waiting for a deletion, or for a complete note.
    pub fn awaits_commits(&self) -> bool {
        self.incomplete_since.is_some() || self.awaits_deletions()
    }

    pub fn has_unstored_deletions(&self) -> bool {
        !self.deletions.is_empty()
    }

    /// Whether a stop has more to store.
    pub fn is_unfinished(&self) -> bool {
        self.pending.uploads().len() > 0 || self.deletions.awaited(None).next().is_some()
    }

    /// Whether deletions stay unrecorded, because the last database went with them.
    pub fn withholds_deletions(&self) -> bool {
        self.deletions.is_wiped && self.has_unstored_deletions()
    }

    /// Whether a deletion waits only for commits.
    fn awaits_deletions(&self) -> bool {
        self.deletions.awaited(self.oldest_pending()).next().is_some()
    }

    /// The last cut of a directory that is gone. It takes back the deletions that led up to that.
    pub fn undo_after_loss(&mut self) -> Result<()> {
        let since_ms = self.host.inbox(|inbox| inbox.equal_ms);
        self.draft.since_ms = since_ms;
        self.undo_deletions();
        let changes = std::mem::take(&mut self.draft.other);
        let cut = Cut { since_ms, time_ms: self.host.reader().now_ms(), stored_ms: self.host.latest_ms(), changes };
        if cut.changes.is_empty() { Ok(()) } else { self.host.append(&cut) }
    }

    /// Makes one cut. It includes the uploads in the background that have `finished`.
    pub fn cut(&mut self, finished: Vec<JobResult>) -> Result<()> {
        let (first_pass, since_ms) = self.host.inbox(|inbox| (inbox.pass + 1, inbox.equal_ms));
        self.draft.at = Seen { first_pass, pass: first_pass };
        self.draft.since_ms = since_ms;
        let Instant { note, needed, noted_pass, time_ms, stored_pass } = loop {
            let instant = self.find_instant()?;
            if active(Bug::FilesSendCommitsFirst) {
                self.host.release(&instant.note.commits);
            }
            self.check_pinned();
            if self.draft.revisited.is_empty() {
                self.upload_pinned()?;
            }
            if self.draft.revisited.is_empty() {
                break instant;
            }
            for file in self.draft.pinned.values_mut() {
                file.reading.forget_check();
            }
        };
        // After the passes, which show whether those files have changed again.
        for (job, result) in finished {
            self.finish_job(&job, result);
        }
        assert!(self.draft.pinned.is_empty(), "the chunks of a cut are stored before its entries");
        self.host.require_in_place()?;
        self.check_replication(note.is_complete.then_some(&needed), noted_pass);
        let unsent = self.host.unsent(&needed);
        let are_all = note.is_complete && !self.host.awaits_first_upload(&needed);
        // No state precedes the first cut.
        let changes = self.take_changes(if self.catalog.cuts == 0 { &[] } else { &unsent }, are_all);
        self.incomplete_since = if note.is_complete { None } else { self.incomplete_since.or(Some(first_pass)) };
        let deletions = self.deletions.awaited(self.oldest_pending()).map(|seen| seen.first_pass);
        let covered_pass = deletions.chain(self.incomplete_since).map(|pass| pass - 1).fold(stored_pass, u64::min);
        // A deletion that has waited behind a pending file holds responses again once that file is stored.
        self.host.inbox(|inbox| inbox.covered_pass = inbox.covered_pass.min(covered_pass));

        // Invariant 6: responses pass a deletion that waits for a pending file, so a start must not restore that path.
        if self.oldest_pending().is_some() && !self.deletions.is_wiped {
            let new = self.deletions.files.iter().filter(|(_, seen)| seen.first_pass == first_pass);
            self.host.record_deletions(new.map(|(name, _)| name.clone()).collect());
        }

        // Invariant 8: the verdict is "not protected" before the stored state lacks a file, and until it no longer does.
        if changes.iter().any(|it| matches!(it, Change::Pending(_))) && self.pending.names().next().is_some() {
            self.host.report(&self.catalog, &self.pending);
        }
        let cut = match changes[..] {
            // It shows no later state.
            [Change::Confirm(_)] => Cut::at(self.catalog.time_ms, changes),
            _ => Cut { since_ms, ..Cut::at(time_ms, changes) },
        };
        self.append(Cut { stored_ms: self.host.latest_ms(), ..cut })?;
        self.host.report(&self.catalog, &self.pending);

        self.host.inbox(|inbox| {
            inbox.note_cut(stored_pass, &unsent);
            inbox.covered_pass = covered_pass;
            inbox.equal_ms = inbox.equal_ms.max(time_ms);
            assert!(inbox.covered_pass <= inbox.stored_pass, "no response passes before its files are stored");
            assert!(inbox.stored_pass <= inbox.pass, "only a pass that has run can be stored");
        });
        self.has_unsent = !unsent.is_empty();
        // Invariant 5: only now may a stream get a row that names one of these files.
        self.host.release(&note.commits);
        if note.is_complete && self.awaited.is_none() && !self.deletions.is_empty() {
            self.awaited = Some((noted_pass, needed));
        }
        self.draft = Draft::default();
        Ok(())
    }

    /// `needed` is `None` after an incomplete note.
    fn check_replication(&mut self, needed: Option<&H::Commits>, noted_pass: u64) {
        if let Some((pass, _)) = self.awaited.take_if(|(_, commits)| self.host.is_replicated(commits)) {
            self.deletions.replicated_pass = self.deletions.replicated_pass.max(pass);
        }
        if needed.is_some_and(|commits| self.host.is_replicated(commits)) {
            self.deletions.replicated_pass = noted_pass;
        }
    }

    fn append(&mut self, cut: Cut) -> Result<()> {
        if cut.changes.is_empty() {
            return Ok(());
        }
        self.host.append(&cut)?;
        self.catalog.apply(&cut);
        self.provisional_total += u64::from(cut.is_provisional());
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
