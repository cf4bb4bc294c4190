//! Settles leases: acks, nacks, snoozes, dead-letters, releases or extends received messages. The primary checks the
//! lease tokens, and every replica applies the logged outcomes.

use super::{Handled, Machine};
use crate::api::{Response, Settle};
use crate::crashes::{self, Blame, LEASE_EXPIRED};
use crate::delivery::{Hold, Lease};
use crate::details::Detail;
use crate::error::Error;
use crate::record::{Operation, Settlement};

const STALE: Settlement = Settlement::Decided(false);

/// The state that hides a message while this settlement is in the log but not applied.
pub(super) fn hold_while_logged(how: &Settle) -> Hold {
    if *how == Settle::Ack { Hold::Acking } else { Hold::Failing }
}

impl Machine {
    pub(super) fn settle(&mut self, number: u64, operations: Vec<(String, Settle)>) -> Handled {
        let mut settlements = Vec::with_capacity(operations.len());
        for (token, how) in operations {
            let settlement = self.settle_one(number, &token, how, &settlements);
            settlements.push(settlement);
        }
        self.respond_or_log(number, settlements)
    }

    fn respond_or_log(&self, number: u64, settlements: Vec<Settlement>) -> Handled {
        let decided = settlements.iter().map(|settlement| match settlement {
            Settlement::Decided(result) => Some(*result),
            Settlement::Logged { .. } => None,
        });
        match decided.collect() {
            Some(results) => Handled::Respond(Response::Settled(results)),
            None => Handled::Propose(self.record(&self.queues[&number].stored.name, Operation::Settle(settlements))),
        }
    }

    /// `earlier` are the settlements of the same request.
    fn settle_one(&mut self, number: u64, token: &str, how: Settle, earlier: &[Settlement]) -> Settlement {
        let Some((id, delivery)) = self.tokens.verify(number, token) else { return STALE };
        let queue = &self.queues[&number];
        let takes_earlier_token = matches!(how, Settle::SetVisibility(_)) && !queue.stored.settings.ordered;
        let lease = queue.delivery.leases.get(&id).copied();
        let Some(lease) = lease.filter(|lease| lease.delivery == delivery || takes_earlier_token) else {
            return Settlement::Decided(how == Settle::Ack && self.tokens.was_acked(delivery));
        };
        let hold_in_request = earlier.iter().find_map(|settlement| match settlement {
            Settlement::Logged { id: other, how, .. } if *other == id => Some(hold_while_logged(how)),
            _ => None,
        });
        let hold = hold_in_request.unwrap_or(lease.hold);
        let must_run = lease.strict && how == Settle::Ack;
        let is_current = match hold {
            Hold::Until(end) => !must_run || self.monotonic < end,
            Hold::Lapsed if must_run => false,
            Hold::Lapsed => self.chunks.detail(id).is_some_and(|detail| {
                // Another message may have taken its place in flight.
                let restarts = matches!(how, Settle::Extend(_) | Settle::SetVisibility(1..));
                let is_over_limit = restarts && (queue.is_saturated() || queue.is_group_saturated(&detail));
                !is_over_limit && !queue.is_blocked(id, &detail)
            }),
            // A repeated ack is logged again, so that its response waits for the same confirmation.
            Hold::Acking => how == Settle::Ack,
            Hold::Failing | Hold::Exhausted | Hold::Expiring => false,
        };
        if !is_current {
            return STALE;
        }
        // The count without this delivery. A lease that ran out has already counted its attempt.
        let attempts = if hold == Hold::Lapsed { lease.attempts } else { lease.attempts.saturating_sub(1) };
        // Without this, a job that always fails late would never use up its last attempt.
        let with_delivery = lease.attempts + u64::from(lease.blame.is_refunded);
        let blame = Blame { is_refunded: false, ..lease.blame };
        match how {
            Settle::Snooze(_) => return Settlement::Logged { id, attempts, how },
            Settle::Release => {
                self.tokens.void(delivery);
                self.change_lease(number, id, |lease| Lease {
                    delivery: 0,
                    attempts,
                    hold: Hold::Lapsed,
                    blame,
                    ..lease
                });
            }
            Settle::Lapse | Settle::SetVisibility(0) => self.lapse(number, id),
            Settle::Extend(seconds) | Settle::SetVisibility(seconds) => {
                let hold = Hold::Until(self.monotonic + seconds * 1_000);
                let is_shared = matches!(how, Settle::Extend(_)) && token.ends_with(crashes::SHARED_TOKEN_SUFFIX);
                let blame = blame.extended(self.monotonic.saturating_sub(lease.delivered_at), is_shared);
                self.change_lease(number, id, |lease| Lease { attempts: with_delivery, hold, blame, ..lease });
            }
            how => return Settlement::Logged { id, attempts: with_delivery, how },
        }
        Settlement::Decided(true)
    }

