//! Error handling that all kinds of request share.

use super::types::{Condition, Reply, Request};
use super::{Action, Environment, Machine, Probe, State, pace};
use crate::engine::StopCode;
use highwater_client::{Answer, Head, HeadAnswer, Outcome, PROTOCOL, Piece, Refusal, TokenId};

/// Consecutive redirects after which the condition is reported.
const REDIRECTS_MAX: u32 = 3;

/// Failed attempts after which a 2xx without a receipt leads to an identity check.
const UNPROVEN_MAX: u32 = 2;

impl Machine {
    pub(super) fn answered(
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
            (Request::Head, Reply::Head(answer)) => self.head_answered(token, &answer, environment, out),
            (Request::Opening, Reply::Read(answer)) => self.opening_answered(token, &answer, environment, out),
            (Request::Tail { .. }, Reply::Read(answer)) => match self.state {
                State::Owner | State::Unclaimed => self.proof_answered(token, &answer, environment, out),
                _ => self.gap_answered(token, &answer, environment, out),
            },
            (Request::Claim(claim), reply) => self.claim_answered(claim, token, reply, environment, out),
            (Request::Append(sealed), reply) => self.append_answered(sealed, token, reply, environment, out),
            _ => self.misdelivered(environment),
        }
    }

    /// Handles a reply of the wrong kind. This is a driver bug, and the outcome is unknown.
    pub(super) fn misdelivered(&mut self, environment: &mut Environment<'_>) {
        self.retry("local: unexpected reply type".to_owned(), None, environment);
    }

    fn head_answered(
        &mut self,
        token: TokenId,
        HeadAnswer { identity, answer }: &HeadAnswer,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        let speaks_for_a_stream = match &answer.outcome {
            Outcome::Done(_) => true,
            Outcome::Refused(rejection) => matches!(rejection.status, 404 | 410),
            // A web page, for example.
            _ => identity.is_none() && (200..300).contains(&answer.status),
        };
        if speaks_for_a_stream {
            let missing = answer.status >= 400;
            match identity {
                // The database was bound here, so this may be a private stream that is hidden from unauthorized
                // callers.
                None if missing => return self.block_after_probe(Condition::Forbidden, answer, environment),
                None => return self.block_after_probe(Condition::NoServerIdentity, answer, environment),
                Some(identity) if identity.protocol != PROTOCOL => {
                    return self.block_after_probe(Condition::ProtocolMismatch, answer, environment);
                }
                Some(identity) if identity.cluster_id != self.cluster_id => {
                    return self.block_after_probe(Condition::WrongCluster, answer, environment);
                }
                Some(_) if missing => return self.block_after_probe(Condition::Rejected, answer, environment),
                Some(_) => {}
            }
        }
        match &answer.outcome {
            Outcome::Done(head) if head.incarnation == self.incarnation => {
                let head = head.clone();
                self.head_seen(&head, environment, out);
            }
            Outcome::Done(head) => {
                let (code, text) = self.other_history(head);
                self.stop(self.reset(code, text), out);
            }
            Outcome::Redirected => self.redirected(answer, environment),
            Outcome::Unknown => self.unknown(answer, environment),
            Outcome::Refused(rejection) => self.refused(rejection, token, answer, environment, out),
        }
    }

    fn other_history(&self, head: &Head) -> (StopCode, &'static str) {
        match head.previous {
            Some((previous, _)) if previous == self.incarnation => {
                (StopCode::History, "the stream's history changed after a server restore or data loss")
            }
            _ => (StopCode::Recreated, "the stream was deleted and created again"),
        }
    }

    /// Returns the data of a successful read, or handles its failure.
    pub(super) fn chunk(
        &mut self,
        token: TokenId,
        answer: &Answer<Piece>,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) -> Option<Piece> {
        match &answer.outcome {
            Outcome::Done(chunk) if chunk.incarnation == self.incarnation => return Some(chunk.clone()),
            Outcome::Done(_) => self.probe_then(None, environment),
            Outcome::Redirected => self.redirected(answer, environment),
            Outcome::Unknown => self.unknown(answer, environment),
            Outcome::Refused(rejection) => self.refused(rejection, token, answer, environment, out),
        }
        None
    }

    /// Handles a generic rejection. The caller has already handled producer and size errors.
    pub(super) fn refused<T>(
        &mut self,
        rejection: &Refusal,
        token: TokenId,
        answer: &Answer<T>,
        environment: &mut Environment<'_>,
        out: &mut Vec<Action>,
    ) {
        let text = answer.describe();
        match rejection.status {
            401 => {
                out.push(Action::RereadToken);
                if self.trouble.refused_token.replace(token) == Some(token) {
                    self.block(Condition::Unauthorized, text, answer.retry_after_ms, environment);
                } else {
                    self.retry(text, answer.retry_after_ms, environment);
                }
            }
            402 => self.block(Condition::PaymentRequired, text, answer.retry_after_ms, environment),
            403 => self.block(Condition::Forbidden, text, answer.retry_after_ms, environment),
            // The request is fine if the incarnation ID is still ours.
            412 | 416 => self.probe_then(None, environment),
            408 | 429 | 500..=599 => self.retry(text, answer.retry_after_ms, environment),
            _ => self.probe_then(Some(text), environment),
        }
    }

    /// Handles a response that leaves the outcome unknown. That includes a login page's redirects, which still count as
    /// redirects.
    pub(super) fn unknown<T>(&mut self, answer: &Answer<T>, environment: &mut Environment<'_>) {
        match answer.status {
            301..=303 => self.redirected(answer, environment),
            // Repeated success without a receipt may come from something that is not the server.
            200..=299 if self.trouble.attempts >= UNPROVEN_MAX => {
                self.retry(answer.describe(), answer.retry_after_ms, environment);
                self.probe.get_or_insert(Probe { verdict: None });
            }
            _ => self.retry(answer.describe(), answer.retry_after_ms, environment),
        }
    }

    pub(super) fn redirected<T>(&mut self, answer: &Answer<T>, environment: &mut Environment<'_>) {
        let redirects = self.trouble.redirects + 1;
        let text = format!("received a redirect ({}); redirects are not followed", answer.describe());
        if redirects >= REDIRECTS_MAX {
            self.block(Condition::Redirected, text, answer.retry_after_ms, environment);
        } else {
            self.retry(text, answer.retry_after_ms, environment);
        }
        self.trouble.redirects = redirects;
    }

    /// Probes the stream's metadata next. `verdict` is reported if the probe explains nothing.
    pub(super) fn probe_then(&mut self, verdict: Option<String>, environment: &mut Environment<'_>) {
        let held = self.trouble.condition;
        let cause = verdict.clone().unwrap_or_else(|| "unexpected incarnation ID or end offset".to_owned());
        self.retry(cause, None, environment);
        // Keep the current condition until the probe returns, so that the status does not flicker.
        self.trouble.condition = held.or(self.trouble.condition);
        self.probe = Some(Probe { verdict });
    }

    /// Retries the request with backoff.
    pub(super) fn retry(&mut self, cause: String, retry_after_ms: Option<u64>, environment: &mut Environment<'_>) {
        let attempts = self.trouble.attempts.saturating_add(1);
        let wait = pace::backoff_ms(attempts, retry_after_ms, environment.random);
        self.troubled(Condition::Retrying, cause, attempts, wait, environment.now_ms);
    }

    /// Retries the request every 30 seconds, for a condition that needs an operator.
    pub(super) fn block(
        &mut self,
        condition: Condition,
        cause: String,
        retry_after_ms: Option<u64>,
        environment: &mut Environment<'_>,
    ) {
        let attempts = self.trouble.attempts.saturating_add(1);
        self.troubled(condition, cause, attempts, pace::blocked_ms(retry_after_ms), environment.now_ms);
        self.reread_head_unless_claimed();
    }

    fn block_after_probe(&mut self, condition: Condition, answer: &Answer<Head>, environment: &mut Environment<'_>) {
        // The probe explained the rejection, so the first healthy one ends the block.
        self.probe = self.probe.take().map(|_| Probe { verdict: None });
        let text = match condition {
            Condition::WrongCluster => {
                "the server belongs to a different cluster than this database was bound to".to_owned()
            }
            _ => answer.describe(),
        };
        self.block(condition, text, answer.retry_after_ms, environment);
    }

    fn troubled(&mut self, condition: Condition, cause: String, attempts: u32, wait_ms: u64, now_ms: u64) {
        let since = match self.trouble.condition {
            Some((same, since)) if same == condition => since,
            _ => now_ms,
        };
        self.trouble.condition = Some((condition, since));
        self.trouble.attempts = attempts;
        self.trouble.retry_at = Some(now_ms.saturating_add(wait_ms));
        self.trouble.last_error = cause;
        // Only consecutive redirects count. The redirect handler keeps its own count.
        self.trouble.redirects = 0;
    }
}
