//! Finds events that a relay's cursor passes although they never arrive: expired ones, and those whose numbers were
//! issued twice after a rollback.
//!
//! Anyone can subscribe with any cursor, so every finding needs the configured relay's own report.

use super::{Check, Doubt, Firehose, Health, Phase, Verdict};
use crate::relay::{Local, SETTLE_MS};
use crate::state::State;

impl Health {
    /// Takes this server's state after a response, before [`Self::checked`]. `lowest_cursor` is the lowest of any
    /// accepted subscription since startup: 0 for one without a cursor, and `u64::MAX` if there has been none.
    pub fn observe(&mut self, state: &State, lowest_cursor: u64) {
        let oldest = state.events.oldest().filter(|oldest| oldest.ordinal > 0);
        let expired_through = oldest.map_or(0, |oldest| oldest.seq.0.saturating_sub(1));
        self.observe_firehose(expired_through, lowest_cursor);
        self.firehose.floor = state.sequence.floor;
        self.introduction.expect_accounts(crate::boot::live(state).count() as u64, state.sequence.durable);
    }

    pub(crate) fn observe_firehose(&mut self, expired_through: u64, lowest_cursor: u64) {
        self.firehose.expired_through = expired_through;
        self.firehose.unsent_through = lowest_cursor;
    }

    /// Whether to call `getHostStatus` and [`Self::future_cursor_checked`] now. `cursor` is the last one that got
    /// `FutureCursor`, or 0. The next writes may pass it, so this does not wait for their check.
    #[must_use]
    pub fn needs_future_cursor_check(&self, now: u64, cursor: u64) -> bool {
        cursor != self.firehose.future_cursor && now >= self.firehose.check_from && self.ahead_at.is_none()
    }

    /// Takes that check. A stranger may have prompted it, so it causes no event, and no fault on an idle server.
    pub fn future_cursor_checked(&mut self, local: Local, cursor: u64, check: Check<'_>) {
        self.firehose.future_cursor = cursor;
        self.firehose.check_from = local.now + SETTLE_MS;
        self.rejected_cursor = Some(cursor);
        self.find_rollback(local, check);
        self.is_prompted |= self.ahead_at.is_some() && self.phase != Phase::Active;
    }

    /// Records a cursor that the relay cannot have got from this server's events.
    pub(super) fn find_rollback(&mut self, local: Local, check: Check<'_>) {
        let (status, Some(cursor)) = check.status_and_cursor() else {
            // This relay may never report a cursor, and has a notice for that.
            if self.verdict == Verdict::Unknown(Doubt::Unreported) {
                self.rejected_cursor = None;
            }
            return;
        };
        let rejected = self.rejected_cursor.take();
        let unsent = cursor.min(self.firehose.unsent_through);
        if cursor > local.seq || rejected == Some(cursor) && status == Some("idle") {
            self.ahead_at = self.ahead_at.max(Some(cursor));
        } else if self.firehose.started_at.is_some_and(|start| unsent > start) {
            self.ahead_at = self.ahead_at.or(Some(unsent));
        }
    }

    /// Whether the relay has moved to `cursor` over events that expired before it confirmed them.
    pub(super) fn has_passed_expired_events(&self, cursor: u64) -> bool {
        let Firehose { expired_through, floor, .. } = self.firehose;
        let confirmed = match (self.verdict, self.cursor.seq()) {
            (Verdict::Current, Some(1..)) => self.newest,
            (_, Some(last @ 1..)) => last,
            // A restore deletes the stored cursor.
            (Verdict::Unanswered, None) if floor > 0 => floor,
            _ => return false,
        };
        confirmed.max(floor) < expired_through && cursor > expired_through
    }
}
