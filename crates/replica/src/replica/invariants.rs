//! The invariants of a spool's replica.

use super::SpoolCopy;
use highwater_base::{Broken, require};

impl SpoolCopy {
    /// Checks the log's positions and epochs, and what only a primary may hold.
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Broken> {
        let log = &self.log;
        let last = log.last();
        require!(log.applied.lsn <= self.delivered && self.delivered <= self.applicable_lsn(), "{:?}", self.status());
        require!(log.durable <= log.submitted && log.submitted <= last.lsn, "{:?}", self.status());
        require!(log.commit <= log.visible && log.visible <= last.lsn, "{:?}", self.status());
        require!(last.lsn == log.applied.lsn + log.entries.len() as u64, "{:?}", self.status());
        require!(log.applied.epoch <= last.epoch && last.epoch <= self.promised, "{last:?} in {:?}", self.status());
        match &self.primary {
            Some(primary) => {
                require!(self.leader == Some(self.id) && last.epoch == self.promised, "{:?}", self.status());
                require!(primary.inherited.lsn <= log.visible && primary.commit <= log.visible, "{:?}", self.status());
            }
            None => require!(self.proposals.is_empty(), "a follower waits for {:?}", self.proposals),
        }
        Ok(())
    }
}
