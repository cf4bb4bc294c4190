//! The replicator's state while it owns the stream: sends batches of the log one at a time.
//!
//! A `synced()` call also needs proof that no other writer has followed: an append's receipt, or an empty read at our
//! end of the stream.

use super::types::{Condition, PreparedBatch, Reply, Request};
use super::{Action, ClaimAttempt, Environment, LogView, Machine, State};
use crate::formats::batch::{HEADER_BYTES, Opening, opening};
use crate::local::engine::{InFlightBatch, LogPosition, StopCode, StopReason};
use highwater_base::planted::{self, Bug};
use highwater_client::{
    Answer, Cause, ClosedBy, Outcome, ProducerRejection, ReadResponse, Receipt, Rejection, TokenId, Written,
};

/// The size of an ownership read. No bytes are expected, and one claim is enough to identify another writer.
const OWNERSHIP_READ_BYTES: u64 = 4 << 10;

/// Stalled attempts after which a large batch is abandoned, and resent in smaller ones under a new claim.
const STALLED_ATTEMPTS_MAX: u32 = 5;
/// Milliseconds after which an attempt without a response counts as stalled by the link or a proxy.
const STALLED_MS: u64 = 5_000;

/// The one batch whose outcome is not known yet.
#[derive(Debug)]
pub(super) struct InFlight {
    pub(super) batch: PreparedBatch,
    /// Some attempt ended without a definite rejection.
    pub(super) maybe_applied: bool,
    pub(super) stalled_attempts: u32,
}

impl InFlight {
    pub(super) fn inherited(saved_batch: InFlightBatch) -> Self {
        Self { batch: PreparedBatch::of(saved_batch), maybe_applied: true, stalled_attempts: 0 }
    }
}

impl Machine {
    pub(super) fn next_owner_request(&mut self, environment: &mut Environment<'_>) -> Option<Request> {
        if self.in_flight.is_none() {
            self.in_flight = self.prepare_batch(environment).map(|batch| InFlight {
                batch,
                maybe_applied: false,
                stalled_attempts: 0,
            });
        }
        if let Some(in_flight) = &mut self.in_flight {
            if planted::active(Bug::RecompressOnRetry) && in_flight.batch.digest.is_some() {
                in_flight.batch.to = environment.log.confirmed_end();
                in_flight.batch.digest = None;
            }
            return Some(Request::Append(in_flight.batch));
        }
        (!self.waiters.is_empty()).then_some(self.ownership_read())
    }

    /// A read that finds nothing unless another writer followed.
    pub(super) fn ownership_read(&self) -> Request {
        Request::Tail { at: self.stream_end, bytes_max: OWNERSHIP_READ_BYTES }
    }

    /// Builds a batch from the oldest pending bytes, regardless of record boundaries.
    fn prepare_batch(&self, environment: &Environment<'_>) -> Option<PreparedBatch> {
        let end = environment.log.sendable_end().max(self.acknowledged);
        let payload_bytes_max = self.batch_sizer.batch_bytes().saturating_sub(HEADER_BYTES as u64);
        let mut from = self.acknowledged;
        if planted::active(Bug::DropPart)
            && end.since(from) > payload_bytes_max
            && environment.log.record_start(from) != Some(from)
        {
            from = from.plus(payload_bytes_max);
        }
        let to = LogPosition(from.plus(payload_bytes_max).0.min(end.0));
        (to > from).then_some(PreparedBatch {
            epoch: self.epoch,
            seq: self.next_seq,
            from,
            to,
            stream_offset: self.stream_end,
            digest: None,
        })
    }

    /// Where the full batches after the one in flight will end, as far as they are worth uploading early. A retry has
    /// the link to itself.
    pub(crate) fn next_batch_ends(&self, log: &dyn LogView) -> Vec<LogPosition> {
        let Some(InFlight { batch: PreparedBatch { to, digest: None, .. }, .. }) = self.in_flight else {
            return Vec::new();
        };
        let payload_bytes = self.batch_sizer.batch_bytes().saturating_sub(HEADER_BYTES as u64);
        let ends = (1..=self.batch_sizer.staged_max()).map(|count| to.plus(count * payload_bytes));
        ends.take_while(|end| *end <= log.sendable_end()).collect()
    }

