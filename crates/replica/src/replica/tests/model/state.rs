//! Clones and hashes a replica between two steps, when it has no pending output.

use crate::log::Log;
use crate::replica::SpoolCopy;
use highwater_consensus::Ready;
use std::hash::{Hash, Hasher};

impl Clone for SpoolCopy {
    fn clone(&self) -> Self {
        Self {
            log: self.log.clone(),
            follower: self.follower.clone(),
            primary: self.primary.clone(),
            copies: self.copies.clone(),
            proposals: self.proposals.clone(),
            ready: Ready::default(),
            outbox: self.outbox.clone(),
            held: self.held.clone(),
            ..*self
        }
    }
}

impl Hash for SpoolCopy {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        // Every field is named, so that a new one cannot be left out by mistake.
        let Self {
            id,
            log,
            promised,
            promised_submitted,
            batch_latest,
            delivered,
            follower,
            primary,
            leader,
            successor,
            proposals,
            outbox,
            held,
            // Only shown in the status.
            replicas: _,
            copies: _,
            // The same after every step, or for `ticks`, the same between two heartbeats.
            ready: _,
            now: _,
            ticks: _,
        } = self;
        let Log { applied, entries, archive: _, visible, commit, submitted, durable, pending_batches } = log;
        (id, promised, promised_submitted, delivered, follower, primary, leader, successor).hash(hasher);
        (proposals, outbox, applied, visible, commit, submitted, durable).hash(hasher);
        (entries.len(), pending_batches.len(), held.len()).hash(hasher);
        for entry in entries {
            entry.record.hash(hasher);
        }
        // Batch numbers matter only relative to each other.
        for batch in pending_batches {
            (batch_latest - batch.number, batch.last_lsn).hash(hasher);
        }
        for response in held {
            (batch_latest - response.batch, response.to, &response.message).hash(hasher);
        }
    }
}
