//! Dispatches the replicator's replies, and handles the errors that all kinds of request share.
//!
//! A failure leads to a retry with backoff, a probe (a check of the stream's metadata that may explain it), or a block
//! (slow retries, for a condition that needs an operator).

use super::types::{Condition, Reply, Request};
use super::{Action, Environment, Machine, Probe, State, pace};
use crate::local::engine::StopCode;
use highwater_client::{Answer, Cause, Head, HeadAnswer, Outcome, PROTOCOL, ReadResponse, TokenId};

/// Consecutive redirects after which the condition is reported.
const REDIRECTS_MAX: u32 = 3;

/// Failed attempts after which a 2xx without a receipt leads to an identity check.
const UNPROVEN_MAX: u32 = 2;

impl Machine {
    pub(super) fn on_reply(
        &mut self,
        request: Request,
        token: TokenId,
        reply: Reply,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        if let Reply::Local(cause) = reply {
            return self.retry(format!("local: {cause}"), None, environment);
        }
        match (request, reply) {
            (Request::Head, Reply::Head(response)) => self.on_head_reply(token, &response, environment, out),
            (Request::Opening, Reply::Read(response)) => self.on_opening_reply(token, &response, environment, out),
            (Request::Tail { .. }, Reply::Read(response)) => match self.state {
                State::Owner | State::Unclaimed => self.on_ownership_reply(token, &response, environment, out),
                _ => self.on_gap_reply(token, &response, environment, out),
            },
            (Request::Claim(claim), reply) => self.on_claim_reply(claim, token, reply, environment, out),
            (Request::Append(batch), reply) => self.on_append_reply(batch, token, reply, environment, out),
            _ => self.on_unexpected_reply(environment),
        }
    }

    /// Handles a reply of the wrong kind. This is a driver bug, and the outcome is unknown.
    pub(super) fn on_unexpected_reply(&mut self, environment: &mut Environment<'_>) {
        self.retry("local: unexpected reply type".to_owned(), None, environment);
    }

    fn on_head_reply(
        &mut self,
        token: TokenId,
        HeadAnswer { identity, answer: response }: &HeadAnswer,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        let missing = matches!(response.cause(), Some(Cause::NotFound | Cause::Gone));
        let describes_a_stream = match response.cause() {
            None => true,
            // A web page, for example.
            Some(Cause::Unrecognized) => identity.is_none(),
            Some(_) => missing,
        };
        if describes_a_stream {
            match identity {
                // The database was bound here, so this may be a private stream that is hidden from unauthorized
                // callers.
                None if missing => return self.block_after_probe(Condition::Forbidden, response, environment),
                None => return self.block_after_probe(Condition::NoServerIdentity, response, environment),
                Some(identity) if identity.protocol != PROTOCOL => {
                    return self.block_after_probe(Condition::ProtocolMismatch, response, environment);
                }
                Some(identity) if identity.cluster_id != self.cluster_id => {
                    return self.block_after_probe(Condition::WrongCluster, response, environment);
                }
                Some(_) if missing => return self.block_after_probe(Condition::Rejected, response, environment),
                Some(_) => {}
            }
        }
        match &response.outcome {
            Outcome::Done(head) if head.incarnation == self.incarnation => {
                let head = head.clone();
                self.on_matching_head(&head, environment, out);
            }
            Outcome::Done(head) => {
                let (code, text) = self.incarnation_mismatch(head);
                self.stop(self.reset_reason(code, text), out);
            }
            Outcome::Redirected => self.on_redirect(response, environment),
            Outcome::Unknown => self.on_unknown_outcome(response, environment),
            Outcome::Refused(_) => match response.cause() {
                Some(Cause::Unauthorized | Cause::PaymentRequired | Cause::Forbidden | Cause::Unavailable) => {
                    self.on_rejection(token, response, environment, out);
                }
                // Another probe would get the same response.
                _ => self.block_after_probe(Condition::Rejected, response, environment),
            },
        }
    }

    fn incarnation_mismatch(&self, head: &Head) -> (StopCode, &'static str) {
        match head.previous {
            Some((previous, _)) if previous == self.incarnation => {
                (StopCode::History, "the stream's history changed after a server restore or data loss")
            }
            _ => (StopCode::Recreated, "the stream was deleted and created again"),
        }
    }

    /// Returns the data of a successful read, or handles its failure.
    pub(super) fn read_result(
        &mut self,
        token: TokenId,
        response: &Answer<ReadResponse>,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) -> Option<ReadResponse> {
        match &response.outcome {
            Outcome::Done(chunk) if chunk.incarnation == self.incarnation => return Some(chunk.clone()),
            Outcome::Done(_) => self.probe_then(None, environment),
            Outcome::Redirected => self.on_redirect(response, environment),
            Outcome::Unknown => self.on_unknown_outcome(response, environment),
            Outcome::Refused(_) => self.on_rejection(token, response, environment, out),
        }
        None
    }

