//! The owner state: sends batches one at a time, and proves ownership for `synced()`.

use super::types::{Condition, Reply, Request, Sealed};
use super::{Action, Environment, Machine, Prepare, State};
use crate::batch::{HEADER_BYTES, Opening, opening};
use crate::engine::{LogPosition, Seal, StopCode, StopReason};
use highwater_base::planted::{self, Bug};
use highwater_client::{Answer, ClosedBy, Outcome, Piece, ProducerRejection, Receipt, Refusal, TokenId, Written};

/// The size of a proof read. No bytes are expected, and one claim is enough to identify another writer.
const PROOF_BYTES: u64 = 4 << 10;

/// Stalled attempts after which a large batch is abandoned, and resent in smaller ones under a new claim.
const HOPELESS_ATTEMPTS: u32 = 5;
/// Milliseconds after which an attempt without a response counts as stalled by the link or a proxy.
const HOPELESS_MS: u64 = 5_000;

/// The one batch whose outcome is not known yet.
#[derive(Debug)]
pub(super) struct InFlight {
    pub(super) sealed: Sealed,
    /// Some attempt ended without a definite rejection.
    pub(super) maybe_applied: bool,
    pub(super) hopeless: u32,
}

impl InFlight {
    pub(super) fn of_earlier_process(seal: Seal) -> Self {
        Self { sealed: Sealed::of(seal), maybe_applied: true, hopeless: 0 }
    }
}

impl Machine {
    pub(super) fn next_of_owner(&mut self, environment: &mut Environment<'_>) -> Option<Request> {
        if self.in_flight.is_none() {
            self.in_flight =
                self.seal(environment).map(|sealed| InFlight { sealed, maybe_applied: false, hopeless: 0 });
        }
        if let Some(in_flight) = &mut self.in_flight {
            if planted::active(Bug::RecompressOnRetry) && in_flight.sealed.digest.is_some() {
                in_flight.sealed.to = environment.log.confirmed_end();
                in_flight.sealed.digest = None;
            }
            return Some(Request::Append(in_flight.sealed));
        }
        (!self.waiters.is_empty()).then_some(self.proof())
    }

    /// A read that finds nothing unless another writer followed.
    pub(super) fn proof(&self) -> Request {
        Request::Tail { at: self.stream_end, bytes_max: PROOF_BYTES }
    }

    /// Builds a batch from the oldest pending bytes, regardless of record boundaries.
    fn seal(&self, environment: &Environment<'_>) -> Option<Sealed> {
        let end = environment.log.confirmed_end();
        let payload_bytes_max = self.sizing.batch_bytes().saturating_sub(HEADER_BYTES as u64);
        let mut from = self.acknowledged;
        if planted::active(Bug::DropPart)
            && end.since(from) > payload_bytes_max
            && environment.log.record_start(from) != Some(from)
        {
            from = from.plus(payload_bytes_max);
        }
        let to = LogPosition(from.plus(payload_bytes_max).0.min(end.0));
        (to > from).then_some(Sealed {
            epoch: self.epoch,
            seq: self.next_seq,
            from,
            to,
            stream_offset: self.stream_end,
            digest: None,
        })
    }

    pub(super) fn append_answered(
        &mut self,
        sealed: Sealed,
        token: TokenId,
        reply: Reply,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        let Reply::Written { answer, body_bytes, digest, took_ms } = reply else {
            return self.misdelivered(environment);
        };
        if let Some(in_flight) = &mut self.in_flight {
            // The bytes are now fixed: their digest was saved before they were sent.
            in_flight.sealed.digest = Some(digest);
        }
        match &answer.outcome {
            Outcome::Done(Written::Receipt(receipt)) => {
                let receipt = *receipt;
                self.receipt(sealed, &receipt, &answer, (body_bytes, took_ms), environment, out);
            }
            Outcome::Done(_) | Outcome::Unknown => {
                self.append_unknown(&answer, body_bytes, took_ms, environment);
            }
            Outcome::Redirected => self.redirected(&answer, environment),
            Outcome::Refused(rejection) => match rejection.producer {
                Some(producer) => self.append_refused(sealed, body_bytes, producer, &answer, environment, out),
                None if rejection.status == 413 => self.too_large(rejection, &answer, body_bytes, environment),
                None => self.refused(rejection, token, &answer, environment, out),
            },
        }
    }

