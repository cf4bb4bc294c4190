//! A restore reads the catalog before the databases. If their writer is running, they can be ahead of that catalog.

use super::Stored;
use crate::error::Error;
use crate::files::catalog::{Change, Cut};
use crate::files::last_commits::LastCommits;
use crate::files::name::Name;

impl Stored {
    /// Moves on to the files of the latest of the `restored` commits. Only if the writer has stored any meanwhile does it
    /// call `read_streams`, for where the databases end by now.
    ///
    /// Returns `false` if the databases may be of different moments. An earlier one can then name a file that was
    /// deleted since, so those files stay.
    pub fn catch_up(
        &mut self,
        restored: &LastCommits,
        read_streams: impl FnOnce() -> Option<LastCommits>,
    ) -> Result<bool, Error> {
        let cuts = self.read_later_cuts(restored.latest_ms())?;
        if cuts.is_empty() {
            return Ok(true);
        }
        let is_about_database = |it: &Change| matches!(it, Change::DeleteDatabase(..) | Change::ForgetDeletion(_));
        let is_deleted =
            |name: &[u8]| Name::parse(name).is_some_and(|it| self.catalog.deleted_databases.contains_key(&it));
        let is_one_moment = !cuts.iter().flat_map(|cut| &cut.changes).any(is_about_database)
            && read_streams().is_some_and(|streams| restored.behind_the_latest(&streams).all(is_deleted));
        self.apply_later_cuts(cuts, is_one_moment);
        Ok(is_one_moment)
    }

    /// For databases whose commits are unknown. After [`Self::catch_up`], it adds nothing.
    pub(super) fn add_later_files(&mut self) -> Result<(), Error> {
        let cuts = self.read_later_cuts(u64::MAX)?;
        self.apply_later_cuts(cuts, false);
        Ok(())
    }

    /// The cuts on which a commit of this time may depend.
    fn read_later_cuts(&mut self, commit_ms: u64) -> Result<Vec<Cut>, Error> {
        let mut cuts = Vec::new();
        let Some(mut later) = self.offset.take().map(|offset| self.store.cuts_from(offset)) else { return Ok(cuts) };
        // A commit can have the same millisecond as a change that precedes it.
        while let Some(cut) = later.next_cut()?.filter(|cut| cut.since_ms <= commit_ms) {
            cuts.push(cut);
        }
        Ok(cuts)
    }

    fn apply_later_cuts(&mut self, cuts: Vec<Cut>, may_remove: bool) {
        for mut cut in cuts {
            cut.changes.retain(|change| match change {
                // The streams have those commits by now, but a database that was restored before may not.
                Change::Confirm(_) => false,
                Change::Remove(_) => may_remove,
                _ => true,
            });
            self.catalog.apply(&cut);
        }
    }
}