    /// Ends a lease whose time has run out. That costs an attempt, unless another job may have crashed its worker.
    pub(super) fn expire_lease(&mut self, number: u64, id: u64) {
        let (queue, chunks) = self.volatile(number);
        let Lease { attempts, blame, hold, delivered_at, .. } = queue.delivery.leases[&id];
        let Hold::Until(end) = hold else { unreachable!("only a running lease has a deadline") };
        let has_company = queue.delivery.share_crash(id);
        let is_suspect =
            || chunks.detail(id).is_some_and(|detail| crashes::is_suspect(attempts, detail.reason.as_deref()));
        let is_last_retry = crashes::is_last_retry(attempts, queue.stored.settings.max_attempts);
        if blame.is_excused(has_company) && (is_last_retry || is_suspect()) {
            let blame = blame.excused(end.saturating_sub(delivered_at));
            self.change_lease(number, id, |lease| Lease { attempts: attempts - 1, hold: Hold::Lapsed, blame, ..lease });
        } else {
            self.lapse(number, id);
        }
    }

    /// Ends a lease, and counts its attempt.
    pub(super) fn lapse(&mut self, number: u64, id: u64) {
        let queue = self.volatile(number).0;
        let attempts = queue.delivery.leases[&id].attempts;
        queue.delivery.unlogged_attempts.insert(id, attempts);
        let hold = if attempts >= queue.stored.settings.max_attempts { Hold::Exhausted } else { Hold::Lapsed };
        self.set_hold(number, id, hold);
    }

    pub(super) fn ack_by_id(&self, number: u64, epoch: u64, id: u64) -> Result<Handled, Error> {
        if epoch != self.epoch {
            return Err(Error::StaleToken);
        }
        let queue = &self.queues[&number];
        // In an ordered queue, a message that this primary has delivered is acked only with its token.
        let has_lease = |id: u64| {
            let lease = queue.delivery.leases.get(&id);
            lease.is_some_and(|lease| lease.deliveries > 0 || matches!(lease.hold, Hold::Until(_)))
        };
        let settlement = match self.find_message(number, id) {
            // It may have been dead-lettered or redriven since the caller found it.
            Err(_) => Settlement::Decided(self.locate(number, id).is_err()),
            Ok(id) if queue.stored.settings.ordered && has_lease(id) => STALE,
            Ok(id) => Settlement::Logged { id, attempts: 0, how: Settle::Ack },
        };
        Ok(self.respond_or_log(number, vec![settlement]))
    }

    pub(super) fn apply_settlements(&mut self, number: u64, settlements: Vec<Settlement>) -> Response {
        let mut results = Vec::with_capacity(settlements.len());
        for settlement in settlements {
            let result = match settlement {
                Settlement::Decided(result) => result,
                Settlement::Logged { id, attempts, how } => self.apply_settlement(number, id, attempts, how),
            };
            results.push(result);
        }
        Response::Settled(results)
    }

    fn apply_settlement(&mut self, number: u64, id: u64, attempts: u64, how: Settle) -> bool {
        let Some(detail) = self.detail_in(number, id) else {
            // An ack of a message that is gone has had its effect.
            return how == Settle::Ack && self.chunks.detail(id).is_none();
        };
        match self.queues[&number].delivery.hold(id) {
            Hold::Acking if how == Settle::Ack => {
                // The token is not voided, so the ack can be repeated.
                self.volatile(number).0.delivery.set_lease(id, &detail, None);
            }
            Hold::Failing => self.void_lease(id, &detail),
            _ => {}
        }
        let attempts = attempts.max(detail.attempts);
        match how {
            Settle::Ack => {
                self.edit(number).stored.acked += 1;
                self.replace(id, None);
            }
            Settle::Nack { delay_seconds, reason } => {
                let delay_seconds =
                    delay_seconds.unwrap_or(self.queues[&number].stored.settings.retry_seconds(attempts));
                let not_before = self.meta.time + delay_seconds * 1_000;
                self.fail(id, Detail { attempts, not_before, reason: reason.map(Box::from), ..detail });
            }
            Settle::Snooze(seconds) => {
                self.replace(id, Some(Detail { attempts, not_before: self.meta.time + seconds * 1_000, ..detail }));
            }
            Settle::DeadLetter(reason) => {
                self.give_up(id, Detail { attempts, reason: reason.map(Box::from), ..detail });
            }
            Settle::Release | Settle::Extend(_) | Settle::Lapse | Settle::SetVisibility(_) => {}
        }
        true
    }

    /// Records the attempts of leases that ran out.
    pub(super) fn count_attempts(&mut self, number: u64, attempts: Vec<(u64, u64)>) {
        for (id, attempts) in attempts {
            let Some(detail) = self.detail_in(number, id).filter(|detail| !detail.is_dead()) else { continue };
            let lease = self.queues[&number].delivery.leases.get(&id);
            if lease.is_some_and(|lease| lease.hold == Hold::Exhausted && lease.attempts <= attempts) {
                self.void_lease(id, &detail);
            }
            let attempts = attempts.max(detail.attempts);
            self.fail(id, Detail { attempts, reason: Some(LEASE_EXPIRED.into()), ..detail });
        }
    }

    /// Records a failed attempt. After the last one the message is dead.
    fn fail(&mut self, id: u64, detail: Detail) {
        let is_last = detail.attempts >= self.queues[&detail.queue].stored.settings.max_attempts;
        if is_last {
            self.give_up(id, detail);
        } else {
            self.replace(id, Some(detail));
        }
    }

    /// Makes a message a dead letter.
    fn give_up(&mut self, id: u64, detail: Detail) {
        self.note_dropped(detail.queue, &[id]);
        let dead = self.dead_letter(detail);
        self.replace(id, Some(dead));
    }
}
