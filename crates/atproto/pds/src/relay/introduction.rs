//! Decides when to announce every account for a relay that is new to this host.
//!
//! Source: `cmd/relay/relay/slurper.go` of indigo. It dials a new host without a cursor, and so misses every earlier
//! event. It reports the host as active before it has connected, so only its cursor proves that it reads.
//! It has no cursor before its first event, so *probes* follow a crawl request, each one `#account` that changes nothing.
//! One also follows a subscription without a cursor, if the relay itself then reports that it knows this host and has
//! read nothing. The subscriber may still be a stranger, so those probes back off.

use super::cursors;
use super::health::Check;
use super::stored::{self, Entry};
use super::{BUSY_MS, CRAWL_MS, DIAL_MS, Local, Report, SETTLE_MS};
use crate::account::{Account, AccountId, Position};
use crate::identity::RESTORED;
use crate::state::State;
use crate::values::ServerValue;
use highwater_base::Backoff;
use std::cmp::Reverse;

/// Set once the relays that may have read from an earlier release or a replaced server are recorded. Any other is new.
const TRACKED: &str = "relays.tracked";
/// The probes after a crawl request.
const PROBE_DELAYS_MS: [u64; 3] = [SETTLE_MS, 40_000, DIAL_MS];
/// The pause from a probe to one that a subscription prompts.
const PROBE_PAUSE: Backoff = Backoff { min: BUSY_MS, max: CRAWL_MS };

/// The values to store at the first startup that records relays. `urls` are the configured ones, and `has_sent` says
/// whether this startup has added events, which are not inherited.
#[must_use]
pub fn start_tracking(state: &State, urls: &[String], has_sent: bool) -> Vec<ServerValue> {
    if state.values.get(TRACKED, state.newest).is_some() {
        return Vec::new();
    }
    let mut values = vec![ServerValue { name: TRACKED.to_owned(), bytes: "true".into(), expires: None }];
    for url in urls.iter().filter(|url| Introduction::load(state, url).stage.is_none()) {
        values.extend(stored::change(state, Stage::name(url), Entry { word: "inherited", number: 0 }));
        if !has_sent {
            values.extend(cursors::inherit_events(state, url));
        }
    }
    values
}

/// After a restore an account is deactivated only until the PLC directory responds, and is announced then.
fn is_waiting(state: &State, row: &Account) -> bool {
    !state.private.get(row.id, RESTORED).is_empty()
}

fn hosted(state: &State) -> impl Iterator<Item = &Account> {
    state.by_did_order().filter(|row| {
        row.position().is_some() && !row.standing.erased && !row.standing.decommissioned && !is_waiting(state, row)
    })
}

/// A relay accepts only so many accounts, so the active and most recently written go first.
fn rank(row: &Account) -> impl Ord + use<> {
    Reverse((row.position() == Some(Position::Active), row.head.map(|head| head.rev)))
}

/// The account that an announcement begins with, and whose status a probe repeats.
#[must_use]
pub fn first_account(state: &State) -> Option<AccountId> {
    hosted(state).min_by_key(|row| rank(row)).map(|row| row.id)
}

/// What is stored about a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It has yet to hear of the accounts.
    New,
    /// It is new, but was ahead. The restore that remedies this announces the `did:plc` accounts in full.
    Ahead,
    /// The accounts were announced without proof that it was connected.
    Claimed,
    /// It needs no announcement, and last counted this many accounts.
    Known { accounts: u64 },
}

impl Stage {
    fn name(url: &str) -> String {
        format!("relay.{url}")
    }
}

/// Whether events that are sent now would reach the relay, as of its last report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Reach {
    #[default]
    No,
    /// It reports that it has read nothing.
    Unproven,
    /// It has been asked to crawl, and is active or reports nothing. A relay without cursors can tell no more.
    Claimed,
    /// It has a cursor, from which it continues after any interruption.
    Certain,
}

/// The probes for a relay that may have connected unasked.
#[derive(Debug, Clone, Copy, Default)]
struct Unasked {
    /// There has been a subscription without a cursor since the last probe.
    has_joined: bool,
    probes: u32,
    probe_from: u64,
}

