//! Finds the instant of a cut: a moment at which every changed path was as the cut has read it.

use super::examine::TICK_MS_MAX;
use super::host::{Host, Note};
use super::inbox::Inbox;
use super::reading::{CLEAN_READ_WAIT_MS, Reader as _};
use super::state::Cutter;
use crate::error::Result;
use crate::files::name::Name;
use highwater_base::planted::{Bug, active};
use std::collections::BTreeSet;

/// A note takes longer than the gaps between a busy program's writes. After this many, a further write to a file that
/// the cut has needs no new one.
const STRICT_NOTES: u64 = 8;
/// After these, only a path that may be gone does: a noted commit may name it.
const LENIENT_NOTES: u64 = 32;
/// A program that deletes files without a pause must not keep a cut from ending.
const NOTES_MAX: u64 = 128;
/// After these passes, a cut no longer waits for one without events.
const QUIET_PASSES: u64 = 32;

/// The last note of a cut.
pub(super) struct Instant<C> {
    pub note: Note<C>,
    /// The commits that may precede its files. They are the note's, unless the program has outrun that.
    pub needed: C,
    /// The pass that followed the note.
    pub noted_pass: u64,
    pub time_ms: u64,
    /// The last pass that has left nothing to the next cut.
    pub stored_pass: u64,
}

/// What a pass has found.
struct Pass {
    /// Only pending files had changed.
    is_quiet: bool,
    is_paused: bool,
    has_new_members: bool,
    /// It calls for another note, unless the cut has taken this many.
    notes_max: u64,
}

impl<H: Host> Cutter<H> {
    /// Invariant 3: if no event follows a note, the files that were examined before it belong to its commits.
    pub(super) fn find_instant(&mut self) -> Result<Instant<H::Commits>> {
        // A program that has left no instant in the last cut must not delay every response again.
        let wait_ms = if self.pending.unsettled.is_empty() { CLEAN_READ_WAIT_MS } else { 0 };
        self.draft.marked.append(&mut self.pending.unsettled);
        let began_ms = self.host.reader().now_ms();
        let (mut notes, mut passes, mut stored_pass) = (0, 0, 0);
        let mut keeps_pause = false;
        loop {
            let is_noted_in_pause = std::mem::take(&mut keeps_pause);
            // A stopped program may hold a lock that keeps the note from being complete.
            if !is_noted_in_pause {
                self.host.reader().resume();
            }
            let (mut note, time_ms) = (self.host.note(), self.host.reader().now_ms());
            notes += 1;
            self.draft.vanished.clear();
            self.draft.replaced.clear();
            let (mut first_pass, mut has_changed) = (None, false);
            loop {
                let pass = self.run_pass(first_pass.is_none().then_some(&note))?;
                passes += 1;
                has_changed |= !pass.is_quiet;
                let noted_pass = *first_pass.get_or_insert(self.draft.at.pass);
                if !pass.has_new_members {
                    stored_pass = self.draft.at.pass;
                }
                if notes < pass.notes_max && !active(Bug::FilesCutOnce) {
                    break;
                }
                self.host.inbox(|inbox| inbox.events.has_new_members |= pass.has_new_members);
                let is_late = self.host.reader().now_ms().abs_diff(began_ms) >= wait_ms;
                let may_end = pass.is_quiet || (passes >= QUIET_PASSES && self.try_to_end(is_late));
                if !may_end && !active(Bug::FilesCutOnce) {
                    continue;
                }
                let may_be_outrun = has_changed && !active(Bug::FilesCutOnce);
                let later = may_be_outrun.then(|| self.host.note_if_later(&note.commits)).flatten();
                // A stopped program cannot outrun the next note.
                keeps_pause = pass.is_paused && !is_noted_in_pause && later.as_ref().is_some_and(|it| it.is_complete);
                let needed = match later {
                    _ if keeps_pause => None,
                    Some(later) => self.find_needed_commits(&mut note, later, is_late),
                    None => Some(note.commits.clone()),
                };
                let Some(needed) = needed else { break };
                return Ok(Instant { note, needed, noted_pass, time_ms, stored_pass });
            }
        }
    }