    fn receipt(
        &mut self,
        sealed: Sealed,
        receipt: &Receipt,
        answer: &Answer<Written>,
        (body_bytes, took_ms): (u64, u64),
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        if receipt.incarnation != self.incarnation || receipt.epoch != sealed.epoch || receipt.seq < sealed.seq {
            // This receipt is for another request, so the outcome is unknown.
            return self.append_unknown(answer, body_bytes, took_ms, environment);
        }
        let used_by_another = receipt.seq > sealed.seq;
        let (Some((start, end)), false) = (receipt.range, used_by_another) else {
            // We have one append in flight, so a later sequence number must come from another process.
            let text = "another process wrote to the stream with this database's producer ID";
            return self.stop(self.reset(StopCode::Fenced, text), out);
        };
        if start != sealed.stream_offset {
            let text = format!("a batch landed at offset {start} instead of {}", sealed.stream_offset);
            return self.stop(self.reset(StopCode::ForeignWrite, &text), out);
        }
        if end.since(start) != body_bytes {
            let text = format!("the receipt spans {} bytes, {body_bytes} were sent", end.since(start));
            return self.block(Condition::Rejected, text, answer.retry_after_ms, environment);
        }
        self.acknowledge(sealed.to, end, environment.log, out);
        // Batches are sized before compression.
        self.sizing.took(HEADER_BYTES as u64 + sealed.to.since(sealed.from), took_ms);
        self.succeeded();
        if !receipt.repeat {
            // A duplicate's receipt proves ownership, but not that nothing was written after the original.
            self.waiters.prove(self.round);
        }
    }