/// An announcement on a claim is repeated once if the relay may have connected only afterwards.
#[derive(Debug, Clone, Copy)]
struct Repeat {
    after_joins: u64,
    until: u64,
}

/// The active accounts, which a relay should count once it has read the event `seq`.
#[derive(Debug, Clone, Copy, Default)]
struct ExpectedCount {
    accounts: u64,
    seq: u64,
}

/// The announcement of the accounts to one relay.
#[derive(Debug, Clone, Default)]
pub struct Introduction {
    /// `None` until the relay has responded, if it may have read from an earlier release or a replaced server.
    stage: Option<Stage>,
    reach: Reach,
    /// The active and waiting accounts at startup. A relay that counts fewer has not read from the start.
    active_accounts: u64,
    expected_count: ExpectedCount,
    /// It has read the events of more active accounts than it counts.
    is_short: bool,
    /// The count of subscriptions without a cursor at the last tick.
    joins_seen: u64,
    /// When the relay may have connected after a crawl request. Each time stays until a check from then on.
    expected_at: Vec<u64>,
    unasked: Unasked,
    repeat: Option<Repeat>,
    /// Any cursor that it has is from before a restore, so it reads that restore's announcement.
    reads_restore: bool,
    needs_probe: bool,
    was_asked: bool,
    /// It has served `getHostStatus` since startup, so a later 404 may come from a proxy for a dead relay.
    has_reported: bool,
    wants_check: bool,
    check_from: u64,
}

impl Introduction {
    /// What a startup or a new leader knows of the relay at `url`.
    pub(super) fn load(state: &State, url: &str) -> Self {
        let is_tracked = state.values.get(TRACKED, state.newest).is_some() || state.sequence.ceiling() == 0;
        let entry = stored::read(state, &Stage::name(url));
        let stage = match entry {
            Some(Entry { word: "inherited", .. }) => None,
            Some(Entry { word: "known" | "short", number }) => Some(Stage::Known { accounts: number }),
            Some(Entry { word: "ahead", .. }) => Some(Stage::Ahead),
            Some(Entry { word: "claimed", .. }) => Some(Stage::Claimed),
            Some(_) => Some(Stage::New),
            None => is_tracked.then_some(Stage::New),
        };
        // It may have got its first cursor since the last check, and then reconnects with that.
        let wants_check = entry.is_some() && matches!(stage, Some(Stage::New | Stage::Ahead));
        let waiting = state.by_did_order().filter(|row| row.position().is_some() && is_waiting(state, row));
        let active_accounts = crate::boot::live(state).chain(waiting).count() as u64;
        let reads_restore = stage == Some(Stage::New) && cursors::is_unchecked_since_restore(state, url);
        let is_short = entry.is_some_and(|entry| entry.word == "short");
        Self { stage, active_accounts, is_short, reads_restore, wants_check, ..Self::default() }
    }

    /// The relay's last count of accounts, which outlasts a restart.
    #[must_use]
    pub fn counted_accounts(&self) -> Option<u64> {
        match self.stage {
            Some(Stage::Known { accounts: accounts @ 1.. }) => Some(accounts),
            _ => None,
        }
    }

    /// Whether the relay has dropped the events of an active account, as it does if it cannot resolve the DID.
    #[must_use]
    pub fn lacks_accounts(&self) -> bool {
        self.is_short
    }

    /// Takes the number of active accounts as of the event `newest`.
    pub(super) fn expect_accounts(&mut self, accounts: u64, newest: u64) {
        if accounts > self.expected_count.accounts {
            self.expected_count.seq = newest;
        }
        self.expected_count.accounts = accounts;
    }

    /// Compares the relay's count with the active accounts. The cursor `needed` confirms every event, but a relay may
    /// never report that one on a busy PDS.
    pub(super) fn compare_count(&mut self, report: &Report, needed: u64) {
        let Some(cursor) = report.seq else { return };
        let ExpectedCount { accounts, seq } = self.expected_count;
        if report.accounts.is_none_or(|count| count >= accounts) {
            self.is_short = false;
        } else if cursor >= seq.min(needed) && matches!(self.stage, Some(Stage::Known { .. })) {
            self.is_short = true;
        }
    }

