//! What the simulation of many databases in one process needs from each of them.

use super::{Context, Database};
use highwater_sqlite::engine::Progress;
use highwater_sqlite::pending::Work;
use highwater_sqlite::replicator::machine::Event;

impl Database {
    /// Its log and replication positions, while it is attached.
    pub(crate) fn progress(&self) -> Option<Progress> {
        self.engine.as_ref().map(|engine| engine.progress())
    }

    /// The state of its unsent commits, while it is attached.
    pub(crate) fn commit_work(&self) -> Option<Work> {
        let progress = self.progress()?;
        Some(Work::of_commits(progress.last_lsn - progress.acknowledged_lsn, &self.replicator.as_ref()?.snapshot()))
    }

    /// Starts sending the commits that were pending when it was attached.
    pub(crate) fn send_pending(&mut self, context: &mut Context<'_>) {
        if self.progress().is_some_and(|progress| progress.acknowledged_lsn < progress.last_lsn) {
            self.step(Event::Wanted, context);
        }
    }
}
