//! Finds events that a relay's cursor passes although they never arrive: expired ones, and those whose numbers were
//! issued twice after a rollback.
//!
//! Anyone can subscribe with any cursor, so every finding needs the configured relay's own report.

use super::{Check, Health, Phase, Response, Startup, Verdict};
use crate::account::AccountId;
use crate::relay::Local;
use crate::relay::audit::Audit;
use crate::relay::subscriptions::Sent;
use crate::state::State;
use std::ops::RangeInclusive;

impl Health {
    /// Compares a response with what the firehose can have sent. [`Self::checked`] must follow.
    pub fn observe(&mut self, state: &State, sent: Sent, check: Check<'_>) {
        let oldest = state.events.oldest().filter(|oldest| oldest.ordinal > 0);
        let expired_through = oldest.map_or(0, |oldest| oldest.seq.0.saturating_sub(1));
        self.observe_firehose(state, expired_through, sent, check);
    }

    /// Counts the accounts that the relay should have. Call it before [`Self::checked`].
    pub fn expect_accounts(&mut self, state: &State) {
        self.introduction.expect_accounts(crate::boot::live(state).count() as u64);
    }

    /// The comparison of revisions with this relay.
    pub fn audit(&mut self) -> &mut Audit {
        &mut self.audit
    }

    /// The last event that the relay has passed, if its commits are to be compared.
    #[must_use]
    pub fn cursor_to_audit(&self) -> Option<u64> {
        let is_reading = self.fault().is_none() && self.ahead_at.is_none() && self.introduction.is_known();
        Some(self.cursor.seq().filter(|_| is_reading)?.min(self.newest))
    }

    /// The account to compare now. A startup dials no relay, so an interrupted audit waits for a subscriber.
    pub fn account_to_audit(&mut self, local: Local, is_active: impl Fn(AccountId) -> bool) -> Option<AccountId> {
        let account = self.audit.next_account(local.now, is_active)?;
        (self.last_check != Response::NoCursor || local.subscribed && self.is_audit_interrupted()).then_some(account)
    }

    /// Whether a restart or a failed check has left confirmed commits uncompared. The relay may have dropped them.
    pub(super) fn is_audit_interrupted(&self) -> bool {
        self.verdict == Verdict::Current && self.last_check == Response::NoCursor && self.audit.is_pending()
    }

    /// The erased or inactive account to look up now. That can lead to an event, so neither a startup nor a subscriber
    /// allows it.
    #[must_use]
    pub fn erasure_to_look_up(&self, now: u64) -> Option<AccountId> {
        self.audit.erasures.next_account(now).filter(|_| self.phase == Phase::Active)
    }

    pub(crate) fn observe_firehose(&mut self, state: &State, expired_through: u64, sent: Sent, check: Check<'_>) {
        let (_, Some(cursor)) = check.status_and_cursor() else { return };
        if cursor > state.sequence.ceiling() {
            return;
        }
        if cursor > expired_through && self.has_unconfirmed_through(state, expired_through) {
            self.introduction.missed_events();
        }
        self.note_lost_data(check);
        let (Startup::Unreported { ceiling } | Startup::Reported { ceiling }) = self.startup else { return };
        if cursor <= ceiling {
            return;
        }
        self.startup = Startup::Settled;
        if self.ahead_at.is_some() || sent.replayed_after <= ceiling {
            return;
        }
        if sent.joins == 0 {
            // No subscriber was sent the first event since startup, so only a lost run can have given this cursor.
            self.found_rollback(cursor.min(sent.replayed_after));
        } else {
            // It can have read only without its cursor, so it has lost its data.
            self.introduction.missed_events();
        }
    }

    /// The events around the startup that a reported cursor has newly passed. Before [`Self::observe`], the caller
    /// gives their commits to [`crate::relay::rollback::is_confirmed`].
    #[must_use]
    pub fn events_to_verify(&self, check: Check<'_>) -> Option<RangeInclusive<u64>> {
        let (last, cursor) = self.cursor.seq().zip(check.status_and_cursor().1)?;
        (last < cursor && self.startup != Startup::Settled && self.ahead_at.is_none()).then(|| last + 1..=cursor)
    }

    /// A subscription that resumes above this cursor waits for a check. It may be the relay after a rollback, and the
    /// next commits would replace the lost revisions that prove it.
    #[must_use]
    pub fn unverified_cursor(&self) -> Option<u64> {
        self.cursor.seq().filter(|_| matches!(self.startup, Startup::Unreported { .. }))
    }

    /// The relay has skipped events up to `cursor`, because a lost run had used their numbers.
    pub fn found_rollback(&mut self, cursor: u64) {
        self.ahead_at = self.ahead_at.max(Some(cursor));
    }

    /// Takes a check that a subscriber prompted. `rejected` is its cursor, if that got `FutureCursor`. It may be a
    /// stranger, so this causes no event, and no fault on an idle server.
    pub fn subscriber_checked(&mut self, local: Local, rejected: Option<u64>, check: Check<'_>) {
        self.prompt();
        self.find_ahead(local, check);
        self.note_lost_data(check);
        // Writes may have passed the cursor since it was rejected.
        if check.status_and_cursor() == (Some("idle"), rejected) {
            self.ahead_at = self.ahead_at.max(rejected);
        }
    }

    pub(super) fn find_ahead(&mut self, local: Local, check: Check<'_>) {
        let (_, cursor) = check.status_and_cursor();
        if let (Some(_), Startup::Unreported { ceiling }) = (cursor, self.startup) {
            self.startup = Startup::Reported { ceiling };
        }
        self.ahead_at = self.ahead_at.max(cursor.filter(|cursor| *cursor > local.seq));
    }

    /// A relay that has lost its data subscribes without a cursor, and is sent every account instead.
    fn note_lost_data(&mut self, check: Check<'_>) {
        let (_, cursor) = check.status_and_cursor();
        let count = if let Check::Reported(report) = check { report.accounts } else { None };
        if self.introduction.is_new() || self.introduction.has_lost_data(cursor, count) {
            self.startup = Startup::Settled;
        }
    }

    /// Whether the relay has yet to confirm an event up to `seq`.
    fn has_unconfirmed_through(&self, state: &State, seq: u64) -> bool {
        // A restore announces the accounts above its floor, which replaces the earlier events.
        let floor = state.sequence.floor;
        let confirmed = match (self.verdict, self.cursor.seq()) {
            (Verdict::Current, Some(1..)) => self.newest,
            (_, Some(last @ 1..)) => last,
            // A restore deletes the stored cursor.
            (Verdict::Unanswered, None) if floor > 0 => floor,
            _ => return false,
        };
        confirmed.max(floor) < seq
    }
}