    pub(super) fn on_append_reply(
        &mut self,
        batch: PreparedBatch,
        token: TokenId,
        reply: Reply,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        let Reply::Written { answer: response, body_bytes, digest, took_ms } = reply else {
            return self.on_unexpected_reply(environment);
        };
        if let Some(in_flight) = &mut self.in_flight {
            // The bytes are now fixed: their digest was saved before they were sent.
            in_flight.batch.digest = Some(digest);
        }
        match &response.outcome {
            Outcome::Done(Written::Receipt(receipt)) => {
                let receipt = *receipt;
                self.on_append_receipt(batch, &receipt, &response, (body_bytes, took_ms), environment, out);
            }
            Outcome::Done(_) | Outcome::Unknown => {
                self.on_append_unknown(&response, body_bytes, took_ms, environment);
            }
            Outcome::Redirected => self.on_redirect(&response, environment),
            Outcome::Refused(rejection) => match rejection.producer {
                Some(producer) => self.on_append_rejected(batch, body_bytes, producer, &response, environment, out),
                None if response.cause() == Some(Cause::TooLarge) => {
                    self.too_large(rejection, &response, body_bytes, environment)
                }
                None => self.on_rejection(token, &response, environment, out),
            },
        }
    }

    fn on_append_receipt(
        &mut self,
        batch: PreparedBatch,
        receipt: &Receipt,
        response: &Answer<Written>,
        (body_bytes, took_ms): (u64, u64),
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        if receipt.incarnation != self.incarnation || receipt.epoch != batch.epoch || receipt.seq < batch.seq {
            // This receipt is for another request, so the outcome is unknown.
            return self.on_append_unknown(response, body_bytes, took_ms, environment);
        }
        let used_by_another = receipt.seq > batch.seq;
        let (Some((start, end)), false) = (receipt.range, used_by_another) else {
            // We have one append in flight, so a later sequence number must come from another process.
            let text = "another process wrote to the stream with this database's producer ID";
            return self.stop(self.reset_reason(StopCode::Fenced, text), out);
        };
        if start != batch.stream_offset {
            let text = format!("a batch landed at offset {start} instead of {}", batch.stream_offset);
            return self.stop(self.reset_reason(StopCode::ForeignWrite, &text), out);
        }
        if end.since(start) != body_bytes {
            let text = format!("the receipt spans {} bytes, {body_bytes} were sent", end.since(start));
            return self.block(Condition::Rejected, text, response.retry_after_ms, environment);
        }
        self.acknowledge(batch.to, end, environment.log, out);
        // Batches are sized before compression.
        self.batch_sizer.record_latency(HEADER_BYTES as u64 + batch.to.since(batch.from), took_ms);
        self.succeeded();
        if !receipt.repeat {
            // A duplicate's receipt proves ownership, but not that nothing was written after the original.
            self.waiters.confirm_ownership(self.round);
        }
    }

