//! Part of the simulator's oracle (its model of the expected state): records every byte observed in one stream, and
//! matches the bytes to the writes that clients sent.
//!
//! A stream's *incarnation ID* changes when the server is restored from a backup. Its history continues under the new
//! ID.

use super::batches::{Batches, Databases};
use super::lifetime::Lifetime;
use super::register::{Key, Register, WriteIntent, WriteLocation, body_head};
use super::snapshots::Snapshots;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::message::WriteId;
use highwater_base::{Digest, Incarnation, Offset};
use std::collections::BTreeMap;

/// The kind of data in a stream.
#[derive(Debug, Clone)]
pub enum Content {
    /// The generated bodies that stream clients write.
    Raw,
    /// The batches of commits that SQLite processes write.
    Batches(Box<Batches>),
}

/// One stream from its creation on, across server restores.
#[derive(Debug, Clone)]
pub struct History {
    incarnation: Incarnation,
    /// Its earlier incarnation IDs, each with the offset at which it ended.
    earlier_incarnations: Vec<(Incarnation, Offset)>,
    /// The number of server restores that it reflects.
    restores: u64,
    seen: Vec<u8>,
    /// The prefix of `seen` that consists of complete writes, in bytes.
    parsed: usize,
    closed: bool,
    /// The newest write of each producer: epoch, number, and where it begins.
    keys: BTreeMap<String, (u64, u64, Offset)>,
    content: Content,
    /// Its snapshots.
    pub snapshots: Snapshots,
    /// Its expiry.
    pub lifetime: Option<Lifetime>,
}

impl History {
    /// An empty history.
    #[must_use]
    pub fn new(incarnation: Incarnation, restores: u64, content: Content, lifetime: Option<Lifetime>) -> Self {
        Self {
            incarnation,
            earlier_incarnations: Vec::new(),
            restores,
            seen: Vec::new(),
            parsed: 0,
            closed: false,
            keys: BTreeMap::new(),
            content,
            snapshots: Snapshots::default(),
            lifetime,
        }
    }

    /// Its incarnation ID.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The number of server restores that it reflects.
    #[must_use]
    pub fn restores(&self) -> u64 {
        self.restores
    }

    /// Whether this is its current or an earlier incarnation ID.
    #[must_use]
    pub fn has_incarnation(&self, incarnation: Incarnation) -> bool {
        self.incarnation == incarnation || self.earlier_incarnations.iter().any(|(earlier, _)| *earlier == incarnation)
    }

    /// Records the new incarnation ID after a server restore.
    /// # Errors
    /// `RestoreIsTold` if the reported shared prefix is wrong.
    pub fn change_incarnation(
        &mut self,
        path: &str,
        incarnation: Incarnation,
        before: (Incarnation, Offset),
        restores: u64,
    ) -> Checked {
        let (previous, inherited) = before;
        let end = self.end();
        // Writes with an unknown outcome may be included too.
        let is_prefix_correct = match self.earlier_incarnations.iter().find(|(earlier, _)| *earlier == previous) {
            Some((_, ended)) => inherited == *ended,
            None => previous == self.incarnation && inherited >= end,
        };
        hold(Invariant::RestoreIsTold, is_prefix_correct && restores > self.restores, || {
            format!(
                "{path} has the incarnation ID {incarnation}, and shares {inherited} bytes with {previous}, which ends at {end}"
            )
        })?;
        self.earlier_incarnations.push((self.incarnation, inherited));
        self.incarnation = incarnation;
        self.restores = restores;
        Ok(())
    }

    /// The incarnation ID under which the bytes at an offset were written.
    fn incarnation_at(&self, start: Offset) -> Incarnation {
        match self.earlier_incarnations.last() {
            Some((earlier, end)) if start < *end => *earlier,
            _ => self.incarnation,
        }
    }