    fn append_unknown(
        &mut self,
        answer: &Answer<Written>,
        body_bytes: u64,
        took_ms: u64,
        environment: &mut Environment<'_>,
    ) {
        let mut hopeless = false;
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.maybe_applied = true;
            let choked = answer.status == 0 && took_ms >= HOPELESS_MS && body_bytes > super::pace::BATCH_BYTES_FLOOR;
            in_flight.hopeless = if choked { in_flight.hopeless + 1 } else { 0 };
            hopeless = in_flight.hopeless >= HOPELESS_ATTEMPTS;
        }
        if hopeless {
            // This batch is too large to get through. The next claim shows whether it was applied after all.
            self.sizing.hopeless(body_bytes);
            self.claim_again(0, false);
        }
        self.unknown(answer, environment);
    }

    fn append_refused(
        &mut self,
        sealed: Sealed,
        body_bytes: u64,
        producer: ProducerRejection,
        answer: &Answer<Written>,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        match producer {
            ProducerRejection::EpochClosed { by: ClosedBy::Claim, epoch, closed } => {
                if closed.epoch == sealed.epoch && closed.seq >= sealed.seq {
                    let end = sealed.stream_offset.0 + body_bytes;
                    self.acknowledge(sealed.to, highwater_base::Offset(end), environment.log, out);
                }
                let text = format!("another process claimed the database's stream under epoch {epoch}");
                self.stop(self.reset(StopCode::Fenced, &text), out);
            }
            ProducerRejection::StaleEpoch { epoch } => {
                let text = format!("another process claimed the database's stream under epoch {epoch}");
                self.stop(self.reset(StopCode::Fenced, &text), out);
            }
            ProducerRejection::KeyConflict { epoch } => {
                let text = format!("another process writes under this database's epoch {epoch}");
                self.stop(self.reset(StopCode::Fenced, &text), out);
            }
            ProducerRejection::EpochClosed { by: ClosedBy::History, .. } => {
                let text = "the server was restored or lost data since the last acknowledged commit";
                self.stop(self.reset(StopCode::History, text), out);
            }
            ProducerRejection::Expired { epoch } => {
                // The server has expired our producer state. The check before the claim shows whether others wrote
                // since.
                self.claim_again(epoch, true);
                self.retry(answer.describe(), answer.retry_after_ms, environment);
            }
            ProducerRejection::SeqGap { expected, .. } if expected < sealed.seq => {
                let text = format!(
                    "server_lost_data: the server expects sequence number {expected} but had acknowledged {}; the \
                     local files are kept",
                    sealed.seq - 1
                );
                self.probe_then(Some(text), environment);
            }
            ProducerRejection::SeqGap { .. } | ProducerRejection::EpochNotClaimed => {
                self.probe_then(Some(answer.describe()), environment);
            }
        }
    }

    /// Rebuilds a smaller batch under the same key if every attempt was rejected. Otherwise a claim must first show
    /// whether one was applied.
    fn too_large(
        &mut self,
        rejection: &Refusal,
        answer: &Answer<Written>,
        body_bytes: u64,
        environment: &mut Environment<'_>,
    ) {
        if !self.sizing.too_large(body_bytes, rejection.request_bytes_max) {
            return self.block(Condition::RequestTooLarge, answer.describe(), answer.retry_after_ms, environment);
        }
        match self.in_flight.take() {
            Some(in_flight) if in_flight.maybe_applied => {
                self.in_flight = Some(in_flight);
                self.claim_again(0, false);
            }
            _ => {}
        }
        self.retry(answer.describe(), answer.retry_after_ms, environment);
    }

    /// Abandons the current epoch, and claims one above `floor`.
    pub(super) fn claim_again(&mut self, floor: u64, expired: bool) {
        let mut prepare = Prepare::new(self.gap());
        prepare.floor = floor;
        prepare.expired = expired;
        self.state = State::Claiming(Box::new(prepare));
    }

    /// Handles a linearizable read at our acknowledged end, which serves `synced()` when nothing is pending.
    pub(super) fn proof_answered(
        &mut self,
        token: TokenId,
        answer: &Answer<Piece>,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        let Some(chunk) = self.chunk(token, answer, environment, out) else { return };
        if chunk.body.is_empty() && chunk.next == self.stream_end {
            self.succeeded();
            self.waiters.prove(self.round);
            return;
        }
        if matches!(self.state, State::Unclaimed) {
            // It may be the claim of an earlier process of this database. The check that precedes a claim determines
            // that.
            return self.claim_again(0, false);
        }
        let (code, what) = match opening(&chunk.body) {
            Opening::Ours(claim) => (StopCode::Fenced, format!("the claim of epoch {}", claim.epoch)),
            _ => (StopCode::ForeignWrite, "bytes that this process did not write".to_owned()),
        };
        self.stop(
            self.reset(code, &format!("{what} at offset {}, after this database's commits", self.stream_end)),
            out,
        );
    }

    /// Builds a reset's reason, with advice for the operator.
    pub(super) fn reset(&self, code: StopCode, what: &str) -> StopReason {
        let advice = match code {
            // The stream was replaced or rolled back, so acknowledged commits may exist only in these files.
            StopCode::History | StopCode::Recreated => {
                "keep the local files, which may have commits that the stream lost. Compare with `highwater db \
                 verify`, then bind a copy to a new stream or run `highwater db restore` to another path"
            }
            _ => {
                "unreplicated commits are kept (`highwater db export-lost`). To continue from the stream, restart the \
                 application with `highwater db exec` or a package's `open`, or run `highwater db restore` to another path"
            }
        };
        StopReason::new(code, format!("{what}; {advice}"))
    }
}
