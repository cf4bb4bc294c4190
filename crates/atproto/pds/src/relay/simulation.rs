//! Runs the relay decisions against a model of indigo, with seeded writes, outages, strangers and restarts.

mod audits;
mod erasures;
mod gaps;
mod outages;
mod restarts;

use super::delivery::{Finding, Lookup};
use super::health::{Check, Fault, Health};
use super::rollback::{self, Commit};
use super::subscriptions::{FutureChecks, Sent};
use super::{Crawl, Local, Monitor, Report, introduction};
use crate::AccountId;
use crate::sequence::Seq;
use crate::state::State;
use highwater_base::Random;
use highwater_base::random::SplitMix;
use highwater_repo::Tid;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

const URL: &str = "https://relay.test";
const ACCOUNTS: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Condition {
    #[default]
    Up,
    /// It responds, but reads nothing.
    Throttled,
    /// It responds, but its connections do not arrive.
    CutOff,
    Down,
    /// It is down, and a proxy responds with 404.
    Removed,
    /// It reads and accepts crawl requests, but no longer serves `getHostStatus`.
    WithoutStatus,
    /// The same, and it does not serve `getRepoStatus` either.
    WithoutMethods,
    /// It has stopped dialing, and reports `offline` until a crawl request.
    GaveUp,
    /// It got `FutureCursor`, and reports `idle` until a crawl request.
    Idle,
}

#[derive(Default)]
struct Relay {
    condition: Condition,
    knows_host: bool,
    /// While it is connected, the last event that it has read or skipped.
    connection: Option<usize>,
    /// The last event that it has handled, which lookups of accounts show.
    handled: usize,
    cursor: usize,
    /// The cursor as of its last periodic write, which is the one that it reports.
    reported: usize,
    counted: BTreeSet<u64>,
    identities: BTreeSet<u64>,
    announcements: u32,
    revs: BTreeMap<u64, Tid>,
    /// The accounts whose events it drops, because it cannot resolve their DIDs.
    unresolved: BTreeSet<u64>,
    /// The accounts for which `getRepoStatus` fails.
    failing: BTreeSet<u64>,
    /// What `getRepoStatus` returns in place of the truth.
    lookup: Option<Lookup>,
}

#[derive(Default)]
struct World {
    seed: u64,
    second: u64,
    /// Each event's account, and whether it belongs to an announcement.
    events: Vec<(u64, bool)>,
    state: State,
    monitor: Monitor,
    health: Health,
    joins: u64,
    expired_through: usize,
    future_cursor: u64,
    future_checks: FutureChecks,
    cursors: BTreeSet<u64>,
    /// A subscription waits for a check.
    is_held: bool,
    /// The second of each event.
    times: Vec<u64>,
    has_stranger: bool,
    strangers_send_cursors: bool,
    /// There has been no crawl request since startup, and no event except a prompted probe.
    is_idle: bool,
    requests: u64,
    relay: Relay,
}

/// The revision of the event at `index`. The odd times between are left for a lost run.
fn rev(index: usize) -> Tid {
    Tid::after(None, 2 * index as u64 + 2, 0)
}

impl World {
    fn local(&self) -> Local {
        let subscribed = self.has_stranger || self.relay.connection.is_some();
        Local { now: self.second * 1_000, seq: self.state.sequence.durable, subscribed }
    }

    /// Whether the status has a fault, or the notice that replaces a new one after an idle startup.
    fn is_reported(&self) -> bool {
        let is_unconfirmed = self.health.notice().is_some_and(|notice| notice.contains("that it has every event"));
        self.health.fault().is_some() || self.is_idle && is_unconfirmed
    }

    fn send(&mut self, account: u64, is_announcement: bool) {
        self.is_idle = false;
        self.times.push(self.second);
        self.events.push((account, is_announcement));
        self.state.sequence.note(Seq(self.events.len() as u64));
    }

    fn start_tracking(&mut self) {
        for value in introduction::start_tracking(&self.state, &[URL.into()], false) {
            self.state.values.set(&value, self.state.newest);
        }
    }

