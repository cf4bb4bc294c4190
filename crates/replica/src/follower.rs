//! How a copy matches the log of one epoch's primary.

use crate::log::Log;
use crate::message::{Append, Body, Point};
use highwater_consensus::Entry;

#[derive(Default)]
pub(crate) struct Follower {
    /// How far the log is known to equal the primary's.
    matched: Option<u64>,
    pub inherited: Option<Point>,
    /// The primary's log begins after this LSN, or has no common point that this copy can go back to.
    snapshot_after: Option<u64>,
    /// Its tail may hold acknowledged writes that the primary lacks.
    pub holds_lost_writes: bool,
}

impl Follower {
    pub fn needs_snapshot(&self) -> bool {
        self.snapshot_after > self.matched
    }

    pub fn compacted(&mut self, lsn: u64) {
        self.snapshot_after = self.snapshot_after.max(Some(lsn));
    }

    /// Takes an append of `epoch` and returns the response, which must wait until the log is durable.
    pub fn append(&mut self, log: &mut Log, epoch: u64, append: Append) -> Option<Body> {
        let Append { inherited, lossy_epoch, previous, commit, records } = append;
        let last = log.last();
        self.inherited = Some(inherited);
        if self.snapshot_after == Some(u64::MAX) {
            return None;
        }
        if last.0 == epoch || last == inherited {
            self.matched = Some(last.1);
        } else if previous.1 >= log.visible && log.epoch(previous.1) == Some(previous.0) {
            self.matched = self.matched.max(Some(previous.1));
        }
        // Entries that the primary does not have may have been acknowledged only if an election accepted loss.
        let lossy = last.0 < lossy_epoch && self.matched < Some(last.1);
        let conflict = previous.1 <= last.1 && log.epoch(previous.1).is_some_and(|own| own != previous.0);
        let applied_too_much =
            self.matched.is_none() && (log.visible > inherited.1 || conflict && previous.1 <= log.visible);
        if applied_too_much || lossy && (conflict || last.1 > inherited.1) {
            return self.diverge(log, lossy);
        }
        let Some(mut matched) = self.matched.filter(|matched| previous.1 <= *matched) else {
            return Some(Body::Reject(self.matched.unwrap_or(if previous.1 > last.1 { last.1 } else { log.visible })));
        };
        for (lsn, record) in (previous.1 + 1..).zip(records).skip((matched - previous.1) as usize) {
            let entry = Entry::decode(lsn, record.0).ok().filter(|entry| entry.term <= epoch)?;
            match log.epoch(lsn) {
                Some(own) if own == entry.term => {}
                Some(_) if lossy => return self.diverge(log, true),
                _ => log.put(entry),
            }
            matched = lsn;
        }
        self.matched = Some(matched);
        log.visible = log.visible.max(commit.min(matched));
        Some(Body::Confirm(matched))
    }

    fn diverge(&mut self, log: &mut Log, lossy: bool) -> Option<Body> {
        (self.snapshot_after, self.holds_lost_writes) = (Some(u64::MAX), lossy);
        if lossy {
            // Applied, so that the checkpoint that is kept for the operator holds all of it.
            log.visible = log.last().1;
        }
        None
    }
}
