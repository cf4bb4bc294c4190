//! Ends a journal at its deletion. That commits its transaction or concludes its rollback, unless the writer has died.

use super::needed_log::NeededLog;
use super::reader::Reader;
use super::state::{Changes, Ending};
use super::successor::NextLog;
use crate::formats::first_page::has_auto_vacuum;
use crate::frontend::capture::platform::Handle;
use crate::frontend::capture::platform::os::Version;
use std::io;
use std::sync::Arc;

impl Reader {
    pub(super) fn end_journal(&mut self) -> io::Result<()> {
        let Some(journal) = self.journal.take() else { return Ok(()) };
        self.journal_deletions += 1;
        let sees_closes = self.state.ending().is_none() || self.files.watches_inode(self.database.id());
        let precedes_deletion = self.state.ending().is_none() && self.database.is_deleted();
        if !journal.has_ended_whole(sees_closes, precedes_deletion)? {
            self.state.change(&Changes::torn());
        }
        // A writer that still has it open goes on with its transaction, which only its lock shows from now on.
        self.has_unjournaled_write |= journal.has_written && !journal.is_closed;
        if self.state.ending().is_none() && journal.was_needed(&*self.database)? {
            self.lose_journal(journal.file);
            return Ok(());
        }
        // No truncation follows a recovery, so the next write may be a commit without a journal.
        let is_writers_own_end = !journal.may_be_abandoned;
        let Some(mut changes) = journal.end(self.counter)? else { return Ok(()) };
        self.counter = self.counter.wrapping_add(1);
        self.is_counter_checked = false;
        changes.has_miss |= self.shrunk_from.take().is_some_and(|pages| changes.size_min >= Some(pages));
        if is_writers_own_end && self.baseline.as_ref().is_some_and(|baseline| has_auto_vacuum(&baseline.stamp.header))
        {
            self.may_shrink_from = changes.size_min;
        }
        self.state.change(&changes);
        Ok(())
    }

    /// See [`Journal::check_need`](super::journal::Journal::check_need).
    pub(super) fn check_journal_need(&mut self, version: Option<Version>) -> io::Result<()> {
        if let (None, Some(journal)) = (self.state.ending(), &mut self.journal)
            && journal.check_need(&*self.database, version)?
        {
            self.lose_journal(self.journal_file().cloned());
            self.next_log = NextLog::Idle;
        }
        Ok(())
    }

    fn lose_journal(&mut self, file: Option<Arc<dyn Handle>>) {
        self.needed_log = file.map(NeededLog::Journal);
        self.state.end(Ending::LogLost);
        // The database file has a part of a transaction.
        self.state.drop_rest();
    }
}
