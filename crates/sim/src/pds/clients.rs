//! The simulated clients of the PDS: they make random requests, read the firehose, and check both against a model.
//!
//! A *session* is one period in which a server runs the PDS; `Host` is its handle. A restart or a failover begins a new
//! one.

use super::backup_model::Backups;
use super::blob_model::Blobs;
use super::model::{AccountModel, AccountState, COLLECTION, ModelWrite, PendingRequest, PendingResult};
use super::observer::{Observer, account_of};
use super::previous::PreviousSession;
use super::seen::{Kind, Seen};
use super::server::take_result;
use super::swarm::Swarm;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::trace::Trace;
use bytes::Bytes;
use highwater_base::random::SplitMix;
use highwater_base::{Millis, Random};
use highwater_host::{
    Action, CommitError, Delivery, Host, NewAccount, Pending, RecordWrite, Refused, Subscription, WriteBatch,
};
use highwater_pds::lifecycle::Change;
use highwater_pds::{AccountId, Fact, credentials};
use highwater_repo::data::{Map, Value, encode};
use highwater_repo::key::Curve;
use highwater_repo::syntax::Did;
use highwater_repo::{Cid, Codec};
use std::collections::{BTreeMap, BTreeSet};

/// The most writes in a batch.
const BATCH_MAX: u64 = 6;
/// The most unacknowledged requests to one account.
const PENDING_MAX: usize = 8;

/// A request's pending result; `None` if it will never arrive.
type Outcome<T> = Option<Pending<Result<T, Refused>>>;

/// A subscriber that reads every event as early as possible.
pub(super) struct Subscriber {
    pub subscription: Subscription,
    /// The last sequence number that its session may have sent so far.
    pub seq: u64,
}

/// The clients of a PDS, and the state of its oracles.
pub(crate) struct Clients {
    /// The run's random configuration.
    pub swarm: Swarm,
    pub random: SplitMix,
    /// The true time.
    pub now: Millis,
    /// How far the server's time may be from it.
    pub clock_error_ms: u64,
    /// The latest session. It may have ended.
    pub host: Option<Host>,
    /// Whether a restore has begun and no session has started since.
    pub restoring: bool,
    /// Whether the next start must not write any record.
    pub expects_idle_start: bool,
    pub blobs: Blobs,
    pub seen: Seen,
    pub backups: Backups,
    pub accounts: BTreeMap<AccountId, AccountModel>,
    pub(super) creating: Vec<(AccountState, Outcome<AccountId>)>,
    pub(super) resyncs: Vec<(AccountId, Outcome<()>)>,
    pub(super) resynced: BTreeSet<AccountId>,
    pub(super) subscriber: Option<Subscriber>,
    /// Subscribers of earlier sessions. A deposed leader may keep sending to them until it learns of its successor.
    pub(super) old_session_subscribers: Vec<Subscriber>,
    pub(super) observers: Vec<Observer>,
    pub(super) previous: Option<PreviousSession>,
    /// The highest sequence number minus the number of events. Only a restore changes it.
    pub(super) skipped_numbers: Option<u64>,
    records: u64,
}

impl Clients {
    pub fn new(swarm: Swarm, seed: u64) -> Self {
        Self {
            observers: (0..swarm.observers).map(|_| Observer::new()).collect(),
            swarm,
            random: SplitMix::new(seed),
            now: Millis(0),
            clock_error_ms: 0,
            host: None,
            restoring: false,
            expects_idle_start: false,
            blobs: Blobs::default(),
            seen: Seen::default(),
            backups: Backups::default(),
            accounts: BTreeMap::new(),
            creating: Vec::new(),
            resyncs: Vec::new(),
            resynced: BTreeSet::new(),
            subscriber: None,
            old_session_subscribers: Vec::new(),
            previous: None,
            skipped_numbers: None,
            records: 0,
        }
    }

    pub fn note(&self, trace: &mut Trace, event: std::fmt::Arguments<'_>) {
        trace.note(self.now.0 % 1_000_000_000, event);
    }

    /// The current session, unless it has ended.
    pub fn serving(&self) -> Option<Host> {
        self.host.clone().filter(|host| host.ended().is_none())
    }

    /// Whether a session serves and every request has its result.
    pub fn is_settled(&self) -> bool {
        self.serving().is_some() && !self.has_pending()
    }

    pub(super) fn has_pending(&self) -> bool {
        self.accounts.values().any(|model| !model.asked.is_empty())
            || !self.creating.is_empty()
            || !self.resyncs.is_empty()
    }

    /// Makes a random request, or lets a consumer act.
    pub fn step(&mut self, trace: &mut Trace) -> Checked {
        match self.random.below(16) {
            0 => self.create(trace),
            1..=6 => self.write(trace)?,
            7 => self.change(trace)?,
            8 => self.password(trace)?,
            9 => self.write_blob_record(trace)?,
            10 => self.count_coverage(trace),
            11 => {
                if let Some(id) = self.pick_account() {
                    self.resync(trace, id);
                }
            }
            _ => self.observe(trace)?,
        }
        Ok(())
    }