    /// The bytes that it stores, excluding staged parts.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.end().since(self.snapshots.retained()) + self.snapshots.latest_bytes()
    }

    /// The end of what was seen.
    #[must_use]
    pub fn end(&self) -> Offset {
        Offset(self.seen.len() as u64)
    }

    /// The bytes that were seen.
    #[must_use]
    pub fn seen(&self) -> &[u8] {
        &self.seen
    }

    /// The batches of a database's stream.
    #[must_use]
    pub fn batches(&self) -> Option<&Batches> {
        match &self.content {
            Content::Raw => None,
            Content::Batches(batches) => Some(batches),
        }
    }

    /// Checks the stream's metadata against what was observed.
    /// # Errors
    /// `AcknowledgedIsThere` if bytes are missing; `DeletedStaysDeleted` if a closed stream reopened or grew.
    pub fn check_head(&mut self, path: &str, next: Offset, closed: bool) -> Checked {
        hold(Invariant::AcknowledgedIsThere, next >= self.end(), || {
            format!("{path} ended at {} and ends at {next} now", self.end())
        })?;
        let grew = next > self.end();
        hold(Invariant::DeletedStaysDeleted, !self.closed || (closed && !grew), || {
            format!("{path} was closed at {} and ends at {next}, closed: {closed}", self.end())
        })
    }

    /// Records that the stream is closed at its observed end.
    pub fn close(&mut self) {
        self.closed = true;
    }

    /// Whether it was seen closed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.closed
    }

    /// Checks bytes that were read against those observed earlier.
    /// # Errors
    /// `AcknowledgedIsThere`.
    pub fn check_bytes(&self, path: &str, start: Offset, bytes: &[u8]) -> Checked {
        let start_index = start.0 as usize;
        let seen = self.seen.get(start_index..start_index + bytes.len());
        hold(Invariant::AcknowledgedIsThere, seen == Some(bytes), || {
            let differs = seen.map(|seen| seen.iter().zip(bytes).take_while(|(a, b)| a == b).count());
            format!(
                "{path}: {} bytes read at {start} differ from those observed earlier (first at {differs:?})",
                bytes.len()
            )
        })
    }

    /// Takes the next bytes of the stream.
    /// # Errors
    /// Any invariant that they violate.
    pub fn push(&mut self, path: &str, bytes: &[u8], register: &mut Register, databases: &mut Databases) -> Checked {
        self.seen.extend_from_slice(bytes);
        while let Some(length) = self.next_write_length(path)? {
            let start = self.parsed;
            let write = self.identify_write(path, start..start + length, register)?;
            let (start_offset, end) = (Offset(start as u64), Offset((start + length) as u64));
            let location = WriteLocation { token: self.incarnation_at(start_offset), start: start_offset, end };
            register.record_location(write, location)?;
            if let Some(WriteIntent::Keyed(key)) = register.get(write).map(|record| record.deed.clone()) {
                self.check_key_order(path, &key, start_offset)?;
            }
            if let Content::Batches(batches) = &mut self.content {
                batches.push(start as u64, &self.seen[start..start + length], databases)?;
            }
            self.parsed += length;
        }
        hold(Invariant::OffsetsContiguous, self.parsed == self.seen.len(), || {
            format!("{path} ends in the middle of a write: {} of {}", self.parsed, self.seen.len())
        })
    }

    /// The length of the next unparsed write, if it is complete.
    fn next_write_length(&self, path: &str) -> Checked<Option<usize>> {
        let rest = &self.seen[self.parsed..];
        let length = match &self.content {
            Content::Raw => body_head(rest).map(|(_, length)| length.max(1)),
            Content::Batches(_) => match Batches::length(rest) {
                Ok(length) => length,
                Err(fault) => {
                    return violated(Invariant::NothingUnwritten, format!("{path} at {}: {fault}", self.parsed));
                }
            },
        };
        Ok(length.filter(|length| *length <= rest.len()))
    }

    fn identify_write(&self, path: &str, at: std::ops::Range<usize>, register: &Register) -> Checked<WriteId> {
        let bytes = &self.seen[at.clone()];
        let write = match &self.content {
            Content::Raw => body_head(bytes).map(|(id, _)| id),
            Content::Batches(_) => register.by_digest(path, Digest::of(bytes)),
        };
        let record = write.and_then(|id| register.get(id)).filter(|record| record.path == path && record.body == bytes);
        match write.filter(|_| record.is_some()) {
            Some(write) => Ok(write),
            None => violated(
                Invariant::NothingUnwritten,
                format!("{path} at {}: no client wrote these {} bytes", at.start, bytes.len()),
            ),
        }
    }

    /// Checks that a producer's writes are applied in order, without gaps.
    fn check_key_order(&mut self, path: &str, key: &Key, start: Offset) -> Checked {
        let before = self.keys.insert(key.producer.clone(), (key.epoch, key.seq, start));
        let in_order = match before {
            // A server restore closes every producer epoch.
            Some((epoch, seq, at)) if key.epoch == epoch => {
                key.seq == seq + 1 && self.incarnation_at(at) == self.incarnation_at(start)
            }
            Some((epoch, _, _)) => key.epoch > epoch && key.seq == 0,
            None => key.seq == 0,
        };
        hold(Invariant::EpochsInOrder, in_order, || format!("{path}: {key:?} applied after {before:?}"))
    }
}
