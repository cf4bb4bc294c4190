//! Decides when to announce every account for a relay that is new to this host.
//!
//! Source: `cmd/relay/relay/slurper.go` of indigo. It dials a new host without a cursor, and so misses every earlier
//! event. It reports the host as active before it has connected, so only its cursor proves that it reads.

use super::health::Check;
use super::{BUSY_MS, Local, SETTLE_MS};
use crate::state::State;
use crate::values::ServerValue;

/// Set if the PDS began under a release that records its relays. Then no relay has read from an earlier release.
const TRACKED: &str = "relays.tracked";
/// How long a relay may take to report its first cursor.
const CONFIRM_MS: u64 = 3 * SETTLE_MS;
/// The most announcements, before the relay has a cursor. The subscriber that prompts one
/// may be a stranger, and the events count against the limits of the other relays.
const UNCONFIRMED_MAX: u32 = 3;

/// The value to store in a PDS that has not issued any sequence number yet.
#[must_use]
pub fn start_tracking(state: &State) -> Option<ServerValue> {
    let is_due = state.sequence.ceiling() == 0 && state.values.get(TRACKED, state.newest).is_none();
    is_due.then(|| ServerValue { name: TRACKED.to_owned(), bytes: "true".into(), expires: None })
}

/// What is stored about a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It has yet to hear of the accounts.
    New,
    /// The accounts were announced, and it has yet to report a cursor.
    Announced,
    /// It has missed an announcement, or may have.
    Missed,
    /// It needs no announcement.
    Known,
}

impl Stage {
    fn as_json(self) -> &'static str {
        match self {
            Self::New => r#""new""#,
            Self::Announced => r#""announced""#,
            Self::Missed => r#""missed""#,
            Self::Known => r#""known""#,
        }
    }

    fn name(url: &str) -> String {
        format!("relay.{url}")
    }

    fn stored(state: &State, url: &str) -> Option<Self> {
        let bytes = state.values.get(&Self::name(url), state.newest)?;
        [Self::New, Self::Announced, Self::Missed, Self::Known].into_iter().find(|stage| bytes == stage.as_json())
    }
}

/// Whether events that are sent now would reach the relay, as of its last report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Reach {
    #[default]
    No,
    /// It is active without a cursor, and may be one of the subscribers.
    Likely,
    /// It has a cursor, from which it continues after any interruption.
    Certain,
}

/// The announcement of the accounts to one relay.
#[derive(Debug, Clone, Default)]
pub struct Introduction {
    /// `None` until the relay has responded, if it may have read from an earlier release or a replaced server.
    stage: Option<Stage>,
    reach: Reach,
    /// The counts of subscriptions without a cursor, at the last tick and at the last announcement.
    joins_seen: u64,
    joins_announced: u64,
    unconfirmed: u32,
    /// When a relay that still has no cursor counts as having missed the announcement.
    confirm_by: Option<u64>,
    wants_check: bool,
    check_from: u64,
}

impl Introduction {
    /// What a startup or a new leader knows of the relay at `url`.
    pub(super) fn load(state: &State, url: &str) -> Self {
        let is_tracked = state.values.get(TRACKED, state.newest).is_some() || state.sequence.ceiling() == 0;
        let has_no_past = is_tracked && crate::takeover::last_account(state).is_none();
        let stage = Stage::stored(state, url).or(has_no_past.then_some(Stage::New));
        // Otherwise a stranger could have the accounts announced again after each startup.
        let unconfirmed = if matches!(stage, Some(Stage::Announced | Stage::Missed)) { UNCONFIRMED_MAX } else { 0 };
        // A relay stores its cursor when the connection ends, so it has had its time.
        Self { stage, unconfirmed, confirm_by: Some(0), ..Self::default() }
    }

    /// The relay has accepted a crawl request, so the next subscriber is likely to be the relay.
    pub(super) fn expect_connection(&mut self) {
        self.unconfirmed = self.unconfirmed.min(UNCONFIRMED_MAX - 1);
    }

    /// What must still be stored for the next startup or leader.
    #[must_use]
    pub fn unstored(&self, state: &State, url: &str) -> Option<ServerValue> {
        let stage = self.stage.filter(|stage| Some(*stage) != Stage::stored(state, url))?;
        Some(ServerValue { name: Stage::name(url), bytes: stage.as_json().into(), expires: None })
    }