    /// Disconnects from the session. Events and results that it has already delivered count.
    pub fn disconnect(&mut self, trace: &mut Trace) -> Checked {
        self.collect(trace)?;
        if let Some(host) = self.host.take() {
            self.previous = Some(self.describe_end(&host));
        }
        if let Some(subscriber) = self.subscriber.take() {
            self.old_session_subscribers.push(subscriber);
        }
        self.observers.iter_mut().for_each(Observer::disconnect);
        self.accounts.values_mut().for_each(AccountModel::mark_results_lost);
        self.creating.iter_mut().for_each(|(_, pending)| *pending = None);
        self.resyncs.clear();
        Ok(())
    }

    /// Collects and checks all available events and results.
    pub fn collect(&mut self, trace: &mut Trace) -> Checked {
        self.check_old_session_events()?;
        let Some(host) = self.host.clone() else { return Ok(()) };
        self.read_live_events(&host, trace)?;
        for model in self.accounts.values_mut() {
            model.apply_results()?;
        }
        self.collect_resyncs();
        self.collect_created(&host, trace)?;
        self.check_rows(&host)
    }

    fn read_live_events(&mut self, host: &Host, trace: &mut Trace) -> Checked {
        let Some(subscriber) = &mut self.subscriber else { return Ok(()) };
        while let Some(Delivery::Frames(frames)) = subscriber.subscription.take() {
            for frame in frames {
                trace.mix(u64::from(frame.iter().fold(0u32, |sum, byte| sum.rotate_left(5) ^ u32::from(*byte))));
                let seq = self.seen.take(frame)?;
                hold(Invariant::SequenceHasNoGap, seq == subscriber.seq + 1, || {
                    format!("{seq} follows {}", subscriber.seq)
                })?;
                subscriber.seq = seq;
                if let Some(id) = self.seen.history.window.get(&seq).and_then(|event| account_of(host, &event.did))
                    && let Some(model) = self.accounts.get_mut(&id)
                {
                    model.changed = true;
                }
            }
        }
        Ok(())
    }

    /// Checks that a deposed leader sends only events that its successor already had when it started.
    fn check_old_session_events(&mut self) -> Checked {
        for mut subscriber in std::mem::take(&mut self.old_session_subscribers) {
            match subscriber.subscription.take() {
                Some(Delivery::Frames(frames)) => {
                    frames.into_iter().try_for_each(|frame| self.seen.check_late(frame, subscriber.seq))?;
                    self.old_session_subscribers.push(subscriber);
                }
                Some(_) => {}
                None => self.old_session_subscribers.push(subscriber),
            }
        }
        Ok(())
    }

    fn collect_resyncs(&mut self) {
        for (id, mut pending) in std::mem::take(&mut self.resyncs) {
            match take_result(&mut pending) {
                Some(Ok(())) => drop(self.resynced.insert(id)),
                Some(Err(Refused::Unsettled(CommitError::Stopped(_)))) | None => self.resyncs.push((id, pending)),
                Some(Err(_)) => {}
            }
        }
    }

    /// Adds newly created accounts to the model.
    fn collect_created(&mut self, host: &Host, trace: &mut Trace) -> Checked {
        for (expected, mut pending) in std::mem::take(&mut self.creating) {
            match take_result(&mut pending) {
                Some(Ok(id)) => {
                    let Some(did) = host.state(|state| state.accounts.get(&id).map(|row| row.did.clone())) else {
                        return violated(Invariant::AccountsStay, format!("account {} is not there", id.0));
                    };
                    self.accounts.insert(id, AccountModel::new(did, expected));
                }
                Some(Err(Refused::Unsettled(CommitError::Stopped(_)))) | None => {
                    self.creating.push((expected, pending))
                }
                Some(Err(Refused::Unsettled(CommitError::Full))) => {
                    trace.cover("transaction rejected for lack of space")
                }
                Some(Err(_)) => {}
            }
        }
        Ok(())
    }

    fn count_coverage(&self, trace: &mut Trace) {
        let Some(host) = self.serving() else { return };
        let status = host.status();
        let has_expired = host.state(|state| state.events.oldest().is_some_and(|point| point.ordinal > 0));
        for (is_reached, what) in [
            (status.turns_refused > 0, "transaction rejected for lack of space"),
            (has_expired, "events expired"),
            (status.checkpoints > 0, "PDS checkpoint"),
        ] {
            if is_reached {
                trace.cover(what);
            }
        }
    }

