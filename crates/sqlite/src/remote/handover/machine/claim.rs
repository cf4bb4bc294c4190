//! Chooses the epochs of a standby's claims. A claim is the write that starts an epoch, and so fences the previous owner.

use super::FileState;
use crate::local::engine::ClaimWon;
use highwater_base::Offset;
use highwater_client::{Outcome, ProducerRejection, Written};

/// Claims per attempt. Without a view of the stream, the first one only learns the current epoch.
const CLAIMS_MAX: u32 = 4;

/// How long a claim is sent again while its failure is temporary, which covers a change of leader.
pub(crate) const CLAIM_TIMEOUT_MS: u64 = 3_000;

/// What the server did with a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClaimReply {
    /// The stream has the claim between these offsets.
    Won { start: Offset, end: Offset },
    /// The stream has the claim, but the server does not say where.
    Unlocated,
    /// A claim needs an epoch above this one.
    Taken { epoch: u64 },
}

impl ClaimReply {
    /// Interprets the response to a claim of `epoch`. `None` if the request failed.
    #[must_use]
    pub fn of(epoch: u64, outcome: &Outcome<Written>) -> Option<Self> {
        match outcome {
            Outcome::Done(Written::Receipt(receipt)) if receipt.epoch == epoch && receipt.seq == 0 => {
                let range = receipt.range.filter(|(start, end)| start < end);
                Some(range.map_or(Self::Unlocated, |(start, end)| Self::Won { start, end }))
            }
            // The server confirms an old write of an epoch that is in use, without applying this one.
            Outcome::Done(Written::Receipt(receipt)) => Some(Self::Taken { epoch: receipt.epoch }),
            Outcome::Refused(rejection) => match rejection.producer? {
                ProducerRejection::EpochClosed { epoch, .. }
                | ProducerRejection::StaleEpoch { epoch }
                | ProducerRejection::KeyConflict { epoch }
                | ProducerRejection::Expired { epoch } => Some(Self::Taken { epoch }),
                ProducerRejection::SeqGap { .. } | ProducerRejection::EpochNotClaimed => None,
            },
            _ => None,
        }
    }
}

/// One claim of an attempt.
#[derive(Debug, Clone, Copy)]
pub(super) struct Claiming {
    pub epoch: u64,
    number: u32,
    /// All requests of the attempt share it.
    deadline_ms: u64,
}

impl Claiming {
    /// The first claim. `current_epoch` is 0 if it is unknown.
    pub fn above(current_epoch: u64, deadline_ms: u64) -> Self {
        Self { epoch: current_epoch.saturating_add(1), number: 1, deadline_ms }
    }

    /// The claim that follows a rejected one. `None` if there were too many, because another machine claims too.
    pub fn next(self, current_epoch: u64) -> Option<Self> {
        let epoch = self.epoch.max(current_epoch).checked_add(1)?;
        (self.number < CLAIMS_MAX).then_some(Self { epoch, number: self.number + 1, ..self })
    }

    pub fn retry_ms(self, now_ms: u64) -> u64 {
        self.deadline_ms.saturating_sub(now_ms)
    }

    /// What the new owner stores. The claim is between `start` and `end`.
    pub fn won(self, start: Offset, end: Offset, file: &FileState) -> ClaimWon {
        let stream_end = file.progress.stream_end;
        assert!(self.epoch > 0, "epoch 0 marks a standby");
        assert!(stream_end == start || stream_end == end, "a new owner has read all that precedes its claim");
        ClaimWon { epoch: self.epoch, stream_end: end, resume: file.progress.acknowledged, next_seq: 1 }
    }
}
