//! Makes the lookups that `highwater_pds::relay::audit` and `highwater_pds::relay::erasures` schedule.

use super::{Relay, Relays};
use highwater_base::{Clock as _, Lock as _};
use highwater_pds::AccountId;
use highwater_pds::account::Position;
use highwater_pds::relay::delivery::Lookup;
use highwater_xrpc::Context;

impl Relays {
    /// Compares at most one account with the relay.
    pub(super) fn audit(&self, relay: &Relay, context: &Context) {
        let local = self.local(context.subscribers() > 0);
        let Some(cursor) = relay.lock_state().health.cursor_to_audit() else { return };
        let events = relay.lock_state().health.audit().events_to_scan(cursor);
        if let Some(events) = events {
            let commits = self.host.last_commits(events);
            relay.lock_state().health.audit().passed(local.now, cursor, &commits);
        }
        let mut relay_state = relay.lock_state();
        let health = &mut relay_state.health;
        let lacked_commits = health.audit().lacks_commits();
        let next = self.host.state(|state| {
            let is_active = |id| state.accounts.get(&id).is_some_and(|row| row.position() == Some(Position::Active));
            let account = health.account_to_audit(local, is_active)?;
            Some((account, state.accounts.get(&account)?.did.clone()))
        });
        let has_changed = health.audit().lacks_commits() != lacked_commits;
        drop(relay_state);
        if let Some((account, did)) = next {
            self.compare(relay, account, did.as_str());
        } else if has_changed {
            self.store_latest(relay);
        }
    }

    /// Looks up at most one erased or inactive account, and repeats its status if the relay has missed it.
    pub(super) fn compare_erasure(&self, relay: &Relay) {
        let Some(account) = relay.lock_state().health.erasure_to_look_up(self.clock.monotonic()) else { return };
        let Some(row) = self.host.state(|state| state.accounts.get(&account).cloned()) else { return };
        let lookup = self.repo_status(relay, row.did.as_str()).unwrap_or_else(|why| Lookup::Failed(why.to_string()));
        let mut relay_state = relay.lock_state();
        let erasures = relay_state.health.audit().erasures();
        let is_missed = self.host.state(|state| erasures.looked_up(self.clock.monotonic(), state, &row, &lookup));
        drop(relay_state);
        if is_missed {
            match self.host.correct_status(account).wait() {
                Ok(()) => relay.lock_state().health.audit().erasures().repeated(account),
                Err(error) => {
                    tracing::warn!(event = "resync_failed", relay = relay.url, %error, "cannot repeat an erasure; retrying");
                }
            }
        }
        self.store_latest(relay);
    }

    fn store_latest(&self, relay: &Relay) {
        let _checking = relay.checking.locked();
        let health = relay.lock_state().health.clone();
        self.store(&relay.url, &health);
    }

    fn compare(&self, relay: &Relay, account: AccountId, did: &str) {
        let lookup = self.repo_status(relay, did).unwrap_or_else(|why| Lookup::Failed(why.to_string()));
        let now = self.clock.monotonic();
        // The search for a rollback comes first, so that the status never shows the wrong remedy.
        let mut preview = relay.lock_state().health.clone();
        let events = preview.audit().looked_up(now, account, &lookup).filter(|_| !preview.is_idle());
        let rollback = events.and_then(|events| self.rollback_among(relay, events));
        let _checking = relay.checking.locked();
        drop(self.update(relay, |health| {
            health.audit().looked_up(now, account, &lookup);
            if let Some(cursor) = rollback {
                health.found_rollback(cursor);
            }
        }));
    }
}
