//! Checks whether the gap, the stream's bytes after our last acknowledged write, is our own or another writer's.

use crate::formats::batch::{Batch, Body, Splitter};
use crate::formats::meta::Meta;
use crate::local::engine::{LogPosition, StopCode};
use highwater_base::Offset;
use highwater_base::planted::{Bug, active};
use std::io;

/// Whether the local log has these bytes at this position.
pub(crate) type LogMatcher<'a> = &'a dyn Fn(LogPosition, &[u8]) -> io::Result<bool>;

/// Reads the stream from our acknowledged end on, and accepts only what we wrote: batches of our epoch that continue
/// our log, and then claims that carry our lineage (the ID of our commit log).
///
/// After a crash there is at most one such batch. After a power loss there may be more, because `meta` can lose its
/// latest acknowledgements.
#[derive(Debug)]
pub(crate) struct Gap {
    splitter: Splitter,
    lineage: [u8; 16],
    /// The epoch that we last owned.
    owned_epoch: u64,
    /// The stream holds our log up to here.
    sent: LogPosition,
    /// The number of our batches that were found.
    batches: u64,
    /// The highest epoch claimed there.
    epoch: u64,
}

/// Bytes of another writer were found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ForeignWrite {
    pub(super) code: StopCode,
    pub(super) offset: u64,
    pub(super) what: String,
}

impl Gap {
    pub(super) fn new(start: Offset, acknowledged: LogPosition, lineage: [u8; 16], owned_epoch: u64) -> Self {
        Self { splitter: Splitter::at(start.0), lineage, owned_epoch, sent: acknowledged, batches: 0, epoch: 0 }
    }

    /// The gap after what `meta` records.
    pub(crate) fn after(meta: &Meta) -> Self {
        Self::new(meta.stream_end, meta.acknowledged, meta.binding.lineage, meta.epoch)
    }

    /// The offset of the next byte to read.
    pub(crate) fn next(&self) -> Offset {
        Offset(self.splitter.offset() + self.splitter.held_bytes() as u64)
    }

    /// The number of our batches that were found.
    pub(super) fn batches(&self) -> u64 {
        self.batches
    }

    /// How much of our log the stream was seen to hold.
    pub(super) fn sent(&self) -> LogPosition {
        self.sent
    }

    /// The highest epoch of a claim that was found; 0 for none.
    pub(super) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Takes the bytes from [`Gap::next`] on, and returns the first that are not ours. After that, or an error, the gap
    /// must be read again from its start.
    pub(crate) fn push(&mut self, mut bytes: &[u8], holds: LogMatcher<'_>) -> io::Result<Option<ForeignWrite>> {
        loop {
            let offset = self.splitter.offset();
            let foreign = match self.splitter.next(&mut bytes) {
                Ok(None) => return Ok(None),
                Ok(Some(batch)) => self.accept(offset, &batch, holds)?,
                Err(fault) => {
                    let what = format!("data that this database did not write ({fault})");
                    Some(ForeignWrite { code: StopCode::ForeignWrite, offset, what })
                }
            };
            if foreign.is_some() {
                return Ok(foreign);
            }
        }
    }

    /// Whether everything up to `end` was read and is ours.
    pub(super) fn complete(&self, end: Offset) -> bool {
        self.splitter.offset() == end.0
    }

    fn accept(&mut self, offset: u64, batch: &Batch, holds: LogMatcher<'_>) -> io::Result<Option<ForeignWrite>> {
        let what = match &batch.body {
            Body::Claim(claim) if claim.lineage == self.lineage => {
                self.epoch = self.epoch.max(claim.epoch);
                return Ok(None);
            }
            Body::Claim(claim) => format!("the claim of another writer, under epoch {}", claim.epoch),
            // A claim is saved durably before any data follows it, so data after a claim comes from a copy of our files.
            Body::Data(payload)
                if self.epoch == 0 && batch.header.epoch == self.owned_epoch && holds(self.sent, payload)? =>
            {
                self.sent = self.sent.plus(payload.len() as u64);
                self.batches += 1;
                return Ok(None);
            }
            Body::Data(_) => format!("commits of another writer, under epoch {}", batch.header.epoch),
        };
        if active(Bug::ClaimOverGap) {
            return Ok(None);
        }
        Ok(Some(ForeignWrite { code: StopCode::Fenced, offset, what }))
    }
}
