//! Taking ownership: check the stream, claim it, and check it again.

use super::gap::{Foreign, Gap};
use super::types::{Condition, Reply, Request};
use super::{Action, Environment, Machine, State};
use crate::batch::{Claim, HEADER_BYTES, NONCE_BYTES, Opening, opening};
use crate::engine::{ClaimWon, StopCode};
use highwater_base::{Offset, limits};
use highwater_client::{Answer, ClosedBy, Head, Outcome, Piece, ProducerRejection, Receipt, TokenId, Written};

/// The encoded size of a claim.
const CLAIM_BYTES: u64 = (HEADER_BYTES + 2 * NONCE_BYTES) as u64;

/// A claim in preparation.
#[derive(Debug)]
pub(super) struct Prepare {
    step: Step,
    gap: Gap,
    /// The end of the stream, according to its metadata.
    tail: Offset,
    /// The claim must be above this epoch.
    pub(super) floor: u64,
    /// The server had forgotten our epoch.
    pub(super) expired: bool,
    claim: Option<Claim>,
    /// Some attempt of this claim ended without a definite rejection.
    maybe_applied: bool,
    /// The number of the claim's last request.
    round: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Request the stream's head.
    Head,
    /// Read the stream's first bytes.
    Opening,
    /// Read what follows our acknowledged end, before claiming.
    Gap,
    /// Claim.
    Claim,
    /// After a successful claim, read what arrived between our end and the claim.
    Closing(Receipt),
}

