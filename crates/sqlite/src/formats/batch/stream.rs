//! Reads a database's stream: extracts the commit records from its batches, and checks every rule of the format.
//!
//! A batch holds either record bytes or a claim. A claim starts a new owner's epoch, and voids (discards) any
//! incomplete record before it. A record may span several batches.

use super::codec::{Batch, Body, Claim, Fault, Header, NONCE_BYTES};
use super::note::{CLOCK_TOLERANCE_MS, ClaimNote};
use super::splitter::Splitter;
use crate::formats::record::{Decoder, Event, RecordError};
use bytes::Bytes;
use highwater_base::planted::{Bug, active};
use highwater_base::{Millis, Offset};
use serde::{Deserialize, Serialize};
use std::io;
use thiserror::Error;

/// Where record bytes go.
pub trait Sink {
    /// The next bytes of the log.
    /// # Errors
    /// The sink's own.
    fn record_bytes(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Discards the bytes since the last complete record. They will be sent again.
    fn void(&mut self);
    /// A record is complete; its bytes were passed earlier.
    /// # Errors
    /// The sink's own.
    fn committed(&mut self, lsn: u64) -> io::Result<()>;

    /// Describes a commit, just before [`Sink::committed`].
    fn describe(&mut self, _commit: Commit) {}
}

/// One commit of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Commit {
    /// Its number.
    pub lsn: u64,
    /// When it was made, by the writer's clock. `None` in record version 1.
    pub time: Option<Millis>,
    /// Pages that it wrote.
    pub pages: u32,
    /// Bytes of its record.
    pub bytes: u64,
}

/// The end of a commit in a stream, where a reader can resume.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Boundary {
    /// The batch to read next.
    pub offset: Offset,
    /// Bytes of its payload that precede the boundary.
    pub skip: u32,
    /// The owner epoch there; 0 if it is not known.
    pub epoch: u64,
    /// The commit.
    pub lsn: u64,
    /// The latest commit time so far, so that it never decreases. It is not earlier than the server's time at the last claim.
    pub time: Option<Millis>,
}

/// The last commit to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Until {
    /// No commit after this one.
    pub lsn: u64,
    /// Stop before the first commit made later than this.
    pub time: Millis,
}

impl Until {
    /// No limit.
    pub const END: Self = Self::commit(u64::MAX);

    /// Up to and including a commit.
    #[must_use]
    pub const fn commit(lsn: u64) -> Self {
        Self { lsn, time: Millis(u64::MAX) }
    }
}

/// What is wrong with a stream.
#[derive(Debug, Error)]
pub enum StreamFault {
    /// The stream was not written by this extension.
    #[error("the stream does not start with a Highwater database claim ({0})")]
    Foreign(Fault),
    /// A batch is corrupt.
    #[error("{0}")]
    Batch(Fault),
    /// A record is corrupt.
    #[error("{0}")]
    Record(RecordError),
    /// A rule of the format is broken.
    #[error("{0}")]
    Rule(String),
    /// The sink's own error.
    #[error("{0}")]
    Sink(#[from] io::Error),
}

/// Reads a stream from its start; holds one batch, and one chunk of a record.
pub struct StreamReader {
    splitter: Splitter,
    decoder: Decoder,
    epoch: u64,
    last: Boundary,
    /// Payload bytes of the next batch to pass over.
    skip: usize,
    until: Until,
    /// The time of the commit before which `until` stopped the reader.
    stopped_at: Option<Millis>,
    /// The point-in-time restore window, from the last claim that recorded one.
    retention_ms: Option<Option<u64>>,
    /// Later commits reached the server after this time.
    arrived_after: Option<Millis>,
    by_arrival: bool,
    /// The lineage in the last claim, and in the last one before a commit.
    claimant: Option<[u8; NONCE_BYTES]>,
    writer: Option<[u8; NONCE_BYTES]>,
}

impl Default for StreamReader {
    fn default() -> Self {
        Self::new()
    }
}

impl StreamReader {
    /// A reader for a stream's bytes from offset 0 on.
    #[must_use]
    pub fn new() -> Self {
        Self::resume(Boundary::default(), Until::END)
    }

    /// A reader for the bytes from `last.offset` on. It ignores everything after `until`.
    #[must_use]
    pub fn resume(last: Boundary, until: Until) -> Self {
        Self {
            splitter: Splitter::at(last.offset.0),
            decoder: Decoder::checking(),
            epoch: last.epoch,
            last,
            skip: last.skip as usize,
            until,
            stopped_at: None,
            retention_ms: None,
            arrived_after: None,
            by_arrival: false,
            claimant: None,
            writer: None,
        }
    }

    /// Compares the time limit with [`Boundary::time`] instead of the time that a commit carries, which may be too early.
    #[must_use]
    pub fn by_arrival(self) -> Self {
        Self { by_arrival: true, ..self }
    }

    /// The point-in-time window, if a claim that was read records it. The inner `None` keeps all history.
    #[must_use]
    pub fn retention_ms(&self) -> Option<Option<u64>> {
        self.retention_ms
    }

    /// The lineage of the log that the last commit came from, if this reader has read its claim.
    pub(crate) fn writer(&self) -> Option<[u8; NONCE_BYTES]> {
        self.writer
    }

    pub(crate) fn is_inside_commit(&self) -> bool {
        self.decoder.partial_bytes() > 0
    }

    /// The time of the commit being read, or a later one if it cannot have reached the server that early.
    fn arrival(&self) -> Option<Millis> {
        self.last.time.max(self.decoder.time()).max(self.decoder.time().and(self.arrived_after))
    }

