//! Finds events that a relay's cursor passes although they never arrive: expired ones, and those whose numbers were
//! issued twice after a rollback.
//!
//! Anyone can subscribe with any cursor, so every finding needs the configured relay's own report.

use super::{Check, Health, Verdict};
use crate::relay::Local;
use crate::relay::subscriptions::Cursors;
use crate::state::State;

impl Health {
    /// Compares a response with what the firehose can have sent. [`Self::checked`] must follow.
    pub fn observe(&mut self, state: &State, cursors: &Cursors, check: Check<'_>) {
        let oldest = state.events.oldest().filter(|oldest| oldest.ordinal > 0);
        let expired_through = oldest.map_or(0, |oldest| oldest.seq.0.saturating_sub(1));
        self.observe_firehose(state, expired_through, cursors, check);
    }

    /// Counts the accounts that the relay should have. Call it before reading the newest event for [`Self::checked`].
    pub fn expect_accounts(&mut self, state: &State) {
        self.introduction.expect_accounts(crate::boot::live(state).count() as u64, state.sequence.durable);
    }

    pub(crate) fn observe_firehose(
        &mut self,
        state: &State,
        expired_through: u64,
        cursors: &Cursors,
        check: Check<'_>,
    ) {
        let (status, Some(cursor)) = check.status_and_cursor() else { return };
        if cursor > state.sequence.ceiling() {
            return;
        }
        if cursor > expired_through && self.has_unconfirmed_through(state, expired_through) {
            self.introduction.missed_events();
        }
        self.note_lost_data(check);
        self.find_skipped_events(cursors, cursor);
        // The relay says that it is connected, and a subscription began where it stood. So that is no stranger's.
        let stood_at = self.cursor.seq().unwrap_or(cursor).min(cursor);
        let has_resumed =
            matches!(status, Some("active" | "throttled")) && cursors.lowest_in(stood_at..=cursor).is_some();
        if has_resumed && (self.ahead_at.is_some() || cursor < self.needed && self.fault().is_none()) {
            self.allow_faults();
        }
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
        self.ahead_at = self.ahead_at.max(cursor.filter(|cursor| *cursor > local.seq));
    }

    /// A relay that has lost its data subscribes without a cursor, and is sent every account instead.
    fn note_lost_data(&mut self, check: Check<'_>) {
        let (_, cursor) = check.status_and_cursor();
        let count = if let Check::Reported(report) = check { report.accounts } else { None };
        if self.introduction.is_new() || self.introduction.has_lost_data(cursor, count) {
            self.resume_max = None;
        }
    }

    pub(super) fn note_resumption(&mut self, cursors: &Cursors) {
        self.resume_max = self.resume_max.filter(|max| cursors.lowest_in(1..=*max).is_none());
    }

    /// A relay that has a cursor subscribes with it. So one that is past a startup without having resumed from before
    /// it got its cursor from a run that was lost.
    fn find_skipped_events(&mut self, cursors: &Cursors, cursor: u64) {
        self.note_resumption(cursors);
        let Some(max) = self.resume_max else { return };
        let resumed_at = cursors.lowest_in(1..=cursor);
        let reads_without_resuming =
            resumed_at.is_none() && self.cursor.seq().is_some_and(|last| max < last && last < cursor);
        if cursors.has_newcomer() && reads_without_resuming {
            self.resume_max = None;
        } else if cursor > max && (resumed_at.is_some() || !cursors.has_newcomer()) {
            self.ahead_at = self.ahead_at.or(resumed_at).or(Some(cursor));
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