    /// The relay has skipped events that no longer exist, so it needs every account again.
    pub(super) fn missed_events(&mut self) {
        self.stage = Some(Stage::New);
        self.reads_restore = false;
    }

    /// Whether the relay has yet to hear of the accounts.
    pub(super) fn is_new(&self) -> bool {
        self.stage == Some(Stage::New)
    }

    /// Whether the relay last reported that it has read nothing.
    pub(super) fn lacks_cursor(&self) -> bool {
        self.reach == Reach::Unproven
    }

    /// The relay has accepted a crawl request, or refused the operator's as a private relay does.
    pub(super) fn expect_connection(&mut self, now: u64) {
        self.was_asked = true;
        self.expected_at = PROBE_DELAYS_MS.map(|delay| now + delay).into();
        self.unasked.probe_from = self.unasked.probe_from.max(now + SETTLE_MS);
    }

    /// The accounts that this relay's announcement must cover, if it begins now.
    #[must_use]
    pub fn owed_accounts(&self, state: &State) -> Vec<AccountId> {
        let has_plc_accounts = self.reads_restore || self.stage == Some(Stage::Ahead);
        let mut owed = Vec::from_iter(hosted(state).filter(|row| !has_plc_accounts || !row.is_plc()));
        owed.sort_by_key(|row| rank(row));
        owed.into_iter().map(|row| row.id).collect()
    }

    /// What must still be stored for the next startup or leader.
    pub(super) fn unstored(&self, state: &State, url: &str) -> Option<ServerValue> {
        let entry = match self.stage? {
            Stage::New => Entry { word: "new", number: 0 },
            Stage::Ahead => Entry { word: "ahead", number: 0 },
            Stage::Claimed => Entry { word: "claimed", number: 0 },
            Stage::Known { accounts } if self.is_short => Entry { word: "short", number: accounts },
            Stage::Known { accounts } => Entry { word: "known", number: accounts },
        };
        stored::change(state, Stage::name(url), entry)
    }

    /// Whether to call `getHostStatus` now. `joins` counts the subscriptions without a cursor, any of which may come
    /// from a relay that is new or has lost its data.
    pub fn tick(&mut self, local: Local, joins: u64) -> bool {
        self.wants_check |= joins > self.joins_seen;
        self.unasked.has_joined |= joins > self.joins_seen;
        self.joins_seen = joins;
        self.reads_restore &= joins == 0;
        self.wants_check && local.subscribed && local.now >= self.check_from
    }