    fn on_append_unknown(
        &mut self,
        response: &Answer<Written>,
        body_bytes: u64,
        took_ms: u64,
        environment: &mut Environment<'_>,
    ) {
        let mut gives_up = false;
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.maybe_applied = true;
            let has_stalled = response.cause() == Some(Cause::NoResponse)
                && took_ms >= STALLED_MS
                && body_bytes > super::pace::BATCH_BYTES_FLOOR;
            in_flight.stalled_attempts = if has_stalled { in_flight.stalled_attempts + 1 } else { 0 };
            gives_up = in_flight.stalled_attempts >= STALLED_ATTEMPTS_MAX;
        }
        if gives_up {
            // This batch is too large to get through. The next claim shows whether it was applied after all.
            self.batch_sizer.stalled(body_bytes);
            self.claim_again(0, false);
        }
        self.on_unknown_outcome(response, environment);
    }

    fn on_append_rejected(
        &mut self,
        batch: PreparedBatch,
        body_bytes: u64,
        producer: ProducerRejection,
        response: &Answer<Written>,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        match producer {
            ProducerRejection::EpochClosed { by: ClosedBy::Claim, epoch, closed } => {
                if closed.epoch == batch.epoch && closed.seq >= batch.seq {
                    let end = batch.stream_offset.0 + body_bytes;
                    self.acknowledge(batch.to, highwater_base::Offset(end), environment.log, out);
                }
                let text = format!("another process claimed the database's stream under epoch {epoch}");
                self.stop(self.reset_reason(StopCode::Fenced, &text), out);
            }
            ProducerRejection::StaleEpoch { epoch } => {
                let text = format!("another process claimed the database's stream under epoch {epoch}");
                self.stop(self.reset_reason(StopCode::Fenced, &text), out);
            }
            ProducerRejection::KeyConflict { epoch } => {
                let text = format!("another process writes under this database's epoch {epoch}");
                self.stop(self.reset_reason(StopCode::Fenced, &text), out);
            }
            ProducerRejection::EpochClosed { by: ClosedBy::History, .. } => {
                let text = "the server was restored or lost data since the last acknowledged commit";
                self.stop(self.reset_reason(StopCode::History, text), out);
            }
            ProducerRejection::Expired { epoch } => {
                // The server has expired our producer state. The check before the claim shows whether others wrote
                // since.
                self.claim_again(epoch, true);
                self.retry(response.describe(), response.retry_after_ms, environment);
            }
            ProducerRejection::SeqGap { expected, .. } if expected < batch.seq => {
                let text = format!(
                    "server_lost_data: the server expects sequence number {expected} but had acknowledged {}; the \
                     local files are kept",
                    batch.seq - 1
                );
                self.probe_then(Some(text), environment);
            }
            ProducerRejection::SeqGap { .. } | ProducerRejection::EpochNotClaimed => {
                self.probe_then(Some(response.describe()), environment);
            }
        }
    }

    /// Rebuilds a smaller batch under the same key if every attempt was rejected. Otherwise a claim must first show
    /// whether one was applied.
    fn too_large(
        &mut self,
        rejection: &Rejection,
        response: &Answer<Written>,
        body_bytes: u64,
        environment: &mut Environment<'_>,
    ) {
        if !self.batch_sizer.too_large(body_bytes, rejection.request_bytes_max) {
            return self.block(Condition::RequestTooLarge, response.describe(), response.retry_after_ms, environment);
        }
        if self.in_flight.as_ref().is_some_and(|in_flight| in_flight.maybe_applied) {
            self.claim_again(0, false);
        } else {
            self.in_flight = None;
        }
        self.retry(response.describe(), response.retry_after_ms, environment);
    }

    /// Abandons the current epoch, and claims one above `floor`.
    pub(super) fn claim_again(&mut self, floor: u64, expired: bool) {
        let mut attempt = ClaimAttempt::new(self.gap());
        attempt.floor = floor;
        attempt.expired = expired;
        self.state = State::Claiming(Box::new(attempt));
    }

    /// Handles a linearizable read at our acknowledged end, which serves `synced()` when nothing is pending.
    pub(super) fn on_ownership_reply(
        &mut self,
        token: TokenId,
        response: &Answer<ReadResponse>,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        let Some(chunk) = self.read_result(token, response, environment, out) else { return };
        if chunk.body.is_empty() && chunk.next == self.stream_end {
            self.succeeded();
            self.waiters.confirm_ownership(self.round);
            return;
        }
        if matches!(self.state, State::Unclaimed) {
            // The rival may be the claim of an earlier process of this database. The check that precedes a claim determines
            // that.
            return self.claim_again(0, false);
        }
        let (code, what) = match opening(&chunk.body) {
            Opening::Ours(claim) => (StopCode::Fenced, format!("the claim of epoch {}", claim.epoch)),
            _ => (StopCode::ForeignWrite, "bytes that this process did not write".to_owned()),
        };
        self.stop(
            self.reset_reason(code, &format!("{what} at offset {}, after this database's commits", self.stream_end)),
            out,
        );
    }

    /// Builds the reason for a reset (a permanent stop), with advice for the operator.
    pub(super) fn reset_reason(&self, code: StopCode, what: &str) -> StopReason {
        let advice = match code {
            // The stream was replaced or rolled back, so acknowledged commits may exist only in these files.
            StopCode::History => {
                "keep the local files, which may have commits that the stream lost. Compare with `highwater db \
                 verify`, then continue from them with `highwater db rejoin`, or run `highwater db restore` to another path"
            }
            StopCode::Recreated => {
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