    /// Accounts that are neither erased nor decommissioned, counting pending requests.
    fn live_accounts(&self) -> usize {
        let flags = self.accounts.values().map(|model| model.projected_state().standing);
        flags.filter(|flags| !flags.erased && !flags.decommissioned).count()
    }

    /// A random account, unless too many of its requests are pending.
    pub fn pick_account(&mut self) -> Option<AccountId> {
        let index = self.random.below(self.accounts.len() as u64) as usize;
        let (id, model) = self.accounts.iter().nth(index)?;
        (model.asked.len() < PENDING_MAX).then_some(*id)
    }

    pub fn create(&mut self, trace: &mut Trace) {
        if self.accounts.len() + self.creating.len() >= self.swarm.accounts_max {
            return;
        }
        let activate = self.random.below(4) > 0;
        let curve = if self.random.below(4) == 0 { Curve::P256 } else { Curve::K256 };
        self.create_account(trace, activate, curve);
    }

    pub fn create_account(&mut self, trace: &mut Trace, activate: bool, curve: Curve) {
        let Some(host) = self.serving() else { return };
        let expected = AccountState::new(activate.then_some(self.swarm.announce));
        self.note(trace, format_args!("create, activate: {activate}, {curve:?}"));
        let new = NewAccount { handle: None, password_hash: None, curve, activate };
        self.creating.push((expected, Some(host.create_account(new))));
    }

    /// Generates a record that is either unique or one of a few common ones.
    pub(super) fn record(&mut self) -> Bytes {
        self.records += 1;
        let (number, bytes) = match self.random.below(4) {
            0 => (self.random.below(3), 10),
            1 => (self.records, self.swarm.record_bytes_max),
            _ => (self.records, 20 + self.random.below(100)),
        };
        let mut map = Map::new();
        map.insert("$type", Value::Text(COLLECTION.into()));
        map.insert("text", Value::Text(format!("{number:>width$}", width = bytes as usize)));
        encode(&Value::Map(map)).into()
    }

    /// Generates a batch of writes to distinct keys.
    fn random_writes(&mut self, id: AccountId) -> Vec<(ModelWrite, RecordWrite)> {
        let projected = self.accounts[&id].projected_state();
        let count = if self.random.below(3) == 0 { 1 + self.random.below(BATCH_MAX) } else { 1 };
        let mut wanted: BTreeMap<String, (ModelWrite, RecordWrite)> = BTreeMap::new();
        for _ in 0..count {
            let rkey = format!("key{}", self.random.below(self.swarm.keys));
            let path = format!("{COLLECTION}/{rkey}");
            let current = projected.records.get(&path).copied();
            let action = match (self.random.below(10), current) {
                (0, _) => Action::Create,
                (1, _) => Action::Update,
                (2, _) => Action::Delete,
                (3, _) => Action::Remove,
                (_, None) if self.random.below(2) == 0 => Action::Create,
                _ => Action::Put,
            };
            let record = (!matches!(action, Action::Delete | Action::Remove)).then(|| self.record());
            let cid = record.as_ref().map(|record| Cid::of(Codec::DagCbor, record));
            let swap = match self.random.below(12) {
                0 => Some(current),
                1 => Some(cid),
                _ => None,
            };
            let write =
                RecordWrite { action, collection: COLLECTION.to_owned(), rkey: Some(rkey), record, swap_record: swap };
            wanted.insert(path.clone(), (ModelWrite { action, path, cid, swap }, write));
        }
        wanted.into_values().collect()
    }

    pub fn write(&mut self, trace: &mut Trace) -> Checked {
        let Some((host, id)) = self.serving().zip(self.pick_account()) else { return Ok(()) };
        let settled = self.accounts[&id].asked.is_empty();
        let wanted = self.random_writes(id);
        let head = host.state(|state| state.accounts.get(&id).and_then(|row| row.head));
        let (swap_commit, wrong) = match self.random.below(15) {
            // The latest commit is known only while no request is pending.
            0 if settled => (head.map(|head| head.commit), false),
            1 => (Some(Cid::of(Codec::DagCbor, b"no commit")), true),
            _ => (None, false),
        };
        let (wanted, writes): (Vec<_>, Vec<_>) = wanted.into_iter().unzip();
        self.note(trace, format_args!("account {}: write {}", id.0, writes.len()));
        let waiting = PendingResult::Write(host.write(id, WriteBatch { writes, swap_commit }));
        self.submit(id, PendingRequest::Write(wanted, wrong), waiting)
    }

