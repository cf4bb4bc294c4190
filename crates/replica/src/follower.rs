//! The follower's side of replication: matches its log to that of one epoch's primary, appends entries, and detects
//! when it has diverged and needs a snapshot.

use crate::log::Log;
use crate::message::{Append, Body, EntryId};
use highwater_consensus::Entry;

#[derive(Default, Clone, Hash)]
pub(crate) struct Follower {
    /// The LSN up to which the log is known to equal the primary's.
    matched: Option<u64>,
    /// The primary's last entry from earlier epochs.
    pub inherited: Option<EntryId>,
    /// The primary's log begins after this LSN.
    compacted: Option<u64>,
    /// Whether an election may have dropped acknowledged writes of this log. `None` until this node knows the election
    /// of this epoch.
    pub is_tail_dropped: Option<bool>,
    /// The log differs from the primary's and cannot be truncated to a common entry.
    diverged: bool,
    /// Its tail may hold acknowledged writes that the primary lacks.
    pub holds_lost_writes: bool,
}

impl Follower {
    pub fn needs_snapshot(&self) -> bool {
        self.diverged || self.compacted > self.matched
    }

    /// Notes that the primary's log begins after `lsn`. The logs cannot be compared then, so only the election history
    /// shows whether a snapshot would replace lost writes.
    pub fn note_compacted(&mut self, log: &mut Log, lsn: u64) {
        let last = log.last();
        match self.is_tail_dropped {
            Some(true) if self.matched < Some(last.lsn) => self.diverge(log, true),
            // Wait for the history. The primary repeats its notice with each heartbeat.
            None => {}
            Some(_) => self.compacted = self.compacted.max(Some(lsn)),
        }
    }

    /// Takes an append of `epoch` and returns the response, which must wait until the log is durable.
    pub fn append(&mut self, log: &mut Log, epoch: u64, append: Append) -> Option<Body> {
        let Append { inherited, lossy_epoch, previous, commit, records } = append;
        let last = log.last();
        self.inherited = Some(inherited);
        if self.diverged {
            return None;
        }
        if last.epoch == epoch || last == inherited {
            self.matched = Some(last.lsn);
        } else if previous.lsn >= log.visible && log.epoch(previous.lsn) == Some(previous.epoch) {
            self.matched = self.matched.max(Some(previous.lsn));
        }

        // After an election that accepted loss, even entries that are not known to be committed may be acknowledged.
        let lossy = last.epoch < lossy_epoch && self.matched < Some(last.lsn);
        let conflict = previous.lsn <= last.lsn && log.epoch(previous.lsn).is_some_and(|own| own != previous.epoch);
        let visible_conflict = conflict && previous.lsn <= log.visible;
        let applied_too_much = self.matched.is_none() && (log.visible > inherited.lsn || visible_conflict);
        let has_lost_tail = lossy && (conflict || last.lsn > inherited.lsn);
        if applied_too_much || has_lost_tail {
            // Otherwise only the history shows whether the applied entries were committed, so wait for that.
            let holds_lost_writes = lossy || self.is_tail_dropped?;
            self.diverge(log, holds_lost_writes);
            return None;
        }

        let mut matched = match self.matched {
            Some(matched) if previous.lsn <= matched => matched,
            Some(matched) => return Some(Body::Reject(matched)),
            None if previous.lsn > last.lsn => return Some(Body::Reject(last.lsn)),
            None => return Some(Body::Reject(log.visible)),
        };
        let already_matched = (matched - previous.lsn) as usize;
        for (lsn, record) in (previous.lsn + 1..).zip(records).skip(already_matched) {
            let entry = Entry::decode(lsn, record.0).ok().filter(|entry| entry.term <= epoch)?;
            match log.epoch(lsn) {
                Some(own) if own == entry.term => {}
                Some(_) if lossy => {
                    self.diverge(log, true);
                    return None;
                }
                _ => log.put(entry),
            }
            matched = lsn;
        }
        self.matched = Some(matched);
        log.commit_to(commit.min(matched));
        Some(Body::Confirm(matched))
    }

    fn diverge(&mut self, log: &mut Log, holds_lost_writes: bool) {
        self.diverged = true;
        self.holds_lost_writes = holds_lost_writes;
        if holds_lost_writes {
            // Apply the tail, so that the checkpoint that is kept for the operator holds all of it.
            log.visible = log.last().lsn;
        }
    }
}