    /// Handles a generic rejection. The caller has already handled producer and size errors.
    pub(super) fn on_rejection<T>(
        &mut self,
        token: TokenId,
        response: &Answer<T>,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        let text = response.describe();
        match response.cause() {
            Some(Cause::Unauthorized) => {
                out.push(Action::RereadToken);
                if self.retries.rejected_token.replace(token) == Some(token) {
                    self.block(Condition::Unauthorized, text, response.retry_after_ms, environment);
                } else {
                    self.retry(text, response.retry_after_ms, environment);
                }
            }
            Some(Cause::PaymentRequired) => {
                self.block(Condition::PaymentRequired, text, response.retry_after_ms, environment)
            }
            Some(Cause::Forbidden) => self.block(Condition::Forbidden, text, response.retry_after_ms, environment),
            // The request is fine if the incarnation ID is still ours.
            Some(Cause::Replaced | Cause::BeyondEnd) => self.probe_then(None, environment),
            Some(Cause::Unavailable) => self.retry(text, response.retry_after_ms, environment),
            _ => self.probe_then(Some(text), environment),
        }
    }

    /// Handles a response that leaves the outcome unknown. That includes a login page's redirects, which still count as
    /// redirects.
    pub(super) fn on_unknown_outcome<T>(&mut self, response: &Answer<T>, environment: &mut Environment<'_>) {
        match response.cause() {
            Some(Cause::Redirected) => self.on_redirect(response, environment),
            // Repeated success without a receipt may come from something that is not the server.
            None | Some(Cause::Unrecognized) if self.retries.attempts >= UNPROVEN_MAX => {
                self.retry(response.describe(), response.retry_after_ms, environment);
                self.probe.get_or_insert(Probe { fallback_error: None });
            }
            _ => self.retry(response.describe(), response.retry_after_ms, environment),
        }
    }

    pub(super) fn on_redirect<T>(&mut self, response: &Answer<T>, environment: &mut Environment<'_>) {
        let redirects = self.retries.redirects + 1;
        let text = format!("received a redirect ({}); redirects are not followed", response.describe());
        if redirects >= REDIRECTS_MAX {
            self.block(Condition::Redirected, text, response.retry_after_ms, environment);
        } else {
            self.retry(text, response.retry_after_ms, environment);
        }
        self.retries.redirects = redirects;
    }

    /// Probes the stream's metadata next. `fallback_error` is reported if the probe explains nothing.
    pub(super) fn probe_then(&mut self, fallback_error: Option<String>, environment: &mut Environment<'_>) {
        let held = self.retries.condition;
        let cause = fallback_error.clone().unwrap_or_else(|| "unexpected incarnation ID or end offset".to_owned());
        self.retry(cause, None, environment);
        // Keep the current condition until the probe returns, so that the status does not flicker.
        self.retries.condition = held.or(self.retries.condition);
        self.probe = Some(Probe { fallback_error });
    }

    /// Retries the request with backoff.
    pub(super) fn retry(&mut self, cause: String, retry_after_ms: Option<u64>, environment: &mut Environment<'_>) {
        let attempts = self.retries.attempts.saturating_add(1);
        let wait = pace::backoff_ms(attempts, retry_after_ms, environment.random);
        self.record_failure(Condition::Retrying, cause, attempts, wait, environment.now_ms);
    }

    /// Retries the request slowly, for a condition that needs an operator.
    pub(super) fn block(
        &mut self,
        condition: Condition,
        cause: String,
        retry_after_ms: Option<u64>,
        environment: &mut Environment<'_>,
    ) {
        let attempts = self.retries.attempts.saturating_add(1);
        let wait = pace::blocked_ms(self.transport, self.retries.refusals, retry_after_ms);
        self.retries.refusals = self.retries.refusals.saturating_add(1);
        self.record_failure(condition, cause, attempts, wait, environment.now_ms);
        self.reread_head_unless_claimed();
    }

    fn block_after_probe(&mut self, condition: Condition, response: &Answer<Head>, environment: &mut Environment<'_>) {
        // The probe explained the rejection, so the first successful probe ends the block.
        if let Some(probe) = &mut self.probe {
            probe.fallback_error = None;
        }
        let text = match condition {
            Condition::WrongCluster => {
                "the server belongs to a different cluster than this database was bound to".to_owned()
            }
            _ => response.describe(),
        };
        self.block(condition, text, response.retry_after_ms, environment);
    }

    fn record_failure(&mut self, condition: Condition, cause: String, attempts: u32, wait_ms: u64, now_ms: u64) {
        let since = match self.retries.condition {
            Some((same, since)) if same == condition => since,
            _ => now_ms,
        };
        self.retries.condition = Some((condition, since));
        self.retries.attempts = attempts;
        self.retries.retry_at = Some(now_ms.saturating_add(wait_ms));
        self.retries.last_error = cause;
        // Only consecutive redirects count. The redirect handler keeps its own count.
        self.retries.redirects = 0;
    }
}
