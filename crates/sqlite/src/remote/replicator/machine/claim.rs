//! Takes ownership of the stream by appending a claim, which starts a higher producer epoch and fences the old owner.
//!
//! The gap, the stream's bytes after our last acknowledged write, must hold only our own writes. It is checked before
//! the claim, and whatever arrived just ahead of the claim is checked afterwards.

use super::gap::{ForeignWrite, Gap};
use super::types::{Condition, Reply, Request};
use super::{Action, Environment, Machine, State};
use crate::formats::batch::{Claim, HEADER_BYTES, NONCE_BYTES, Opening, opening};
use crate::local::engine::{ClaimWon, StopCode};
use highwater_base::{Offset, limits};
use highwater_client::{
    Answer, Cause, ClosedBy, Head, Outcome, ProducerRejection, ReadResponse, Receipt, TokenId, Written,
};

/// The encoded size of a claim.
const CLAIM_BYTES: u64 = (HEADER_BYTES + 2 * NONCE_BYTES) as u64;

/// A claim in preparation.
#[derive(Debug)]
pub(super) struct ClaimAttempt {
    step: Step,
    gap: Gap,
    /// The end of the stream, according to its metadata.
    reported_end: Offset,
    /// The claim must be above this epoch.
    pub(super) floor: u64,
    /// The server had expired our producer state.
    pub(super) expired: bool,
    claim: Option<Claim>,
    /// Some attempt of this claim ended without a definite rejection.
    maybe_applied: bool,
    /// The number (`Machine::round`) of the request that won the claim. It proves ownership only to callers that began
    /// to wait before that request was sent.
    round: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Request the stream's head.
    Head,
    /// Read the stream's first bytes (its *opening*), to check that it holds a Highwater database.
    FirstBytes,
    /// Read what follows our acknowledged end, before claiming.
    Gap,
    /// Claim.
    Claim,
    /// After a successful claim, read what arrived between our end and the claim.
    RecheckGap(Receipt),
}

impl ClaimAttempt {
    pub(super) fn new(gap: Gap) -> Self {
        Self {
            step: Step::Head,
            gap,
            reported_end: Offset(0),
            floor: 0,
            expired: false,
            claim: None,
            maybe_applied: false,
            round: 0,
        }
    }
}

impl Machine {
    /// A reader for the bytes after our acknowledged end.
    pub(super) fn gap(&self) -> Gap {
        Gap::new(self.stream_end, self.acknowledged, self.lineage, self.epoch)
    }

    pub(super) fn next_claim_request(&mut self, environment: &mut Environment<'_>) -> Option<Request> {
        let State::Claiming(attempt) = &mut self.state else { return None };
        if attempt.step == Step::FirstBytes && (self.opening_seen || attempt.reported_end == Offset(0)) {
            attempt.step = Step::Gap;
        }
        if attempt.step == Step::Gap && attempt.gap.complete(attempt.reported_end) {
            attempt.step = Step::Claim;
        }
        Some(match attempt.step {
            Step::Head => Request::Head,
            Step::FirstBytes => Request::Opening,
            Step::Gap => gap_request(&attempt.gap, attempt.reported_end),
            Step::RecheckGap(receipt) => {
                gap_request(&attempt.gap, receipt.range.map_or(attempt.reported_end, |(start, _)| start))
            }
            Step::Claim => {
                let claim = attempt.claim.unwrap_or_else(|| {
                    let epoch = self.epoch.max(attempt.floor).max(attempt.gap.epoch()) + 1;
                    Claim::with_random_nonce(epoch, self.lineage, self.acknowledged_lsn, self.note, environment.random)
                });
                attempt.claim = Some(claim);
                Request::Claim(claim)
            }
        })
    }