impl Prepare {
    pub(super) fn new(gap: Gap) -> Self {
        Self {
            step: Step::Head,
            gap,
            tail: Offset(0),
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

    pub(super) fn next_of_claim(&mut self, environment: &mut Environment<'_>) -> Option<Request> {
        let State::Claiming(prepare) = &mut self.state else { return None };
        if prepare.step == Step::Opening && (self.opening_seen || prepare.tail == Offset(0)) {
            prepare.step = Step::Gap;
        }
        if prepare.step == Step::Gap && prepare.gap.complete(prepare.tail) {
            prepare.step = Step::Claim;
        }
        Some(match prepare.step {
            Step::Head => Request::Head,
            Step::Opening => Request::Opening,
            Step::Gap => tail(&prepare.gap, prepare.tail),
            Step::Closing(receipt) => tail(&prepare.gap, receipt.range.map_or(prepare.tail, |(start, _)| start)),
            Step::Claim => {
                let claim = prepare.claim.unwrap_or_else(|| {
                    let epoch = self.epoch.max(prepare.floor).max(prepare.gap.epoch()) + 1;
                    Claim::draw(epoch, self.lineage, self.acknowledged_lsn, self.note, environment.random)
                });
                prepare.claim = Some(claim);
                Request::Claim(claim)
            }
        })
    }

    /// Handles metadata that matches our stream and cluster.
    pub(super) fn head_seen(&mut self, head: &Head, environment: &mut Environment<'_>, out: &mut Vec<Action>) {
        if head.closed {
            let text = "the stream is closed to writes".to_owned();
            return self.block(Condition::Rejected, text, None, environment);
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
            let text = format!("another owner has written to the stream, which now starts at {}", head.retained);
            return self.stop(self.reset(StopCode::Fenced, &text), out);
        }
        // Retention removed the first bytes, but this incarnation holds our commits.
        self.opening_seen |= head.retained > Offset(0);
        if let Some(probe) = self.probe.take() {
            match probe.verdict {
                Some(verdict) => self.block(Condition::Rejected, verdict, None, environment),
                // The backoff came before the probe.
                None => self.trouble.retry_at = None,
            }
            return;
        }
        self.sizing.advertise(head.request_bytes_max);
        let State::Claiming(prepare) = &mut self.state else { return };
        prepare.tail = head.next;
        prepare.step = Step::Opening;
        // The bound is generous: our batches since `meta` was synced, and claims of processes that died right after them.
        if head.next.since(self.stream_end) > 2 * limits::READ_BYTES_MAX {
            let text = format!(
                "the stream ends at {}, far past this database's last commit at {}",
                head.next, self.stream_end
            );
            let code = if prepare.expired { StopCode::Expired } else { StopCode::Fenced };
            self.stop(self.reset(code, &text), out);
        }
    }

    pub(super) fn opening_answered(
        &mut self,
        token: TokenId,
        answer: &Answer<Piece>,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        let Some(chunk) = self.chunk(token, answer, environment, out) else { return };
        let State::Claiming(prepare) = &mut self.state else { return };
        let cut_short = (chunk.body.len() as u64) < CLAIM_BYTES.min(prepare.tail.0);
        match opening(&chunk.body) {
            Opening::Ours(_) => {
                prepare.step = Step::Gap;
                self.opening_seen = true;
            }
            _ if cut_short => self.retry("the stream's first bytes could not be read".to_owned(), None, environment),
            Opening::Empty | Opening::Foreign(_) => {
                let text = "the stream does not hold a Highwater database; it was not modified".to_owned();
                self.block(Condition::Rejected, text, None, environment);
            }
        }
    }

    pub(super) fn gap_answered(
        &mut self,
        token: TokenId,
        answer: &Answer<Piece>,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        let Some(chunk) = self.chunk(token, answer, environment, out) else { return };
        let State::Claiming(prepare) = &mut self.state else { return };
        if chunk.body.is_empty() {
            // The head promised bytes here.
            return self.retry("the end of the stream could not be read".to_owned(), None, environment);
        }
        let won = match prepare.step {
            Step::Closing(receipt) => Some(receipt),
            _ => None,
        };
        let end = won.and_then(|receipt| receipt.range).map_or(prepare.tail, |(start, _)| start);
        let wanted = usize::try_from(end.since(prepare.gap.next())).unwrap_or(usize::MAX);
        let log = environment.log;
        match prepare.gap.push(&chunk.body[..chunk.body.len().min(wanted)], &|at, bytes| log.holds(at, bytes)) {
            Ok(None) => {}
            Ok(Some(foreign)) => return self.foreign(&foreign, out),
            Err(error) => {
                self.reread_head();
                return self.retry(format!("local: {error}"), None, environment);
            }
        }
        if prepare.gap.next() == end && !prepare.gap.complete(end) {
            let what = "a fragment that is not a valid batch".to_owned();
            let foreign = Foreign { code: StopCode::ForeignWrite, offset: prepare.gap.next().0, what };
            return self.foreign(&foreign, out);
        }
        if let (Some(receipt), true) = (won, prepare.gap.complete(end)) {
            self.won(&receipt, environment, out);
        } else if won.is_none() && prepare.gap.complete(end) {
            self.skip_needless_claim(environment, out);
        }
    }

    /// If the stream ends with our own batches and nothing follows them in the log, there is nothing to send.
    /// These files may be a copy of a running owner's, which a claim would fence.
    fn skip_needless_claim(&mut self, environment: &mut Environment<'_>, out: &mut Vec<Action>) {
        let State::Claiming(prepare) = &self.state else { return };
        let sent = prepare.gap.sent();
        let batches = prepare.gap.batches();
        let ends_the_stream = batches > 0 && prepare.gap.epoch() == 0 && prepare.claim.is_none();
        if self.claims_when_idle || !ends_the_stream || sent != environment.log.confirmed_end() {
            return;
        }
        let stream_end = prepare.tail;
        self.state = State::Unclaimed;
        self.wanted = false;
        let first_seq = self.in_flight.as_ref().map_or(self.next_seq, |in_flight| in_flight.sealed.seq);
        self.next_seq = first_seq + batches - 1;
        self.acknowledge(sent, stream_end, environment.log, out);
        self.succeeded();
    }

    pub(super) fn claim_answered(
        &mut self,
        claim: Claim,
        token: TokenId,
        reply: Reply,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        let Reply::Written { answer, .. } = reply else { return self.misdelivered(environment) };
        let State::Claiming(prepare) = &mut self.state else { return };
        match &answer.outcome {
            Outcome::Done(Written::Receipt(receipt))
                if receipt.incarnation == self.incarnation && receipt.epoch == claim.epoch =>
            {
                let receipt = *receipt;
                prepare.round = self.round;
                self.claimed(&receipt, environment, out);
            }
            Outcome::Done(_) | Outcome::Unknown => {
                prepare.maybe_applied = true;
                self.unknown(&answer, environment);
            }
            Outcome::Redirected => self.redirected(&answer, environment),
            Outcome::Refused(rejection) => match rejection.producer {
                Some(ProducerRejection::EpochClosed { by: ClosedBy::History, .. }) => {
                    self.probe_then(Some(answer.describe()), environment);
                }
                Some(
                    ProducerRejection::EpochClosed { epoch, .. }
                    | ProducerRejection::StaleEpoch { epoch }
                    | ProducerRejection::KeyConflict { epoch }
                    | ProducerRejection::Expired { epoch },
                ) => {
                    // Another claim was faster, or our epoch is outdated. Check who owns it before claiming a higher
                    // one.
                    prepare.floor = prepare.floor.max(epoch);
                    self.reread_head();
                    self.retry(answer.describe(), answer.retry_after_ms, environment);
                }
                Some(ProducerRejection::SeqGap { .. } | ProducerRejection::EpochNotClaimed) => {
                    self.probe_then(Some(answer.describe()), environment);
                }
                None if rejection.status == 413 => {
                    self.block(Condition::RequestTooLarge, answer.describe(), answer.retry_after_ms, environment);
                }
                None => self.refused(rejection, token, &answer, environment, out),
            },
        }
    }

    /// Handles a successful claim. The bytes between our end and the claim show whether another owner wrote first.
    fn claimed(&mut self, receipt: &Receipt, environment: &mut Environment<'_>, out: &mut Vec<Action>) {
        let State::Claiming(prepare) = &mut self.state else { return };
        let (Some((start, end)), 0) = (receipt.range, receipt.seq) else {
            let text = "another process wrote to the stream with this database's producer ID";
            return self.stop(self.reset(StopCode::Fenced, text), out);
        };
        if end.since(start) != CLAIM_BYTES || start.0 < prepare.gap.next().0 {
            let text = format!(
                "server_lost_data: the claim landed at {start}, although the stream was seen to reach {}; the local files \
                 are kept",
                prepare.gap.next()
            );
            self.reread_head();
            return self.block(Condition::Rejected, text, None, environment);
        }
        if prepare.gap.complete(start) {
            self.won(receipt, environment, out);
        } else {
            prepare.step = Step::Closing(*receipt);
        }
    }

    /// Everything before the claim is ours.
    fn won(&mut self, receipt: &Receipt, environment: &mut Environment<'_>, out: &mut Vec<Action>) {
        let State::Claiming(prepare) = &self.state else { return };
        let Some((_, end)) = receipt.range else { return };
        let round = prepare.round;
        if let Some(in_flight) = self.in_flight.take() {
            let by_pair = receipt
                .closed
                .filter(|closed| closed.epoch == in_flight.sealed.epoch)
                .map(|closed| closed.seq >= in_flight.sealed.seq);
            if by_pair.is_some_and(|applied| applied != (prepare.gap.batches() > 0)) {
                self.in_flight = Some(in_flight);
                let text = "server_lost_data: the server's record of our last batch and the stream's bytes disagree; the \
                            local files are kept";
                self.reread_head();
                return self.block(Condition::Rejected, text.to_owned(), None, environment);
            }
        }
        self.acknowledged = prepare.gap.sent();
        // The claim voids a partly sent record, so send it again from its first byte.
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
            self.waiters.prove(round);
        }
    }

    fn foreign(&mut self, foreign: &Foreign, out: &mut Vec<Action>) {
        let State::Claiming(prepare) = &self.state else { return };
        let code = if prepare.expired { StopCode::Expired } else { foreign.code };
        let text = format!("{} at offset {}, after this database's commits", foreign.what, foreign.offset);
        self.stop(self.reset(code, &text), out);
    }

    /// Restarts the claim from the metadata check.
    pub(super) fn reread_head(&mut self) {
        let gap = self.gap();
        if let State::Claiming(prepare) = &mut self.state {
            prepare.step = Step::Head;
            prepare.gap = gap;
            prepare.claim = None;
            prepare.maybe_applied = false;
        }
    }

    /// Before a wait, during which others may write, restarts from the metadata check. A claim that may have been
    /// applied is repeated unchanged instead.
    pub(super) fn reread_head_unless_claimed(&mut self) {
        if let State::Claiming(prepare) = &self.state
            && !prepare.maybe_applied
            && !matches!(prepare.step, Step::Closing(_))
        {
            self.reread_head();
        }
    }
}

fn tail(gap: &Gap, end: Offset) -> Request {
    let at = gap.next();
    Request::Tail { at, bytes_max: end.since(at).min(limits::READ_BYTES_MAX) }
}