    fn restart(&mut self) {
        let (fault, requests) = (self.health.fault(), self.requests);
        self.start_tracking();
        self.health = Health::load(&self.state, URL);
        if let Some(value) = self.health.unstored_exemption(&self.state, URL) {
            self.state.values.set(&value, self.state.newest);
        }
        self.health.resume(self.local().now, |cursor| (self.second - self.times[cursor as usize]) * 1_000);
        self.is_idle = true;
        self.monitor = Monitor::new(self.local().seq, false, false);
        (self.joins, self.has_stranger, self.relay.connection) = (0, false, None);
        self.future_cursor = 0;
        self.future_checks = FutureChecks::default();
        self.cursors.clear();
        self.is_held = false;
        self.tick_server();
        assert_eq!((self.health.fault(), self.requests), (fault, requests), "seed {}: a restart", self.seed);
    }

    fn crawl_result(&self) -> Crawl {
        match self.relay.condition {
            Condition::Down => Crawl::Failed,
            Condition::Removed => Crawl::Rejected,
            _ => Crawl::Accepted,
        }
    }

    fn look_up(&mut self, local: Local, cursor: u64) {
        self.requests += 1;
        // The server cannot list the accounts of expired events.
        let has_expired = cursor < self.expired_through as u64 && !self.health.needs_only_sample();
        if has_expired
            || matches!(self.relay.condition, Condition::Down | Condition::Removed | Condition::WithoutMethods)
        {
            if self.health.needs_crawl_check(local) {
                assert!(!self.is_idle, "seed {}: a crawl request after an idle startup", self.seed);
                self.requests += 1;
                self.health.crawl_checked(local.now, self.crawl_result());
            }
        } else if self.relay.handled == self.events.len() {
            self.health.looked_up(local, cursor, &[Finding::Read]);
        } else {
            self.health.found_lacking();
        }
    }

    fn request_crawl(&mut self) {
        let result = self.crawl_result();
        self.is_idle = false;
        if matches!(self.relay.condition, Condition::GaveUp | Condition::Idle) {
            self.relay.condition = Condition::Up;
        }
        self.relay.knows_host |= result == Crawl::Accepted;
        self.monitor.crawled(self.local(), result);
        self.health.crawl_requested(self.local().now, result);
    }