    /// Writes one record, or deletes it if `record` is `None`.
    pub(super) fn put(&mut self, id: AccountId, rkey: &str, record: Option<Bytes>) -> Checked {
        let Some(host) = self.serving() else { return Ok(()) };
        let action = if record.is_some() { Action::Put } else { Action::Remove };
        let cid = record.as_ref().map(|record| Cid::of(Codec::DagCbor, record));
        let wanted = ModelWrite { action, path: format!("{COLLECTION}/{rkey}"), cid, swap: None };
        let collection = COLLECTION.to_owned();
        let write = RecordWrite { action, collection, rkey: Some(rkey.to_owned()), record, swap_record: None };
        let waiting = PendingResult::Write(host.write(id, WriteBatch { writes: vec![write], swap_commit: None }));
        self.submit(id, PendingRequest::Write(vec![wanted], false), waiting)
    }

    fn submit(&mut self, id: AccountId, request: PendingRequest, waiting: PendingResult) -> Checked {
        let Some(model) = self.accounts.get_mut(&id) else { return Ok(()) };
        model.asked.push_back((request, waiting));
        model.changed = true;
        model.apply_results()
    }

    pub fn change(&mut self, trace: &mut Trace) -> Checked {
        let Some(id) = self.pick_account() else { return Ok(()) };
        let change = self.random_status_change(id);
        self.submit_change(trace, id, change)
    }

    fn random_status_change(&mut self, id: AccountId) -> Change {
        let flags = self.accounts[&id].projected_state().standing;
        match self.random.below(24) {
            0 if self.live_accounts() > 1 => Change::Erase,
            1 if self.live_accounts() > 1 => Change::Decommission,
            2..=4 => Change::TakeDown,
            5..=7 => Change::Restore,
            8..=9 => Change::Deactivate,
            10..=12 => Change::Reactivate,
            _ if !flags.activated => Change::Activate(self.swarm.announce),
            // Soon reactivate an account that cannot write, since it exercises little.
            14..=19 if flags.taken_down => Change::Restore,
            14..=19 if flags.deactivated => Change::Reactivate,
            _ if flags.suspended => Change::Lift,
            13 => Change::Lift,
            _ => Change::Lock,
        }
    }

    /// Requests a status change.
    pub fn submit_change(&mut self, trace: &mut Trace, id: AccountId, change: Change) -> Checked {
        let Some(host) = self.serving() else { return Ok(()) };
        if change == Change::Lift && self.accounts[&id].projected_state().standing.suspended {
            trace.cover("lock lifted");
        }
        if change == Change::Erase {
            trace.cover("account erased");
        }
        self.note(trace, format_args!("account {}: {change:?}", id.0));
        let waiting = PendingResult::Change(host.change(id, change));
        self.submit(id, PendingRequest::Change(change), waiting)
    }

    fn password(&mut self, trace: &mut Trace) -> Checked {
        let Some((host, id)) = self.serving().zip(self.pick_account()) else { return Ok(()) };
        self.records += 1;
        let hash = format!("hash {}", self.records);
        let fact = Fact::Credentials(id, credentials::Change::Password(hash.clone()));
        self.note(trace, format_args!("account {}: {hash}", id.0));
        let waiting = PendingResult::Fact(host.fact(id, fact));
        self.submit(id, PendingRequest::Password(hash), waiting)
    }

    /// Requests `#account` and `#sync` events. That changes no account, so the model ignores it.
    pub(super) fn resync(&mut self, trace: &mut Trace, id: AccountId) {
        let Some(host) = self.serving() else { return };
        self.note(trace, format_args!("account {}: resync", id.0));
        self.resyncs.push((id, Some(host.resync(id))));
    }

    /// Performs a random consumer action.
    pub fn observe(&mut self, trace: &mut Trace) -> Checked {
        let Some(host) = self.serving() else { return Ok(()) };
        let index = self.random.below(self.observers.len() as u64) as usize;
        let (choice, from_start) = (self.random.below(8), self.random.below(3) > 0);
        let most = 1 + self.random.below(40) as usize;
        let observer = &mut self.observers[index];
        let (outdated, fetched) = (observer.outdated, observer.fetched);
        let read = match choice {
            0 if observer.is_connected() => {
                observer.disconnect();
                0
            }
            _ if !observer.is_connected() => {
                observer.connect(&host, from_start, self.now)?;
                let is_erased =
                    |did: &Did| self.accounts.values().any(|model| model.did == *did && model.settled.standing.erased);
                let mut unread =
                    self.seen.history.window.range(observer.follower.cursor().unwrap_or(u64::MAX)..).skip(1);
                if unread.any(|(_, event)| matches!(event.kind, Kind::Commit(_)) && is_erased(&event.did)) {
                    trace.count("replay omits commits of an erased account");
                }
                0
            }
            _ => observer.read_from(Some(&host), self.now, most)?,
        };
        if observer.outdated > outdated {
            trace.cover("outdated cursor");
        }
        if observer.fetched > fetched {
            trace.cover("repository fetched");
        }
        let cursor = observer.follower.cursor();
        self.note(trace, format_args!("consumer {index} read {read} and is at {cursor:?}"));
        Ok(())
    }
}
