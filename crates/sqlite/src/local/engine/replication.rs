//! The engine's interface for the replicator: reads the commit log, and saves replication progress in `meta`.
//!
//! That progress is the claim (the write that made this database the stream's owner, under a new epoch), the batch in
//! flight, and the log position that the stream has acknowledged.

use super::{Acknowledgement, Binding, ClaimWon, Engine, InFlightBatch, LogPosition, Progress};
use crate::formats::record::{HEADER_BYTES, Header};
use highwater_base::Millis;
use std::io;

/// `meta` is synced each time this much of the log has been sent. That limits what must be read back after a power loss.
const META_SYNC_BYTES: u64 = 1 << 20;

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text)
}

impl Engine {
    /// The stream that the database is bound to.
    #[must_use]
    pub fn binding(&self) -> Binding {
        self.meta().binding.clone()
    }

    /// The current log and replication positions.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let mut progress = {
            let meta = self.meta();
            Progress {
                acknowledged: meta.acknowledged,
                acknowledged_lsn: meta.acknowledged_lsn,
                stream_end: meta.stream_end,
                epoch: meta.epoch,
                next_seq: meta.next_seq,
                in_flight: meta.in_flight,
                last_lsn: 0,
                confirmed_end: LogPosition(0),
            }
        };
        // Read after `meta`, so that the acknowledged position is never ahead of the logged one.
        let last = self.log.confirmed();
        progress.last_lsn = last.lsn;
        progress.confirmed_end = last.position;
        progress
    }

    /// Appends exactly `length` confirmed log bytes from `from` on to `into`.
    /// # Errors
    /// `InvalidInput` for a range that is not in the log (any more); or an I/O error.
    pub fn read_log(&self, from: LogPosition, length: usize, into: &mut Vec<u8>) -> io::Result<()> {
        self.log.read(from, length, into)
    }

    /// The first byte of the record that holds the byte at `position`; `position` itself at the end of the log.
    /// `None` below what is kept.
    #[must_use]
    pub fn record_start(&self, position: LogPosition) -> Option<LogPosition> {
        self.with_index(position, |index| index.record_start(position))
    }

    /// The last commit whose record ends at or below `position`; `None` below what is kept.
    #[must_use]
    pub fn lsn_below(&self, position: LogPosition) -> Option<u64> {
        self.with_index(position, |index| index.lsn_below(position))
    }

    /// The end of the record of commit `lsn`; `None` if it is not in the log.
    #[must_use]
    pub fn record_end(&self, lsn: u64) -> Option<LogPosition> {
        self.with_index(self.confirmed_end(), |index| index.record_end(lsn))
    }

    /// The time of the first commit that the stream lacks. `None` if there is none, or its record cannot be read.
    pub(crate) fn first_unsent_time(&self) -> Option<Millis> {
        let (start, mut bytes) = (self.record_start(self.progress().acknowledged)?, Vec::new());
        self.read_log(start, HEADER_BYTES, &mut bytes).ok()?;
        let bytes = bytes.first_chunk()?;
        Header::decode(bytes).ok().and_then(|_| Header::time_of(bytes))
    }

    /// Whether commits are pending, and none of them may be sent.
    pub(crate) fn is_held_back(&self) -> bool {
        let (logged, sendable) = (self.last_lsn(), self.sendable_lsn());
        sendable < logged && sendable <= self.meta().acknowledged_lsn
    }

    /// The last commit that may be sent. It never falls.
    pub(crate) fn sendable_lsn(&self) -> u64 {
        let sendable = self.ceilings.all().map(|ceiling| ceiling.sendable(self, self.log.confirmed().lsn));
        sendable.min().unwrap_or(u64::MAX)
    }

    /// Like [`Self::is_held_back`], for files alone. Another database may ask this while it decides on its own turn.
    pub(crate) fn awaits_files(&self) -> bool {
        let logged = self.log.confirmed().lsn;
        let sendable = self.ceilings.files.get().map_or(u64::MAX, |ceiling| ceiling.sendable(self, logged));
        sendable < logged && sendable <= self.meta().acknowledged_lsn
    }

    /// The last commit before the first that waits for other databases, if one does.
    pub(crate) fn lsn_before_turn(&self) -> Option<u64> {
        let (ceiling, logged) = (self.ceilings.turn.get()?, self.log.confirmed().lsn);
        Some(ceiling.sendable(self, logged)).filter(|sendable| *sendable < logged)
    }

    /// A hint that [`Self::save_in_flight`] will follow soon.
    pub(crate) fn start_log_writeback(&self) {
        self.log.start_writeback();
    }

    /// Records a batch as in flight before it is sent, and syncs the log up to `batch.to`.
    ///
    /// A power loss may drop this update of `meta` and the latest acknowledgements. The check before the next claim
    /// then recognizes the batches by comparing them with the log.
    /// # Errors
    /// `InvalidInput` if the range is unconfirmed or does not start at the acknowledged position, or an I/O error.
    pub fn save_in_flight(&self, batch: InFlightBatch) -> io::Result<()> {
        let end = self.confirmed_end();
        if batch.from != self.meta().acknowledged || batch.to < batch.from || batch.to > end {
            return Err(invalid(format!(
                "cannot batch log range {}..{}: commits are confirmed only up to {end}",
                batch.from, batch.to
            )));
        }
        self.refresh()?;
        if self.log.synced() < batch.to {
            self.sync_log()?;
        }
        assert!(batch.to <= self.log.synced(), "the stream gets nothing that a power loss could take from the log");
        let crosses_interval = batch.from.0 / META_SYNC_BYTES != batch.to.0 / META_SYNC_BYTES;
        // An older release recognizes only the batch that `meta` names.
        self.update_meta(crosses_interval || self.shared.uses_old_formats(), |meta| meta.in_flight = Some(batch))
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `save_in_flight`"]
    pub fn save_seal(&self, batch: InFlightBatch) -> io::Result<()> {
        self.save_in_flight(batch)
    }

    /// Advances the acknowledged position and clears the in-flight record. This is not synced: after a power loss, the
    /// next claim rediscovers it.
    /// # Errors
    /// `InvalidInput` if the position is unconfirmed or goes backwards, or an I/O error.
    pub fn save_acknowledged(&self, acknowledged: Acknowledgement) -> io::Result<()> {
        let Acknowledgement { upto, stream_end, next_seq } = acknowledged;
        if upto < self.meta().acknowledged {
            return Err(invalid(format!("log position {upto} is before the acknowledged position")));
        }
        let (record, lsn) = self.record_at(upto)?;
        assert!(record <= upto, "the log is released only below what the stream has");
        self.update_meta(false, |meta| {
            meta.acknowledged = upto;
            meta.acknowledged_record = record;
            meta.acknowledged_lsn = lsn;
            meta.stream_end = stream_end;
            meta.next_seq = next_seq;
            meta.in_flight = None;
        })?;
        self.release()?;
        self.counts_changed();
        Ok(())
    }

    /// Durably records a successful claim, and clears the in-flight record.
    /// # Errors
    /// `InvalidInput` if `resume` is not in the log, or an I/O error.
    pub fn save_epoch(&self, claim: ClaimWon) -> io::Result<()> {
        let (record, lsn) = self.record_at(claim.resume)?;
        self.update_meta(true, |meta| {
            meta.epoch = claim.epoch;
            meta.next_seq = claim.next_seq;
            meta.stream_end = claim.stream_end;
            meta.acknowledged = claim.resume;
            meta.acknowledged_record = record;
            meta.acknowledged_lsn = lsn;
            meta.in_flight = None;
        })?;
        self.status_changed();
        Ok(())
    }

    /// The start of the record that holds `position`, and the lsn before it.
    fn record_at(&self, position: LogPosition) -> io::Result<(LogPosition, u64)> {
        let found = self.with_index(position, |index| index.record_start(position).zip(index.lsn_below(position)));
        found.ok_or_else(|| invalid(format!("{position} is not in the log")))
    }
}