    /// Takes a check. `local` must be from after the response.
    pub fn checked(&mut self, local: Local, check: Check<'_>) {
        self.reach = Reach::No;
        let (status, cursor, count) = match check {
            Check::Failed => {
                self.check_from = local.now + BUSY_MS;
                return;
            }
            Check::HostNotFound => (None, Some(0), None),
            Check::Reported(report) => (report.status.as_deref(), report.seq, report.accounts),
        };
        self.repeat = self.repeat.filter(|repeat| local.now < repeat.until);
        self.wants_check = false;
        self.check_from = local.now + SETTLE_MS;
        if status.is_none() && cursor.is_none() {
            // The relay lacks the method, so its response to a crawl request is the only evidence.
            let is_expected = self.expected_at.first().is_some_and(|at| local.now >= *at);
            if is_expected && self.was_asked && local.subscribed && !self.has_reported {
                self.reach = Reach::Claimed;
            }
            return;
        }
        self.has_reported = true;
        self.reads_restore &= cursor > Some(0) && count >= Some(self.active_accounts);
        self.stage = Some(match self.stage {
            None | Some(Stage::New | Stage::Claimed) if cursor > Some(local.seq) => Stage::Ahead,
            // Its count proves nothing, because a commit adds an account without its identity.
            Some(Stage::Claimed) if cursor.is_some() => Stage::New,
            Some(Stage::Ahead) if cursor == Some(0) => Stage::New,
            None if cursor > Some(0) && count.is_none_or(|count| count >= self.active_accounts) => {
                Stage::Known { accounts: count.unwrap_or(0) }
            }
            None => Stage::New,
            Some(Stage::Known { accounts: before }) => {
                let accounts = count.unwrap_or(before);
                // On a busy PDS it has a cursor again at once. A smaller drop comes from accounts that have moved away.
                let has_lost_data = cursor == Some(0) || before > 0 && accounts <= before / 2;
                if has_lost_data { Stage::New } else { Stage::Known { accounts } }
            }
            Some(new) => new,
        });
        let is_active = matches!(status, Some("active" | "throttled"));
        // indigo goes on reporting that it has given up, until it has read an event.
        let may_be_connected = is_active || matches!(status, Some("offline" | "idle"));
        let is_expected = may_be_connected && self.expected_at.first().is_some_and(|at| local.now >= *at);
        self.unasked.has_joined &= may_be_connected && local.subscribed;
        let may_have_joined = self.unasked.has_joined && local.now >= self.unasked.probe_from;
        self.needs_probe = (is_expected || may_have_joined) && cursor == Some(0);
        if self.needs_probe {
            let probe_from = local.now + PROBE_PAUSE.delay(self.unasked.probes);
            self.unasked = Unasked { has_joined: false, probes: self.unasked.probes.saturating_add(1), probe_from };
        } else if cursor > Some(0) {
            self.unasked = Unasked::default();
        }
        if is_expected {
            self.expected_at.retain(|at| cursor == Some(0) && local.now < *at);
        }
        self.reach = match cursor {
            Some(cursor @ 1..) if cursor <= local.seq && (is_active || status.is_none()) => Reach::Certain,
            None if local.subscribed && is_active && self.was_asked => Reach::Claimed,
            Some(0) => Reach::Unproven,
            _ => Reach::No,
        };
    }

    /// Whether to announce the accounts now. Store [`Self::unstored`] only afterwards, so that a crash repeats them.
    pub(super) fn begin(&mut self, joins: u64) -> bool {
        match (self.stage, self.reach) {
            (Some(Stage::New | Stage::Ahead), Reach::Certain) => self.stage = Some(Stage::Known { accounts: 0 }),
            (Some(Stage::New | Stage::Ahead), Reach::Claimed) if joins > 0 => {
                self.stage = Some(Stage::Claimed);
                self.repeat = Some(Repeat { after_joins: joins, until: self.check_from + DIAL_MS });
            }
            (Some(Stage::Claimed), Reach::Claimed) if self.repeat.is_some_and(|repeat| joins > repeat.after_joins) => {
                self.repeat = None;
            }
            _ => return false,
        }
        // Its count means nothing until it has read this announcement.
        self.expected_count = ExpectedCount::default();
        true
    }

    /// Whether to send a probe now, because the relay may be connected and has no cursor.
    pub(super) fn take_probe(&mut self) -> bool {
        std::mem::take(&mut self.needs_probe)
    }

    /// The announcement could not be logged. It is tried again in a minute.
    pub fn failed(&mut self, now: u64) {
        self.stage = Some(Stage::New);
        self.reach = Reach::No;
        self.wants_check = true;
        self.check_from = now + BUSY_MS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::health::Health;
    use crate::sequence::Seq;

    const URL: &str = "https://relay.test";

    /// A PDS with ten events, which began under this release or under an earlier one.
    fn pds(is_tracked: bool) -> State {
        let mut state = State::default();
        if !is_tracked {
            state.sequence.note(Seq(10));
        }
        for value in start_tracking(&state, &[URL.into()], false) {
            state.values.set(&value, state.newest);
        }
        if is_tracked {
            state.sequence.note(Seq(10));
        }
        assert_eq!(start_tracking(&state, &[URL.into()], false), []);
        state
    }

    fn at(second: u64) -> Local {
        Local { now: second * 1_000, seq: 10, subscribed: true }
    }

    /// Checks an active relay with this cursor, and returns whether the accounts are announced.
    fn check(introduction: &mut Introduction, second: u64, cursor: u64, joins: u64) -> bool {
        let report = Report { status: Some("active".into()), seq: Some(cursor), accounts: None };
        introduction.checked(at(second), Check::Reported(&report));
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
            let is_announced = check(&mut introduction, 0, cursor, 1) || check(&mut introduction, 0, 4, 1);
            assert_eq!(is_announced, is_new, "{is_tracked} {cursor}");
            assert!(!check(&mut introduction, 1, 4, 2), "it is announced once");
            let mut introduction = restart(&mut state, &introduction);
            assert!(!check(&mut introduction, 0, 10, 1), "also after a restart");
        }
    }