    /// The end of the last whole commit.
    #[must_use]
    pub fn boundary(&self) -> Boundary {
        self.last
    }

    pub(crate) fn stopped_at(&self) -> Option<Millis> {
        self.stopped_at
    }

    pub(crate) fn is_done(&self) -> bool {
        self.last.lsn >= self.until.lsn || self.stopped_at.is_some()
    }

    /// The offset of the incomplete batch.
    #[must_use]
    pub fn offset(&self) -> Offset {
        Offset(self.splitter.offset())
    }

    /// The offset of the next byte to push.
    #[must_use]
    pub fn next(&self) -> Offset {
        Offset(self.splitter.offset() + self.splitter.held_bytes() as u64)
    }

    /// The last whole commit; 0 before the first.
    #[must_use]
    pub fn lsn(&self) -> u64 {
        self.last.lsn
    }

    /// The owner epoch of the last claim; 0 before the first.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Takes the next bytes of the stream.
    /// # Errors
    /// If the stream is invalid at [`StreamReader::offset`]. The reader must not be used afterwards.
    pub fn push(&mut self, mut bytes: &[u8], sink: &mut dyn Sink) -> Result<(), StreamFault> {
        while !self.is_done() {
            let first = self.splitter.offset() == 0;
            match self.splitter.next(&mut bytes) {
                Ok(None) => return Ok(()),
                Ok(Some(Batch { body: Body::Claim(claim), .. })) => self.claim(&claim, sink)?,
                Ok(Some(_)) if first => return Err(StreamFault::Foreign(Fault::Magic)),
                Ok(Some(Batch { header, body: Body::Data(payload) })) => self.data(&header, &payload, sink)?,
                Err(fault) if first => return Err(StreamFault::Foreign(fault)),
                Err(fault) => return Err(StreamFault::Batch(fault)),
            }
        }
        Ok(())
    }

    fn claim(&mut self, claim: &Claim, sink: &mut dyn Sink) -> Result<(), StreamFault> {
        // A fork has no producer state, so its first owner may claim a lower epoch. It continues from the last commit.
        if claim.epoch <= self.epoch && claim.base_lsn != self.last.lsn {
            return Err(StreamFault::Rule(format!("a claim of epoch {} follows epoch {}", claim.epoch, self.epoch)));
        }
        if claim.base_lsn > self.last.lsn {
            let text = format!("a claim refers to commit {}, but follows commit {}", claim.base_lsn, self.last.lsn);
            return Err(StreamFault::Rule(text));
        }
        self.epoch = claim.epoch;
        self.claimant = Some(claim.lineage);
        if let Some(note) = ClaimNote::read(&claim.nonce).filter(|_| !active(Bug::TrustCommitTime)) {
            self.retention_ms = Some(note.retention_ms);
            let earliest = note.server_time.map(|time| Millis(time.0.saturating_sub(CLOCK_TOLERANCE_MS)));
            self.arrived_after = self.arrived_after.max(earliest);
        }
        if self.decoder.partial_bytes() > 0 {
            self.decoder.reset();
            sink.void();
        }
        Ok(())
    }

    fn data(&mut self, header: &Header, payload: &Bytes, sink: &mut dyn Sink) -> Result<(), StreamFault> {
        if self.epoch == 0 {
            self.epoch = header.epoch;
        }
        if header.epoch != self.epoch {
            let text = format!("commits of epoch {} follow a claim of epoch {}", header.epoch, self.epoch);
            return Err(StreamFault::Rule(text));
        }
        let at = (self.last.lsn + 1, self.decoder.partial_bytes());
        let mut consumed = std::mem::take(&mut self.skip).min(payload.len());
        if consumed == 0 && (header.lsn, header.offset) != at {
            return Err(StreamFault::Rule(format!(
                "commit {} continues at byte {} of its record, but the stream is at byte {} of commit {}",
                header.lsn, header.offset, at.1, at.0
            )));
        }
        let mut rest = &payload[consumed..];
        while !self.is_done() {
            let event = self.decoder.next(&mut rest).map_err(StreamFault::Record)?;
            let commit = match event {
                Some(Event::Begin(header)) if header.lsn != self.last.lsn + 1 => {
                    let text = format!("commit {} follows commit {}", header.lsn, self.last.lsn);
                    return Err(StreamFault::Rule(text));
                }
                Some(Event::Begin(_)) => {
                    let time = if self.by_arrival { self.arrival() } else { self.decoder.time() };
                    self.stopped_at = time.filter(|time| *time > self.until.time);
                    continue;
                }
                Some(Event::Pages { .. }) => continue,
                Some(Event::Commit { header, length, .. }) => {
                    Some(Commit { lsn: header.lsn, time: self.decoder.time(), pages: header.page_count, bytes: length })
                }
                None => None,
            };
            let taken = payload.len() - rest.len();
            if taken > consumed {
                sink.record_bytes(&payload[consumed..taken])?;
            }
            consumed = taken;
            let Some(commit) = commit else { break };
            let (back, skip) = if rest.is_empty() { (0, 0) } else { (header.batch_bytes() as u64, taken as u32) };
            let offset = Offset(self.splitter.offset() - back);
            let time = self.arrival();
            self.last = Boundary { offset, skip, epoch: self.epoch, lsn: commit.lsn, time };
            self.writer = self.claimant;
            sink.describe(commit);
            sink.committed(commit.lsn)?;
        }
        Ok(())
    }
}