    /// Gives `calls` the relay's response to `getHostStatus`, and the report that the monitor takes.
    fn with_response(&mut self, calls: impl FnOnce(&mut Self, Check<'_>, Option<&Report>)) {
        let (relay, empty) = (&self.relay, Report::default());
        let (seq, accounts) = (Some(relay.reported as u64), Some(relay.counted.len() as u64));
        let status = match relay.condition {
            Condition::GaveUp => "offline",
            Condition::Idle => "idle",
            _ => "active",
        };
        let full = Report { status: Some(status.into()), seq, accounts };
        let (check, report) = match relay.condition {
            Condition::Down => (Check::Failed, None),
            Condition::Removed | Condition::WithoutStatus | Condition::WithoutMethods => {
                (Check::Reported(&empty), Some(&empty))
            }
            _ if !relay.knows_host => (Check::HostNotFound, Some(&empty)),
            _ => (Check::Reported(&full), Some(&full)),
        };
        calls(self, check, report);
    }

    fn stop_cleanly(&mut self) {
        let local = Local { subscribed: false, ..self.local() };
        if !self.health.needs_final_check(local.seq) {
            return;
        }
        self.with_response(|world, check, _| {
            world.observe(check);
            world.health.checked(local, local.seq, check);
        });
        if let Some(cursor) = self.health.begin_stop() {
            self.look_up(local, cursor);
        }
        self.store();
    }

    fn check_for_subscriber(&mut self, rejected: Option<u64>, check: Check<'_>) {
        self.requests += 1;
        let rollback = self.health.unverified_cursor().and_then(|_| self.find_rollback(check));
        self.health.introduction().expect_accounts(ACCOUNTS);
        self.health.subscriber_checked(self.local(), rejected, check);
        if let Some(cursor) = rollback {
            self.health.found_rollback(cursor);
        }
        self.store();
    }

    fn tick_server(&mut self) {
        self.with_response(Self::tick_with);
        self.audit();
        self.compare_erasure();
    }

    fn compare_erasure(&mut self) {
        let now = self.local().now;
        let Some(account) = self.health.erasure_to_look_up(now) else { return };
        self.requests += 1;
        let lookup = self.repo_status(account);
        if self.health.audit().erasures().looked_up(now, &self.state, &self.state.accounts[&account], &lookup) {
            assert!(!self.is_idle, "seed {}: an erasure after an idle startup", self.seed);
            self.send(account.0, false);
            self.health.audit().erasures().repeated(account);
        }
        self.store();
    }

    fn audit(&mut self) {
        let local = self.local();
        let Some(cursor) = self.health.cursor_to_audit() else { return };
        if let Some(events) = self.health.audit().events_to_scan(cursor) {
            let commits = self.commits(&events);
            self.health.audit().passed(local.now, cursor, &commits);
        }
        let Some(account) = self.health.account_to_audit(local, |_| true) else { return };
        self.requests += 1;
        let lookup = self.repo_status(account);
        let events = self.health.audit().looked_up(local.now, account, &lookup);
        if !self.health.is_idle()
            && let Some(cursor) = events.and_then(|events| self.rollback_among(&events))
        {
            self.health.found_rollback(cursor);
        }
        self.store();
    }

    fn repo_status(&self, account: AccountId) -> Lookup {
        if matches!(self.relay.condition, Condition::Down | Condition::Removed | Condition::WithoutMethods)
            || self.relay.failing.contains(&account.0)
        {
            return Lookup::Failed(String::new());
        }
        let is_erased = self.state.accounts.get(&account).is_some_and(|row| row.standing.erased);
        if is_erased && self.events[..self.relay.handled].iter().any(|event| event.0 == account.0) {
            return Lookup::Inactive(Some("deleted".into()));
        }
        let held = self.relay.revs.get(&account.0).map_or(Lookup::NotFound, |rev| Lookup::Active(Some(*rev)));
        self.relay.lookup.clone().unwrap_or(held)
    }

    /// Makes the calls of the server's thread for one relay, in its order.
    fn tick_with(&mut self, check: Check<'_>, report: Option<&Report>) {
        let local = self.local();
        if self.future_checks.is_due(local.now, self.future_cursor) {
            self.check_for_subscriber(Some(self.future_cursor), check);
            self.future_checks.checked(local.now, self.future_cursor, check);
        } else if self.is_held {
            self.check_for_subscriber(None, check);
        }
        self.is_held = false;
        let fault = self.health.fault();
        self.health.tick(local, local.seq);
        let is_scheduled = self.monitor.tick(local);
        if is_scheduled {
            self.health.allow_faults();
        }
        if self.health.fault() != fault {
            self.store();
        }
        let is_introduction_due = self.health.introduction().tick(local, self.joins);
        if is_scheduled || self.health.is_check_due(local.now) {
            self.requests += 1;
            self.observe(check);
            self.health.checked(local, local.seq, check);
            if let Some(report) = report {
                self.monitor.reported(local, report);
            }
            if is_scheduled && self.monitor.checked(local, report) {
                self.request_crawl();
            }
            if let Some(cursor) = self.health.cursor_to_look_up(local.now) {
                self.look_up(local, cursor);
            }
        } else if is_introduction_due {
            self.check_for_subscriber(None, check);
            self.health.introduction().checked(local, check);
        } else {
            return;
        }
        if self.health.take_introduction(self.joins) {
            self.health.audit().restart(&self.state);
            self.relay.announcements += 1;
            assert!(
                self.relay.cursor > 0 && self.relay.announcements == 1,
                "seed {}: a wasted announcement",
                self.seed
            );
            for account in 0..ACCOUNTS {
                self.send(account, true);
            }
        }
        if self.health.take_probe(local.now) {
            let may_have_joined = self.joins > 0 && self.relay.knows_host && self.relay.reported == 0;
            assert!(!self.is_idle || may_have_joined, "seed {}: a probe after an idle startup", self.seed);
            let stays_idle = self.is_idle && self.health.is_idle();
            if self.health.is_idle() {
                self.monitor.ignore_probe(self.local().seq);
            }
            self.health.probed(local.now, self.local().seq);
            self.send(0, false);
            self.is_idle = stays_idle;
        }
        self.store();
    }

    fn rev_before(&self, account: u64, index: usize) -> Option<Tid> {
        self.events[..index].iter().rposition(|event| event.0 == account).map(rev)
    }

    fn find_rollback(&self, check: Check<'_>) -> Option<u64> {
        self.rollback_among(&self.health.events_to_verify(check)?)
    }

    fn commits(&self, events: &RangeInclusive<u64>) -> Vec<Commit> {
        let passed = self.events.iter().enumerate().filter(|(index, _)| events.contains(&(*index as u64 + 1)));
        Vec::from_iter(passed.map(|(index, &(account, _))| Commit {
            account: AccountId(account),
            since: self.rev_before(account, index),
            rev: rev(index),
        }))
    }

    fn rollback_among(&self, events: &RangeInclusive<u64>) -> Option<u64> {
        let commits = self.commits(events);
        let look_up = |account| Some((self.repo_status(account), self.rev_before(account.0, self.events.len())));
        rollback::is_confirmed(&commits, &Vec::from_iter((0..ACCOUNTS).map(AccountId)), look_up)
            .then_some(*events.end())
    }

    fn observe(&mut self, check: Check<'_>) {
        if let Some(cursor) = self.find_rollback(check) {
            self.health.found_rollback(cursor);
        }
        let sent = Sent { replayed_after: self.cursors.first().copied().unwrap_or(u64::MAX), joins: self.joins };
        self.health.introduction().expect_accounts(ACCOUNTS);
        self.health.observe_firehose(&self.state, self.expired_through as u64, sent, check);
    }

    fn store(&mut self) {
        for value in self.health.unstored_values(&self.state, URL) {
            self.state.values.set(&value, self.state.newest);
        }
    }

    fn tick_relay(&mut self, random: &mut SplitMix) {
        let (relay, newest) = (&mut self.relay, self.events.len());
        let is_reading =
            matches!(relay.condition, Condition::Up | Condition::WithoutStatus | Condition::WithoutMethods);
        if !is_reading && relay.condition != Condition::Throttled {
            relay.connection = None;
        } else if relay.cursor > newest {
            relay.condition = Condition::Idle;
            self.future_cursor = relay.cursor as u64;
        } else if relay.knows_host && relay.connection.is_none() {
            relay.connection = Some(if relay.cursor > 0 { relay.cursor.max(self.expired_through) } else { newest });
            self.cursors.extend((relay.cursor > 0).then_some(relay.cursor as u64));
            self.joins += u64::from(relay.cursor == 0);
            self.is_held |= self.health.unverified_cursor().is_some_and(|after| relay.cursor as u64 > after);
        }
        if let Some(read) = relay.connection.filter(|read| *read < newest && is_reading && !self.is_held) {
            for (index, &(account, is_announcement)) in self.events.iter().enumerate().skip(read) {
                if relay.unresolved.contains(&account) {
                    continue;
                }
                relay.counted.insert(account);
                relay.revs.insert(account, rev(index));
                relay.identities.extend(is_announcement.then_some(account));
            }
            relay.connection = Some(newest);
            relay.handled = newest;
            // Any event of a batch may end last.
            relay.cursor = newest - random.below((newest - read) as u64) as usize;
        }
        if self.second.is_multiple_of(4) {
            relay.reported = relay.cursor;
        }
    }

    fn run(&mut self, seconds: u64, random: &mut SplitMix) {
        for _ in 0..seconds {
            self.second += 1;
            self.tick_relay(random);
            self.tick_server();
        }
    }

    fn subscribe_stranger(&mut self, cursor: Option<u64>) {
        self.has_stranger = true;
        self.joins += u64::from(cursor.is_none());
        self.cursors.extend(cursor);
        self.is_held |= self.health.unverified_cursor().is_some_and(|after| cursor > Some(after));
    }

    /// Strangers and restarts, which must change no verdict.
    fn disturb(&mut self, random: &mut SplitMix) {
        for _ in 0..random.below(6) {
            match random.below(4) {
                0 => self.restart(),
                1 => self.has_stranger = false,
                _ if self.strangers_send_cursors => self.has_stranger = true,
                _ => self.subscribe_stranger(None),
            }
            self.run(random.below(20), random);
        }
    }

    /// Writes during an outage, which the status must report. The advised command must then deliver every account.
    fn round(&mut self, random: &mut SplitMix) {
        use Condition::{CutOff, Down, Removed, Throttled, Up};
        if random.below(3) == 0 {
            // It loses its data. Someone else may ask it to crawl again.
            self.relay = Relay { knows_host: random.below(2) == 0, ..Relay::default() };
        }
        let condition = [Up, Throttled, CutOff, Down, Removed][random.below(5) as usize];
        self.relay.condition = condition;
        self.tick_relay(random);
        self.disturb(random);
        for _ in 0..=random.below(3) {
            self.send(random.below(2), false);
        }
        self.run(random.below(13), random);
        self.disturb(random);
        self.run(70, random);
        assert!(condition == Up || self.is_reported(), "seed {}: {condition:?} is healthy", self.seed);
        self.disturb(random);
        self.relay.condition = Up;
        self.run(130, random);
        // A relay without a cursor may have to wait for the last probe.
        if self.relay.identities.is_empty() {
            self.run(270, random);
        }
        let cursor = self.relay.cursor;
        self.run(10, random);
        if self.is_reported() {
            assert_eq!(cursor, 0, "seed {}: a relay that reads has a fault", self.seed);
            self.request_crawl();
            self.run(130, random);
        }
        assert_eq!((self.health.fault(), self.relay.identities.len() as u64), (None, ACCOUNTS), "seed {}", self.seed);
    }
}

/// A PDS with one event, which is then configured with a relay that knows the host and has read nothing.
fn with_new_relay(seed: u64, condition: Condition) -> (World, SplitMix) {
    let mut world =
        World { seed, relay: Relay { condition, knows_host: true, ..Relay::default() }, ..World::default() };
    world.start_tracking();
    world.send(0, false);
    world.restart();
    (world, SplitMix::new(seed))
}

#[test]
fn cursors_of_strangers_change_neither_the_sequence_nor_the_verdict() {
    for seed in 0..50 {
        let (mut world, mut random) = with_new_relay(seed, Condition::CutOff);
        world.strangers_send_cursors = true;
        world.disturb(&mut random);
        world.run(130, &mut random);
        assert_eq!((world.events.len(), world.health.fault()), (1, None), "seed {seed}");
        assert!(world.is_reported(), "seed {seed}");
        world.request_crawl();
        world.run(270, &mut random);
        world.disturb(&mut random);
        world.run(130, &mut random);
        assert_eq!((world.events.len(), world.health.fault().is_some()), (4, true), "seed {seed}");
    }
}

#[test]
fn strangers_without_cursors_neither_end_a_fault_nor_use_up_the_announcement() {
    for seed in 0..50 {
        let (mut world, mut random) = with_new_relay(seed, Condition::CutOff);
        world.disturb(&mut random);
        world.run(130, &mut random);
        assert_eq!((world.is_reported(), world.relay.announcements), (true, 0), "seed {seed}");
        world.relay.condition = Condition::Up;
        world.run(400, &mut random);
        assert_eq!((world.health.fault(), world.relay.identities.len() as u64), (None, ACCOUNTS), "seed {seed}");
    }
}

#[test]
fn event_just_before_a_restart_must_be_confirmed() {
    let (mut world, mut random) = with_new_relay(0, Condition::CutOff);
    world.send(0, false);
    world.restart();
    world.run(70, &mut random);
    assert_eq!((world.is_reported(), world.requests, world.events.len()), (true, 0, 2));
    assert!(world.health.awaits_first_crawl());
    world.request_crawl();
    assert!(!world.health.awaits_first_crawl());
}

#[test]
fn every_outage_is_a_fault_and_every_relay_hears_of_each_account_once() {
    // In the last two, a cursor comes to rest at an event that lookups confirmed before a restart.
    for seed in (0..200).chain([211, 250]) {
        let (mut world, mut random) = (World { seed, ..World::default() }, SplitMix::new(seed));
        world.start_tracking();
        world.send(0, false);
        world.restart();
        for _ in 0..4 {
            world.round(&mut random);
            assert!(!world.health.audit().lacks_commits(), "seed {seed}: a false alarm");
        }
        world.run(130, &mut random);
        let events = world.events.len();
        world.disturb(&mut random);
        world.run(130, &mut random);
        assert_eq!((world.events.len(), world.health.fault()), (events, None), "seed {seed}: a quiet PDS");
    }
}

/// A PDS whose relay accepted a crawl request `seconds` ago, and has read since.
fn with_reading_relay(seed: u64, seconds: u64) -> (World, SplitMix) {
    let (mut world, mut random) = with_new_relay(seed, Condition::Up);
    world.request_crawl();
    world.run(seconds, &mut random);
    (world, random)
}
