//! A start's part of invariant 14: the program gets no file that follows a commit which its database lacks.

use super::Opening;
use crate::error::Result;
use crate::files::last_commits::LastCommits;
use crate::files::local::plan::Origin;
use crate::files::name::Name;
use crate::files::system::now_ms;
use crate::member::Database;
use std::path::Path;
use std::sync::Arc;

impl Opening {
    /// Whether the disk has every commit that the last run has made.
    fn is_intact(&self) -> bool {
        matches!(self.origin, Origin::First | Origin::Own | Origin::Adopted)
    }

    /// Whether the deletion of this database may still be undone. The start restores it, and drops it if that is not so.
    pub(super) fn may_return(&self, file: &Path) -> bool {
        let name =
            Name::within(&self.barrier.disk.root, file).filter(|_| !self.has_followed_commits && !self.is_intact());
        self.replay.as_ref().zip(name).is_some_and(|(replay, name)| replay.catalog.may_return(&name))
    }

    /// Follows the claims of the `databases`, after which no stream gets a commit of the last run. `read_streams` is
    /// called only if one is missing.
    pub fn follow_commits(
        &mut self,
        databases: &[Arc<Database>],
        read_streams: impl FnOnce() -> Result<Option<LastCommits>>,
    ) -> Result<()> {
        self.has_followed_commits = true;
        let is_intact = self.is_intact();
        let Some(replay) = self.replay.as_mut().filter(|_| !is_intact) else { return Ok(()) };
        let members = || databases.iter().filter(|it| it.name.is_in_directory());
        let mut excluded = replay.catalog.awaited_databases();
        excluded.retain(|name| self.barrier.disk.ignores(name));
        let resolve = |mut last: LastCommits| {
            excluded.iter().for_each(|name| last.leave_out(&name.to_string()));
            replay.catalog.resolve(&last, now_ms())
        };
        let mut here = LastCommits::default();
        members().for_each(|it| here.add(&it.name.relative, it.capture.acknowledged_commit(), None));
        // The disk that made those cuts may have the missing commits, or others that depend on its files.
        if resolve(here).is_none() || (self.origin.wrote_last() && members().any(|it| has_unsent_commits(it))) {
            return Ok(());
        }
        let Some(resolution) = read_streams()?.and_then(resolve) else { return Ok(()) };
        // Before the program runs, whose commits will get the same numbers.
        let writer = self.barrier.writer.get().expect("the catalog is claimed");
        writer.append_within(std::slice::from_ref(&resolution.cut), self.options.timeout)?;
        replay.forget_end();
        replay.catch_up()?;
        resolution.report(&self.url);
        self.has_undone_cuts = resolution.is_undone;
        let replay = self.replay.take().expect("it was just read");
        self.set_replay(replay);
        Ok(())
    }
}

/// `true` if in doubt. A file that the start has kept may not have been compared with its mirror yet.
fn has_unsent_commits(Database { capture, .. }: &Database) -> bool {
    let is_compared = capture.await_logged(capture.ticket_without_response());
    !is_compared || capture.logged_commit() > capture.acknowledged_commit()
}
