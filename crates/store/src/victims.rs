//! Finds the *victims* of compaction: data files of which half or more is dead, that is, no longer referenced.

use crate::compaction::Plan;
use crate::extent::{FileExtent, find};
use crate::store::Store;

impl Store {
    /// Whether a compaction would free space, because a data file is mostly dead or was recalled.
    #[must_use]
    pub fn compaction_due(&self) -> bool {
        self.compaction_due || self.files.recalled()
    }

    /// Recomputes whether a compaction is due.
    pub(crate) fn update_compaction_due(&mut self) {
        self.compaction_due = self.active_is_dead() || self.victims().next().is_some();
    }

    fn victims(&self) -> impl Iterator<Item = u32> {
        let active = self.active.map(|active| active.file);
        let dead = self.usage.iter().filter(move |(file, found)| Some(*file) != active && found.mostly_dead());
        // A file in the object store must be downloaded first.
        dead.map(|(file, _)| file).filter(|file| !self.uncompactable.contains(file) && !self.files.is_offloaded(*file))
    }

    /// Whether the active file (the one that is appended to) is worth compacting. At least a sixteenth of a full file
    /// must be dead, so that a small store is not rewritten for every removed stream.
    fn active_is_dead(&self) -> bool {
        let found = self.active.and_then(|active| self.usage.get(active.file));
        found.is_some_and(|found| {
            found.mostly_dead() && found.dead() >= u64::from(self.options.file_bytes_max / 16) && found.payload > 0
        })
    }

    /// Chooses up to `bytes_max` bytes of resident objects' live payload, and at least one extent if there is any.
    /// Closes the active file if it is mostly dead.
    ///
    /// Also returns whether evicted objects may have more.
    pub(crate) fn plan_compaction(&mut self, bytes_max: u64) -> (Plan, bool) {
        if bytes_max == 0 {
            return (Plan::default(), false);
        }
        if self.active_is_dead() {
            self.active = None;
        }
        self.files.take_recalled();
        let mut plan = Plan { victims: self.victims().collect(), bytes_max, ..Plan::default() };
        if plan.victims.is_empty()
            || !self.residents.with_extents_from(0).all(|(key, extents)| plan.choose(key, extents))
        {
            return (plan, false);
        }
        let live: u64 = plan.victims.iter().filter_map(|file| self.usage.get(*file)).map(|file| file.payload).sum();
        let more = plan.bytes < live.min(bytes_max);
        (plan, more)
    }

    /// The extents of `object`, starting with the one that contains `offset`.
    pub(crate) fn extents_from(&self, object: u64, offset: u64) -> &[FileExtent] {
        let extents = self.residents.extents(object);
        &extents[find(extents, offset, FileExtent::end)..]
    }
}