    /// Invariant 14: the commits that may precede the files which were read after the note. `None` calls for a new note.
    fn find_needed_commits(
        &mut self,
        note: &mut Note<H::Commits>,
        later: Note<H::Commits>,
        is_late: bool,
    ) -> Option<H::Commits> {
        // Responses wait for a complete note anyway.
        let is_outrun = note.is_complete && !active(Bug::FilesIgnoreLaterCommits);
        // Neither version of a replaced or deleted file is known to fit the noted commits.
        if is_outrun && !self.draft.replaced.is_empty() {
            if !is_late {
                return None;
            }
            self.draft.marked.extend(self.draft.replaced.iter().cloned());
            self.pending.unsettled.append(&mut self.draft.replaced);
        }
        self.mark_vanished(note);
        note.is_complete &= later.is_complete;
        Some(if is_outrun { later.commits } else { note.commits.clone() })
    }

    fn run_pass(&mut self, new_note: Option<&Note<H::Commits>>) -> Result<Pass> {
        let is_paused = self.draft.wants_pause && self.host.reader().suspend();
        let (pass, events) = self.host.inbox(Inbox::begin_pass);
        self.draft.at.pass = pass;
        let mut changed = events.changed;
        changed.append(&mut self.draft.revisited);
        if let Some(note) = new_note {
            self.follow_databases(note, &mut changed);
        }
        if let Some(lost_since_ms) = events.lost_since_ms {
            self.known.distrust_changed_since(lost_since_ms.saturating_sub(TICK_MS_MAX));
            changed.insert(Name::root());
        }
        let were_pending = changed.iter().all(|name| self.pending.is_uploading(name));
        let were_known = changed.iter().all(|it| self.pending.is_uploading(it) || self.draft.pinned.contains_key(it));
        self.draft.has_missed = false;
        self.draft.seen.clear();
        self.examine(changed.clone())?;
        let is_quiet = were_pending && changed.iter().all(|name| self.pending.is_uploading(name));
        // No event names a file that came and went in an overflow or before its folder's watch. A noted commit may.
        let has_new_folder = self.draft.seen.iter().any(|name| self.known.is_directory(name));
        let may_have_missed = self.draft.has_missed || events.lost_since_ms.is_some() || has_new_folder;
        let notes_max = if may_have_missed || events.has_new_members {
            NOTES_MAX
        } else if is_quiet || is_paused {
            0
        } else if were_known {
            STRICT_NOTES
        } else {
            LENIENT_NOTES
        };
        Ok(Pass { is_quiet, is_paused, has_new_members: events.has_new_members, notes_max })
    }

    /// A cut that has run out of notes may send a commit that names a file which is gone, and was never stored. The
    /// commit that drops that name would then follow the note. Until it is replicated, the state is not whole.
    fn mark_vanished(&mut self, note: &Note<H::Commits>) {
        let mut vanished = std::mem::take(&mut self.draft.vanished);
        vanished.retain(|name| !self.known.paths().contains_key(name) && !self.pending.contains(name));
        if vanished.is_empty() || self.host.is_replicated(&note.commits) {
            return;
        }
        for name in vanished {
            self.deletions.files.insert(name.clone(), self.draft.at);
            self.pending.unsettled.insert(name);
        }
    }

    /// Returns whether the cut ends although its last pass had events. Without an instant, its state is not whole.
    fn try_to_end(&mut self, is_late: bool) -> bool {
        let doubtful = self.doubtful_paths();
        if doubtful.is_empty() {
            return true;
        }
        let has_tried_pause = std::mem::replace(&mut self.draft.wants_pause, true);
        if !is_late || (!has_tried_pause && self.host.reader().suspend()) {
            return false;
        }
        self.draft.marked.extend(doubtful.iter().cloned());
        self.pending.unsettled = doubtful;
        true
    }

    /// The paths that the last pass may have read after a write that the cut lacks.
    fn doubtful_paths(&mut self) -> BTreeSet<Name> {
        let (mut later, has_overflowed) =
            self.host.inbox(|inbox| (inbox.events.changed.clone(), inbox.events.lost_since_ms.is_some()));
        later.retain(|name| !self.pending.is_uploading(name));
        let seen = self.draft.seen.iter().filter(|name| !self.pending.is_uploading(name));
        if has_overflowed {
            return seen.take(1).cloned().collect();
        }
        let is_doubtful = |name: &&Name| {
            // A new folder has no events from before its watch.
            if self.known.is_directory(name) {
                return !later.is_empty();
            }
            // If nothing else has changed, the instant is the one at which this file was pinned.
            let is_read = self.draft.pinned.get(name).is_some_and(|file| file.reading.has_final_length());
            let is_alone = is_read && later.len() == 1 && later.contains(name);
            !is_alone && name.ancestors().any(|it| later.contains(&it))
        };
        seen.filter(is_doubtful).cloned().collect()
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
}