    /// Handles metadata that matches our stream and cluster.
    pub(super) fn on_matching_head(&mut self, head: &Head, environment: &mut Environment<'_>, out: &mut Vec<Action>) {
        self.retries.is_stream_closed = head.closed;
        if head.closed {
            return self.block(Condition::Rejected, "the stream is closed to writes".to_owned(), None, environment);
        }
        if head.next < self.stream_end {
            let text = format!(
                "server_lost_data: the stream ends at {}, although the server acknowledged everything up to {}; the local \
                 files are kept",
                head.next, self.stream_end
            );
            return self.block(Condition::Rejected, text, None, environment);
        }
        if head.retained > self.stream_end {
            let text = format!("another machine has written to the stream, which now starts at {}", head.retained);
            return self.stop(self.reset_reason(StopCode::Fenced, &text), out);
        }
        // Retention removed the first bytes, but this incarnation holds our commits.
        self.opening_seen |= head.retained > Offset(0);
        // No other application appends to a stream in a bucket.
        self.opening_seen |= !self.transport.has_server;
        if let Some(probe) = self.probe.take() {
            match probe.fallback_error {
                Some(fallback_error) => self.block(Condition::Rejected, fallback_error, None, environment),
                // The backoff has already elapsed before the probe, so retry the failed request immediately.
                None => self.retries.retry_at = None,
            }
            return;
        }
        self.batch_sizer.advertise(head.request_bytes_max);
        let State::Claiming(attempt) = &mut self.state else { return };
        attempt.reported_end = head.next;
        attempt.step = Step::FirstBytes;
        // The bound is generous: our batches since `meta` was synced, and claims of processes that died right after them.
        if head.next.since(self.stream_end) > 2 * limits::READ_BYTES_MAX {
            let text = format!(
                "the stream ends at {}, far past this database's last commit at {}",
                head.next, self.stream_end
            );
            let code = if attempt.expired { StopCode::Expired } else { StopCode::Fenced };
            self.stop(self.reset_reason(code, &text), out);
        }
    }

    pub(super) fn on_opening_reply(
        &mut self,
        token: TokenId,
        response: &Answer<ReadResponse>,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        // The first bytes are lost for good, but this incarnation holds our commits. Only its owner can repair it.
        let is_lost = response.cause() == Some(Cause::Damaged) && !self.transport.has_replicas;
        if is_lost && self.stream_end > Offset(0) {
            self.opening_seen = true;
            return;
        }
        let Some(chunk) = self.read_result(token, response, environment, out) else { return };
        let State::Claiming(attempt) = &mut self.state else { return };
        let cut_short = (chunk.body.len() as u64) < CLAIM_BYTES.min(attempt.reported_end.0);
        match opening(&chunk.body) {
            Opening::Ours(_) => {
                attempt.step = Step::Gap;
                self.opening_seen = true;
            }
            _ if cut_short => self.retry("the stream's first bytes could not be read".to_owned(), None, environment),
            Opening::Empty | Opening::Foreign(_) => {
                let text = "the stream does not hold a Highwater database; it was not modified".to_owned();
                self.block(Condition::Rejected, text, None, environment);
            }
        }
    }

    pub(super) fn on_gap_reply(
        &mut self,
        token: TokenId,
        response: &Answer<ReadResponse>,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        let Some(chunk) = self.read_result(token, response, environment, out) else { return };
        let State::Claiming(attempt) = &mut self.state else { return };
        if chunk.body.is_empty() {
            // The stream's metadata says that there are bytes here.
            return self.retry("the end of the stream could not be read".to_owned(), None, environment);
        }
        let won = match attempt.step {
            Step::RecheckGap(receipt) => Some(receipt),
            _ => None,
        };
        let end = won.and_then(|receipt| receipt.range).map_or(attempt.reported_end, |(start, _)| start);
        let wanted = usize::try_from(end.since(attempt.gap.next())).unwrap_or(usize::MAX);
        let log = environment.log;
        match attempt.gap.push(&chunk.body[..chunk.body.len().min(wanted)], &|at, bytes| log.holds(at, bytes)) {
            Ok(None) => {}
            Ok(Some(foreign)) => return self.on_foreign_write(&foreign, out),
            Err(error) => {
                self.reread_head();
                return self.retry(format!("local: {error}"), None, environment);
            }
        }
        if attempt.gap.next() == end && !attempt.gap.complete(end) {
            let what = "a fragment that is not a valid batch".to_owned();
            let foreign = ForeignWrite { code: StopCode::ForeignWrite, offset: attempt.gap.next().0, what };
            return self.on_foreign_write(&foreign, out);
        }
        if let (Some(receipt), true) = (won, attempt.gap.complete(end)) {
            self.become_owner(&receipt, environment, out);
        } else if won.is_none() && attempt.gap.complete(end) {
            self.skip_needless_claim(environment, out);
        }
    }