    #[test]
    fn relay_that_is_added_after_an_upgrade_is_new() {
        let (state, url) = (pds(false), "https://later.test");
        assert!(check(&mut Introduction::load(&state, url), 0, 10, 1));
        assert_eq!(Health::load(&state, url).notice(), None);
    }

    #[test]
    fn relay_stays_new_across_a_restart() {
        let mut state = pds(false);
        let mut introduction = Introduction::load(&state, URL);
        introduction.checked(at(0), Check::HostNotFound);
        assert!(!introduction.begin(1) && !introduction.take_probe(), "the subscriber is a stranger");
        let mut introduction = restart(&mut state, &introduction);
        assert!(!introduction.tick(Local { subscribed: false, ..at(0) }, 0), "a startup dials no relay");
        assert!(!check(&mut introduction, 0, 11, 1), "it is ahead");
        assert_eq!(restart(&mut state, &introduction).stage, Some(Stage::Ahead));
        assert!(check(&mut introduction, 5, 10, 1));
    }

    #[test]
    fn crawl_request_prompts_three_probes() {
        let mut introduction = Introduction::load(&pds(true), URL);
        assert!(!check(&mut introduction, 0, 0, 1) && !introduction.take_probe());
        introduction.expect_connection(0);
        for second in 1..300 {
            assert!(!check(&mut introduction, second, 0, second));
            assert_eq!(introduction.take_probe(), [5, 40, 200].contains(&second));
        }
        assert!(check(&mut introduction, 300, 10, 300), "the relay has connected at last");
    }

    #[test]
    fn subscriptions_prompt_few_probes_and_only_on_the_report_of_the_relay() {
        let report = |status: &str, seq| Report { status: Some(status.into()), seq: Some(seq), accounts: None };
        for (outcome, expected) in [
            (Check::Reported(&report("active", 0)), &[1, 61, 181, 421, 901, 1_861, 3_061][..]),
            (Check::Reported(&report("active", 4)), &[]),
            (Check::Reported(&report("banned", 0)), &[]),
            (Check::HostNotFound, &[]),
            (Check::Failed, &[]),
        ] {
            let mut introduction = Introduction::load(&pds(true), URL);
            let probes = (0..3_600).filter(|&second| {
                introduction.tick(at(second), second);
                introduction.checked(at(second), outcome);
                introduction.take_probe()
            });
            assert_eq!(Vec::from_iter(probes), expected, "{outcome:?}");
        }
    }

    #[test]
    fn relay_that_counts_too_few_accounts_is_new_after_an_upgrade() {
        for (count, is_new) in [(2, true), (3, false)] {
            let mut introduction = Introduction { active_accounts: 3, ..Introduction::load(&pds(false), URL) };
            introduction.checked(at(0), Check::Failed);
            let report = Report { status: Some("active".into()), seq: Some(10), accounts: Some(count) };
            introduction.checked(at(60), Check::Reported(&report));
            assert_eq!(introduction.begin(1), is_new);
        }
    }

    #[test]
    fn relay_without_cursors_is_trusted_after_a_crawl_request() {
        let mut introduction = Introduction::load(&pds(true), URL);
        for is_announced in [false, true, false] {
            introduction
                .checked(at(0), Check::Reported(&Report { status: Some("active".into()), ..Report::default() }));
            assert_eq!(introduction.begin(1), is_announced);
            introduction.expect_connection(0);
        }
    }

