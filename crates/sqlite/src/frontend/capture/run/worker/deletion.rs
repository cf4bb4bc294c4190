//! Logs the last commits of a database that the program has deleted from a protected directory.
//!
//! A response that follows them must not pass without them, since the deletion may be an operator's mistake. If they
//! cannot be read, an open database stops the program, and a closed one gets a warning.

use super::Worker;
use crate::frontend::capture::context::Result;
use crate::frontend::capture::decide::machine::Outcome;
use crate::frontend::capture::mirror::Mirror;
use crate::frontend::capture::mirror::image::Image;
use crate::frontend::capture::run::queue::{Queue, Taken};
use crate::frontend::capture::source::{Depth, Ending, Mark, Source};
use crate::sys::guard::lock;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

/// A program that deletes a folder may take this long from a `-wal` to its database.
const DELETION_GAP: Duration = Duration::from_millis(100);

impl Worker {
    /// Precedes the stop, so that responses wait meanwhile.
    pub(super) fn log_commits_before_deletion(&self) {
        // If the database follows its `-wal`, no response needs a reset, and no state may be written into its folder.
        if self.context.root().is_some() && self.ending() == Some(Ending::LogLost) {
            std::thread::sleep(DELETION_GAP);
        }
        lock(&self.shared.queue).poll(Depth::Thorough);
        let Some((source, mirror)) = self.deleted_member() else { return };
        // The gate may be logging frames. It starts no further job, because that poll has interrupted the machine.
        let is_working = |queue: &mut Queue| queue.machine.progress().is_working;
        let idle = self.shared.logged.wait_while(lock(&self.shared.queue), is_working);
        drop(idle.unwrap_or_else(PoisonError::into_inner));
        if let Ok(Some(mark)) = self.log_last_commits(&source, mirror) {
            lock(&self.shared.queue).last_seen = Some((mark, 0));
        }
    }

    /// For a connection that was in a transaction at the deletion, and has closed since.
    pub(super) fn log_commits_since_deletion(&self) {
        // The next file of this name has been told where the stream ends.
        let has_left = self.shared.end.get().is_some() && !self.context.source.database.exists();
        let Some((source, mirror)) = self.deleted_member().filter(|_| has_left && self.has_stopped_in_order) else {
            return;
        };
        if !matches!(self.log_last_commits(&source, mirror), Ok(Some(_))) {
            self.context.notice("warning: its stream may lack a commit that was made as it was deleted");
        }
    }

    pub(super) fn is_deleted_member(&self, source: &Source) -> bool {
        // Under another name, it may have had logs that capture has not seen.
        let was_in_place = || source.database.path_at_deletion().as_ref() == Some(&self.context.source.database);
        self.context.root().is_some() && source.database.is_deleted() && was_in_place()
    }

    fn deleted_member(&self) -> Option<(Arc<Source>, &Mirror)> {
        let source = self.source.clone().filter(|source| self.is_deleted_member(source))?;
        let has_left = matches!(source.ending(), Some(Ending::Left { .. }));
        Some((source, self.shared.mirror.get().filter(|_| has_left)?))
    }

    /// Returns the count of its commits, if the mirror has them all.
    fn log_last_commits(&self, source: &Arc<Source>, mirror: &Mirror) -> Result<Option<Mark>> {
        mirror.require_running()?;
        if let Some(mark) = self.log_last_frames(source, mirror)? {
            return Ok(Some(mark));
        }
        let image = Image::take_deleted(source, mirror.stage())?;
        if image.page_size != mirror.engine.page_size() {
            return Ok(None);
        }
        mirror.log_pages(&image, &image.changed_pages()).map_err(|failed| mirror.error(failed))?;
        self.log_last_frames(source, mirror)
    }

    /// The same if frames suffice, or if nothing is missing.
    fn log_last_frames(&self, source: &Arc<Source>, mirror: &Mirror) -> Result<Option<Mark>> {
        let (last_spans, mark) = source.take_last_frames(mirror.engine.page_size())?.unzip();
        let mut spans = lock(&self.shared.queue).take_queued();
        spans.extend(last_spans.into_iter().flatten());
        let outcome = Taken::new(source.clone(), spans).log(mirror).map_err(|failed| mirror.error(failed))?;
        let is_logged = matches!(outcome, Outcome::Logged { .. });
        Ok(mark.filter(|mark| is_logged && mark.is_last(&*source.database).unwrap_or(false)))
    }
}