    /// If the stream ends with our own batches and nothing follows them in the log, there is nothing to send.
    /// These files may be a copy of a running owner's, which a claim would fence.
    fn skip_needless_claim(&mut self, environment: &mut Environment<'_>, out: &mut Vec<Action>) {
        let State::Claiming(attempt) = &self.state else { return };
        let sent = attempt.gap.sent();
        let batches = attempt.gap.batches();
        let ends_the_stream = batches > 0 && attempt.gap.epoch() == 0 && attempt.claim.is_none();
        if self.claims_when_idle || !ends_the_stream || sent != environment.log.confirmed_end() {
            return;
        }
        let stream_end = attempt.reported_end;
        self.state = State::Unclaimed;
        self.wanted = false;
        let first_seq = self.in_flight.as_ref().map_or(self.next_seq, |in_flight| in_flight.batch.seq);
        self.next_seq = first_seq + batches - 1;
        self.acknowledge(sent, stream_end, environment.log, out);
        self.succeeded();
    }

    pub(super) fn on_claim_reply(
        &mut self,
        claim: Claim,
        token: TokenId,
        reply: Reply,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        let Reply::Written { answer: response, .. } = reply else { return self.on_unexpected_reply(environment) };
        let State::Claiming(attempt) = &mut self.state else { return };
        match &response.outcome {
            Outcome::Done(Written::Receipt(receipt))
                if receipt.incarnation == self.incarnation && receipt.epoch == claim.epoch =>
            {
                let receipt = *receipt;
                attempt.round = self.round;
                self.on_claim_receipt(&receipt, environment, out);
            }
            Outcome::Done(_) | Outcome::Unknown => {
                attempt.maybe_applied = true;
                self.on_unknown_outcome(&response, environment);
            }
            Outcome::Redirected => self.on_redirect(&response, environment),
            Outcome::Refused(rejection) => match rejection.producer {
                Some(ProducerRejection::EpochClosed { by: ClosedBy::History, .. }) => {
                    self.probe_then(Some(response.describe()), environment);
                }
                Some(
                    ProducerRejection::EpochClosed { epoch, .. }
                    | ProducerRejection::StaleEpoch { epoch }
                    | ProducerRejection::KeyConflict { epoch }
                    | ProducerRejection::Expired { epoch },
                ) => {
                    // Another claim was faster, or our epoch is outdated. Check who owns it before claiming a higher
                    // one.
                    attempt.floor = attempt.floor.max(epoch);
                    self.reread_head();
                    self.retry(response.describe(), response.retry_after_ms, environment);
                }
                Some(ProducerRejection::SeqGap { .. } | ProducerRejection::EpochNotClaimed) => {
                    self.probe_then(Some(response.describe()), environment);
                }
                None if response.cause() == Some(Cause::TooLarge) => {
                    self.block(Condition::RequestTooLarge, response.describe(), response.retry_after_ms, environment);
                }
                None => self.on_rejection(token, &response, environment, out),
            },
        }
    }