    /// Regression: such a relay never heard of the accounts from before it connected, and counted as healthy.
    #[test]
    fn relay_without_the_method_is_told_once_after_a_crawl_request() {
        let mut introduction = Introduction::load(&pds(true), URL);
        for (second, joins, is_announced) in
            [(0, 1, false), (4, 1, false), (5, 0, false), (9, 1, true), (60, 1, false), (300, 2, false)]
        {
            introduction.checked(at(second), Check::Reported(&Report::default()));
            assert_eq!(introduction.begin(joins), is_announced, "{second}");
            introduction.expect_connection(0);
        }
    }

    /// Regression: another relay's subscription used up the announcement before this one had connected.
    #[test]
    fn announcement_on_a_claim_is_not_final() {
        let mut state = pds(true);
        let mut introduction = Introduction::load(&state, URL);
        introduction.expect_connection(0);
        for (second, joins, is_announced) in [(5, 1, true), (10, 1, false), (30, 2, true), (40, 3, false)] {
            introduction.checked(at(second), Check::Reported(&Report::default()));
            assert_eq!(introduction.begin(joins), is_announced, "{second}");
        }
        let value = introduction.unstored(&state, URL).unwrap();
        let line = format!("{} {}\n", value.name, String::from_utf8_lossy(&value.bytes));
        assert_eq!(line, include_str!("../../golden/relay-claimed-1.txt"));
        let mut introduction = restart(&mut state, &introduction);
        assert_eq!([0, 5].map(|second| check(&mut introduction, second, 10, 0)), [true, false]);
    }

    #[test]
    fn private_relay_without_the_method_is_told_at_the_operators_request() {
        let mut health = Health::load(&pds(true), URL);
        health.allow_probes(0);
        health.checked(at(5), 10, Check::Reported(&Report::default()));
        assert!(health.take_introduction(1));
    }

    #[test]
    fn count_of_accounts_outlasts_a_restart() {
        let introduction = Introduction { stage: Some(Stage::Known { accounts: 101 }), ..Introduction::default() };
        assert_eq!(restart(&mut pds(true), &introduction).counted_accounts(), Some(101));
    }

    #[test]
    fn restore_covers_only_a_relay_that_kept_its_cursor() {
        for (joins, cursor, count, is_covered) in
            [(0, 9, 3, true), (1, 9, 3, false), (0, 0, 3, false), (0, 9, 2, false)]
        {
            let mut state = pds(true);
            state.poke_pending = true;
            let mut introduction = Introduction { active_accounts: 3, ..Introduction::load(&state, URL) };
            introduction.tick(at(0), joins);
            introduction
                .checked(at(0), Check::Reported(&Report { status: None, seq: Some(cursor), accounts: Some(count) }));
            assert_eq!(introduction.reads_restore, is_covered);
        }
    }

    #[test]
    fn announcement_that_was_not_logged_is_retried() {
        let mut introduction = Introduction::load(&pds(true), URL);
        assert!(check(&mut introduction, 0, 4, 1));
        introduction.failed(0);
        assert!(!introduction.begin(1));
        assert_eq!([59, 60].map(|second| introduction.tick(at(second), 1)), [false, true]);
        assert!(check(&mut introduction, 60, 4, 1));
    }

    #[test]
    fn stored_values_match_the_golden_file() {
        let tracked = start_tracking(&State::default(), &[], false).pop();
        let stages = [Stage::New, Stage::Ahead, Stage::Known { accounts: 7 }].map(|stage| {
            Introduction { stage: Some(stage), ..Introduction::default() }.unstored(&State::default(), URL)
        });
        let values = [tracked].into_iter().chain(stages).flatten();
        let lines = values.map(|value| format!("{} {}\n", value.name, String::from_utf8_lossy(&value.bytes)));
        assert_eq!(String::from_iter(lines), include_str!("../../golden/relays-1.txt"));
    }
}
