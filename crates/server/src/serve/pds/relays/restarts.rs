//! Checks the relays at a clean stop, and when a subscription may show what a restart has changed.

use super::requests::HostStatus;
use super::{Relay, Relays};
use highwater_base::{Clock as _, Lock as _};
use highwater_node::data_dir::rehearsal;
use highwater_pds::relay::introduction::Introduction;
use highwater_pds::relay::rollback;
use highwater_xrpc::Context;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

/// How long the relays may delay a stop. It covers a status check and a lookup or two.
const FINAL_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

impl Relays {
    /// Lets the relays confirm the last writes, which the next startup would otherwise report as a problem.
    pub(crate) async fn check_before_stop(self: &Arc<Self>, context: &Arc<Context>) {
        let newest = self.host.state(|state| state.sequence.durable);
        let (running, mut finished) = tokio::sync::mpsc::channel::<()>(1);
        for (index, relay) in self.relays.iter().enumerate() {
            if rehearsal::check().is_err() || !relay.lock_state().health.needs_final_check(newest) {
                continue;
            }
            let (this, context, running) = (Arc::clone(self), Arc::clone(context), running.clone());
            // The runtime would wait for a blocking task, and so for a silent relay.
            std::thread::spawn(move || {
                this.final_check(&this.relays[index], &context);
                drop(running);
            });
        }
        drop(running);
        let _elapsed = tokio::time::timeout(FINAL_CHECK_TIMEOUT, finished.recv()).await;
    }

    fn final_check(&self, relay: &Relay, context: &Context) {
        let _checking = relay.checking.locked();
        self.check(relay, context, self.local(false), false);
        let Some(cursor) = relay.lock_state().health.begin_stop() else { return };
        self.look_up_unconfirmed(relay, cursor, false);
        let health = relay.lock_state().health.clone();
        self.store(&relay.url, &health);
    }

    /// Makes subscriptions that may be a relay's after a rollback wait for a check. Call it before the first request.
    pub(crate) fn hold_subscriptions(&self, context: &Context) {
        for mut state in self.relays.iter().map(Relay::lock_state) {
            let cursor = state.health.unverified_cursor().filter(|_| rehearsal::check().is_ok());
            state.holds = cursor.map(|cursor| context.hold_subscriptions_above(cursor));
        }
    }

    /// Finds out whether a cursor that is held, or that got `FutureCursor`, is this relay's from a lost run.
    pub(super) fn check_subscribers_cursors(&self, relay: &Relay, context: &Context) {
        let rejected = context.future_cursor();
        let mut state = relay.lock_state();
        if state.health.unverified_cursor().is_none() {
            state.holds = None;
        }
        let held = Vec::from_iter(state.holds.iter().flat_map(Receiver::try_iter));
        let is_rejection_due = state.future_checks.is_due(self.clock.monotonic(), rejected);
        drop(state);
        if is_rejection_due {
            let response = self.check_for_subscriber(relay, context, Some(rejected));
            relay.lock_state().future_checks.checked(self.clock.monotonic(), rejected, response.check());
        } else if !held.is_empty() {
            self.check_for_subscriber(relay, context, None);
        }
    }

    /// Any subscriber can prompt this check, so its failure does not affect the relay's health.
    pub(super) fn check_for_subscriber(&self, relay: &Relay, context: &Context, rejected: Option<u64>) -> HostStatus {
        let response = self.host_status(relay);
        let unverified = relay.lock_state().health.unverified_cursor();
        let rollback = unverified.and_then(|_| self.find_rollback(relay, &response));
        let local = self.local(context.subscribers() > 0);
        drop(self.update(relay, |health| {
            self.host.state(|state| health.expect_accounts(state));
            health.subscriber_checked(local, rejected, response.check());
            if let Some(cursor) = rollback {
                health.found_rollback(cursor);
            }
        }));
        response
    }

    /// The relay's cursor, if lookups show that it has skipped commits because of a rollback.
    pub(super) fn find_rollback(&self, relay: &Relay, response: &HostStatus) -> Option<u64> {
        let events = relay.lock_state().health.events_to_verify(response.check())?;
        self.rollback_among(relay, events)
    }

    /// The same, for `events` that end at its cursor.
    pub(super) fn rollback_among(&self, relay: &Relay, events: RangeInclusive<u64>) -> Option<u64> {
        let cursor = *events.end();
        let accounts = self.host.state(|state| Introduction::default().owed_accounts(state));
        let look_up = |account| {
            let read_row = || self.host.state(|state| state.accounts.get(&account).cloned());
            let lookup = self.repo_status(relay, read_row()?.did.as_str()).ok()?;
            Some((lookup, read_row()?.head.map(|head| head.rev)))
        };
        rollback::is_confirmed(&self.host.first_commits(events), &accounts, look_up).then_some(cursor)
    }
}