    /// Whether to call `getHostStatus` now. `joins` counts the subscriptions without a cursor, any of which may be the
    /// relay's first.
    pub fn tick(&mut self, now: u64, joins: u64) -> bool {
        self.wants_check |= joins > self.joins_seen && self.unconfirmed < UNCONFIRMED_MAX;
        self.joins_seen = joins;
        self.wants_check && now >= self.check_from && self.stage != Some(Stage::Known)
    }

    /// Takes a check. The arguments are those of [`super::health::Health::checked`].
    pub fn checked(&mut self, local: Local, newest: u64, check: Check<'_>) {
        self.reach = Reach::No;
        let (status, cursor) = match check {
            Check::Failed => {
                self.check_from = local.now + BUSY_MS;
                return;
            }
            Check::HostNotFound => (None, Some(0)),
            Check::Reported(report) => (report.status.as_deref(), report.seq),
        };
        self.wants_check = false;
        self.check_from = local.now + SETTLE_MS;
        let has_read = cursor.is_some_and(|cursor| cursor > 0);
        self.stage = match self.stage {
            // The relay lacks the method.
            None if status.is_none() && cursor.is_none() => None,
            None if has_read => Some(Stage::Known),
            None => Some(Stage::New),
            Some(Stage::Announced) => Some(self.confirm(local.now, newest, cursor)),
            stage => stage,
        };
        let is_active = matches!(status, Some("active" | "throttled"));
        let is_ahead = cursor > Some(local.seq);
        if is_active && !is_ahead && local.subscribed {
            self.reach = if has_read { Reach::Certain } else { Reach::Likely };
        }
    }

    /// The stage after a check that follows an announcement. A relay that never reports cursors is trusted.
    fn confirm(&mut self, now: u64, newest: u64, cursor: Option<u64>) -> Stage {
        // A relay that has connected after the announcement gets its cursor from a later event.
        if cursor > Some(0) && self.joins_seen > self.joins_announced {
            return Stage::Missed;
        }
        if cursor != Some(0) {
            return Stage::Known;
        }
        if newest == 0 {
            self.confirm_by = None;
            return Stage::Announced;
        }
        if now >= *self.confirm_by.get_or_insert(now + CONFIRM_MS) {
            return Stage::Missed;
        }
        self.wants_check = true;
        Stage::Announced
    }

    /// Whether to announce the accounts now. Store [`Self::unstored`] only afterwards, so that a crash repeats them.
    pub(super) fn begin(&mut self, joins: u64) -> bool {
        if !matches!(self.stage, Some(Stage::New | Stage::Missed)) {
            return false;
        }
        match self.reach {
            Reach::Certain => self.stage = Some(Stage::Known),
            Reach::Likely if joins > self.joins_announced && self.unconfirmed < UNCONFIRMED_MAX => {
                self.stage = Some(Stage::Announced);
                self.joins_announced = joins;
                self.unconfirmed += 1;
                self.confirm_by = None;
                self.wants_check = true;
            }
            Reach::Likely | Reach::No => return false,
        }
        true
    }

