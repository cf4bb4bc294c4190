//! Producer records, and the rules for deduplication and fencing.
//!
//! A write with sequence number 0 *claims* its epoch, which fences earlier epochs. The *floor* is the highest epoch of
//! any producer that the stream has forgotten. A *conditional* write names the stream's incarnation ID. The *history*
//! number counts restores; a restore closes every epoch.
//!
//! A stream keeps each producer's epoch, its highest sequence number, and the receipt and digest of only its latest
//! write. That suffices because a producer has at most one write with an unknown outcome.

use crate::command::ProducerKey;
use crate::outcome::{ClosedEpoch, Outcome, Receipt, StreamRejection};
use highwater_base::planted::{self, Bug};
use highwater_base::{Digest, Incarnation, Millis, Offset};

/// What a stream remembers of one producer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Producer {
    pub id: Box<str>,
    pub epoch: u64,
    /// The highest applied sequence number of the epoch, and so the newest write's.
    pub seq: u64,
    /// Where the newest write's bytes begin and end.
    pub start: Offset,
    pub next: Offset,
    pub had_body: bool,
    pub closed_stream: bool,
    /// Whether an unconditional write created this record at an epoch not above the floor. The producer may have had
    /// forgotten epochs up to the floor, so conditional writes must not trust this record.
    pub below_floor: bool,
    /// The digests of the epoch's claim and of its latest write, which may be the claim.
    pub claim_digest: Option<Digest>,
    pub newest_digest: Option<Digest>,
    /// The epoch that the current epoch's claim ended.
    pub closed_epoch: Option<ClosedEpoch>,
    /// The stream's history number when the epoch was claimed.
    pub history: u64,
    /// When a write of this producer last applied.
    pub last_applied: Millis,
}

impl Producer {
    fn receipt(&self, incarnation: Incarnation) -> Receipt {
        Receipt {
            epoch: self.epoch,
            seq: self.seq,
            start: self.start,
            next: self.next,
            incarnation,
            closed_epoch: if self.seq == 0 { self.closed_epoch } else { None },
            closed_stream: self.closed_stream,
            had_body: self.had_body,
        }
    }
}

/// A stream's producers, sorted by ID.
///
/// This is a vector because most streams have at most one producer, and a B-tree node would allocate eleven.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Producers(Vec<Producer>);

impl Producers {
    pub fn get(&self, id: &str) -> Option<&Producer> {
        self.find(id).ok().and_then(|at| self.0.get(at))
    }

    /// Inserts or replaces a producer's record.
    pub fn put(&mut self, producer: Producer) {
        match self.find(&producer.id) {
            Ok(at) => self.0[at] = producer,
            Err(at) => {
                self.reserve_one();
                self.0.insert(at, producer);
            }
        }
    }

    /// Appends a decoded record. Returns `false` if it is out of order.
    pub fn push_stored(&mut self, producer: Producer) -> bool {
        let in_order = self.0.last().is_none_or(|last| last.id < producer.id);
        if in_order {
            self.reserve_one();
            self.0.push(producer);
        }
        in_order
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Producer> {
        self.0.iter()
    }

    /// Evicts producers idle for `idle_ms`, and returns their highest epoch.
    pub fn evict(&mut self, at: Millis, idle_ms: u64) -> Option<u64> {
        let mut highest = None;
        self.0.retain(|producer| {
            let idle = at.since(producer.last_applied) >= idle_ms;
            if idle {
                highest = highest.max(Some(producer.epoch));
            }
            !idle
        });
        highest
    }

    /// Grows by one plus an eighth, because a vector would otherwise start with four slots.
    fn reserve_one(&mut self) {
        if self.0.len() == self.0.capacity() {
            self.0.reserve_exact(1 + self.0.len() / 8);
        }
    }

    fn find(&self, id: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|producer| producer.id.as_ref().cmp(id))
    }
}