    /// Handles a successful claim. The bytes between our end and the claim show whether another owner wrote first.
    fn on_claim_receipt(&mut self, receipt: &Receipt, environment: &mut Environment<'_>, out: &mut Vec<Action>) {
        let State::Claiming(attempt) = &mut self.state else { return };
        let (Some((start, end)), 0) = (receipt.range, receipt.seq) else {
            let text = "another process wrote to the stream with this database's producer ID";
            return self.stop(self.reset_reason(StopCode::Fenced, text), out);
        };
        if end.since(start) != CLAIM_BYTES || start.0 < attempt.gap.next().0 {
            let text = format!(
                "server_lost_data: the claim landed at {start}, although the stream was seen to reach {}; the local files \
                 are kept",
                attempt.gap.next()
            );
            self.reread_head();
            return self.block(Condition::Rejected, text, None, environment);
        }
        if attempt.gap.complete(start) {
            self.become_owner(receipt, environment, out);
        } else {
            attempt.step = Step::RecheckGap(*receipt);
        }
    }

    /// Completes a claim, once everything before it is known to be ours.
    fn become_owner(&mut self, receipt: &Receipt, environment: &mut Environment<'_>, out: &mut Vec<Action>) {
        let State::Claiming(attempt) = &self.state else { return };
        let Some((_, end)) = receipt.range else { return };
        let round = attempt.round;
        if let Some(in_flight) = self.in_flight.take() {
            let applied_by_receipt = receipt
                .closed
                .filter(|closed| closed.epoch == in_flight.batch.epoch)
                .map(|closed| closed.seq >= in_flight.batch.seq);
            if applied_by_receipt.is_some_and(|applied| applied != (attempt.gap.batches() > 0)) {
                self.in_flight = Some(in_flight);
                let text = "server_lost_data: the server's record of our last batch and the stream's bytes disagree; the \
                            local files are kept";
                self.reread_head();
                return self.block(Condition::Rejected, text.to_owned(), None, environment);
            }
        }
        self.acknowledged = attempt.gap.sent();
        // The claim makes readers discard a partly sent record, so send it again from its first byte.
        let resume = environment.log.record_start(self.acknowledged).unwrap_or(self.acknowledged);
        self.acknowledged = resume;
        self.acknowledged_lsn = environment.log.lsn_below(resume).unwrap_or(self.acknowledged_lsn);
        self.stream_end = end;
        self.epoch = receipt.epoch;
        self.next_seq = 1;
        self.state = State::Owner;
        out.push(Action::SaveClaim(ClaimWon { epoch: receipt.epoch, stream_end: end, resume, next_seq: 1 }));
        self.succeeded();
        if !receipt.repeat {
            self.waiters.confirm_ownership(round);
        }
    }

    fn on_foreign_write(&mut self, foreign: &ForeignWrite, out: &mut Vec<Action>) {
        let State::Claiming(attempt) = &self.state else { return };
        let code = if attempt.expired { StopCode::Expired } else { foreign.code };
        let text = format!("{} at offset {}, after this database's commits", foreign.what, foreign.offset);
        self.stop(self.reset_reason(code, &text), out);
    }

    /// Restarts the claim from the metadata check.
    pub(super) fn reread_head(&mut self) {
        let gap = self.gap();
        if let State::Claiming(attempt) = &mut self.state {
            attempt.step = Step::Head;
            attempt.gap = gap;
            attempt.claim = None;
            attempt.maybe_applied = false;
        }
    }

    /// Before a wait, during which others may write, restarts from the metadata check. A claim that may have been
    /// applied is repeated unchanged instead.
    pub(super) fn reread_head_unless_claimed(&mut self) {
        if let State::Claiming(attempt) = &self.state
            && !attempt.maybe_applied
            && !matches!(attempt.step, Step::RecheckGap(_))
        {
            self.reread_head();
        }
    }
}

/// Requests the next unread bytes of the gap, up to `end`.
fn gap_request(gap: &Gap, end: Offset) -> Request {
    let at = gap.next();
    Request::Tail { at, bytes_max: end.since(at).min(limits::READ_BYTES_MAX) }
}