    /// The announcement could not be logged. It is tried again in a minute.
    pub fn failed(&mut self, now: u64) {
        *self = Self { stage: Some(Stage::New), wants_check: true, check_from: now + BUSY_MS, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::Report;
    use crate::sequence::Seq;

    const URL: &str = "https://relay.test";

    /// A PDS with ten events, which began under this release or under an earlier one.
    fn pds(is_tracked: bool) -> State {
        let mut state = State::default();
        if let Some(value) = start_tracking(&state).filter(|_| is_tracked) {
            state.values.set(&value, state.newest);
        }
        state.sequence.note(Seq(10));
        assert_eq!(start_tracking(&state), None);
        state
    }

    /// Checks an active relay with this cursor, and returns whether the accounts are announced.
    fn check(introduction: &mut Introduction, second: u64, cursor: u64, joins: u64) -> bool {
        let report = Report { status: Some("active".into()), seq: Some(cursor), accounts: None };
        introduction.checked(Local { now: second * 1_000, seq: 10, subscribed: true }, 10, Check::Reported(&report));
        introduction.begin(joins)
    }

    fn restart(state: &mut State, introduction: &Introduction) -> Introduction {
        if let Some(value) = introduction.unstored(state, URL) {
            state.values.set(&value, state.newest);
        }
        Introduction::load(state, URL)
    }

    #[test]
    fn only_a_relay_that_has_read_from_an_earlier_release_is_not_new() {
        for (is_tracked, cursor, is_new) in [(true, 0, true), (true, 4, true), (false, 0, true), (false, 4, false)] {
            let mut state = pds(is_tracked);
            let mut introduction = Introduction::load(&state, URL);
            assert_eq!(check(&mut introduction, 0, cursor, 1), is_new, "{is_tracked} {cursor}");
            assert!(!check(&mut introduction, 1, cursor, 2), "it is announced once");
            let mut introduction = restart(&mut state, &introduction);
            assert!(!check(&mut introduction, 0, 10, 1), "also after a restart");
            assert!(!introduction.tick(60_000, 2));
        }
    }

    #[test]
    fn relay_stays_new_across_a_restart() {
        let mut state = pds(false);
        let mut introduction = Introduction::load(&state, URL);
        introduction.checked(Local { now: 0, seq: 10, subscribed: true }, 10, Check::HostNotFound);
        assert!(!introduction.begin(1), "the subscriber is a stranger");
        let mut introduction = restart(&mut state, &introduction);
        assert!(!introduction.tick(0, 0), "a startup dials no relay");
        assert!(!check(&mut introduction, 0, 11, 1), "it is ahead");
        assert!(check(&mut introduction, 5, 10, 1));
    }

    #[test]
    fn missed_announcement_is_repeated_and_strangers_cannot_repeat_it_forever() {
        let mut introduction = Introduction::load(&pds(true), URL);
        let announced = Vec::from_iter((0..100).filter(|n| check(&mut introduction, n * 5, 0, *n)));
        assert_eq!(announced, [1, 5, 9]);
        assert!(check(&mut introduction, 500, 10, 100), "the relay has connected at last");
    }

    #[test]
    fn cursor_does_not_confirm_an_announcement_that_preceded_a_subscription() {
        let mut introduction = Introduction::load(&pds(true), URL);
        assert!(check(&mut introduction, 0, 0, 1), "another subscriber prompts it");
        introduction.tick(4_000, 2);
        assert!(check(&mut introduction, 5, 10, 2));
        assert!(!check(&mut introduction, 10, 10, 2));
    }

    #[test]
    fn stranger_prompts_nothing_after_a_restart_until_a_crawl_request() {
        let mut state = pds(true);
        let mut introduction = Introduction::load(&state, URL);
        assert!(check(&mut introduction, 0, 0, 1));
        for _ in 0..2 {
            introduction = restart(&mut state, &introduction);
            assert!(!introduction.tick(0, 1) && !check(&mut introduction, 0, 0, 1));
        }
        introduction.expect_connection();
        assert!(introduction.tick(10_000, 2) && check(&mut introduction, 10, 0, 2));
    }

    #[test]
    fn announcement_that_was_not_logged_is_retried() {
        let mut introduction = Introduction::load(&pds(true), URL);
        assert!(check(&mut introduction, 0, 0, 1));
        introduction.failed(0);
        assert!(!introduction.begin(1));
        assert_eq!([59_999, 60_000].map(|now| introduction.tick(now, 1)), [false, true]);
        assert!(check(&mut introduction, 60, 0, 1));
    }

    #[test]
    fn stored_values_match_the_golden_file() {
        let tracked = start_tracking(&State::default());
        let stages = [Stage::New, Stage::Announced, Stage::Missed, Stage::Known].map(|stage| {
            Introduction { stage: Some(stage), ..Introduction::default() }.unstored(&State::default(), URL)
        });
        let values = [tracked].into_iter().chain(stages).flatten();
        let lines = values.map(|value| format!("{} {}\n", value.name, String::from_utf8_lossy(&value.bytes)));
        assert_eq!(String::from_iter(lines), include_str!("../../golden/relays-1.txt"));
    }
}