/// The result of checking a producer key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It claims its epoch, closing the previous one if any.
    Claim { closes: Option<ClosedEpoch> },
    /// It is the next write of the current epoch.
    Next,
    /// It has already applied, with this outcome.
    Known(Outcome),
}

/// The context for checking a producer key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyContext {
    /// Whether the write has an incarnation precondition.
    pub conditional: bool,
    /// The highest epoch of any forgotten producer.
    pub floor: Option<u64>,
    /// The stream's history number.
    pub history: u64,
    pub incarnation: Incarnation,
}

/// Checks a producer key. The first matching rule decides. The epoch is checked before retries are recognised, so a
/// write of an older epoch is never reported as a retry.
pub(crate) fn check_key(
    record: Option<&Producer>,
    key: &ProducerKey,
    context: KeyContext,
) -> Result<Verdict, StreamRejection> {
    let KeyContext { conditional, floor, history, .. } = context;
    let Some(record) = record else {
        return match floor.filter(|floor| conditional && key.epoch <= *floor) {
            Some(floor) => Err(StreamRejection::ProducerExpired { floor }),
            None if key.seq == 0 => Ok(Verdict::Claim { closes: None }),
            None => Err(StreamRejection::SeqGap { expected: 0, received: key.seq }),
        };
    };
    if let Some(floor) = floor.filter(|_| conditional && record.below_floor) {
        let claims_above = key.seq == 0 && key.epoch > floor && key.epoch > record.epoch;
        if !claims_above {
            return Err(StreamRejection::ProducerExpired { floor });
        }
    }
    let newest = ClosedEpoch { epoch: record.epoch, last_seq: record.seq };
    if key.epoch < record.epoch {
        if planted::active(Bug::ForgetEpochCheck) {
            return Ok(Verdict::Next);
        }
        return Err(match record.closed_epoch.filter(|closed| closed.epoch == key.epoch) {
            Some(closed) => StreamRejection::EpochClosedByClaim { current: record.epoch, closed },
            None => StreamRejection::EpochStale { current: record.epoch },
        });
    }
    if key.epoch > record.epoch {
        return match key.seq {
            0 => Ok(Verdict::Claim { closes: Some(newest) }),
            _ => Err(StreamRejection::EpochNotClaimed),
        };
    }
    if let Some(known) = known(record, key, context.incarnation) {
        return known.map(Verdict::Known);
    }
    if record.history != history {
        return Err(StreamRejection::EpochClosedByHistory { closed: newest });
    }
    let expected = record.seq.saturating_add(1);
    if key.seq == expected { Ok(Verdict::Next) } else { Err(StreamRejection::SeqGap { expected, received: key.seq }) }
}

/// The result for a key in the current epoch that has already applied.
fn known(record: &Producer, key: &ProducerKey, incarnation: Incarnation) -> Option<Result<Outcome, StreamRejection>> {
    if key.seq > record.seq {
        return None;
    }
    let conflicts = (key.seq == 0 && key.digest != record.claim_digest)
        || (key.seq == record.seq && key.digest != record.newest_digest);
    Some(if conflicts {
        Err(StreamRejection::KeyConflict { current: record.epoch })
    } else if key.seq == record.seq {
        Ok(Outcome::Repeated(record.receipt(incarnation)))
    } else {
        let closed = record.closed_epoch.filter(|_| key.seq == 0);
        Ok(Outcome::Evicted { epoch: record.epoch, seq: record.seq, incarnation, closed })
    })
}

/// Returns the result if the headers alone determine it, which holds for a retry or a key conflict.
pub(crate) fn early(verdict: Result<Verdict, StreamRejection>) -> Option<Result<Outcome, StreamRejection>> {
    match verdict {
        Ok(Verdict::Known(outcome)) => Some(Ok(outcome)),
        Err(rejection @ StreamRejection::KeyConflict { .. }) => Some(Err(rejection)),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
