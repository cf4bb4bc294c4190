//! The simulation's state and its random workload.

use super::backups::Backups;
use super::model::{Known, PendingRequest, Shape, Waiting, Wanted};
use super::observer::Observer;
use super::seen::Seen;
use super::server::{Server, taken};
use super::swarm::Swarm;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::server::Death;
use crate::trace::Trace;
use bytes::Bytes;
use highwater_base::random::SplitMix;
use highwater_base::{Millis, Random};
use highwater_host::{Action, Delivery, Host, NewAccount, Pending, RecordWrite, Refused, Subscription, WriteBatch};
use highwater_pds::lifecycle::Change;
use highwater_pds::{AccountId, Fact, Position, credentials};
use highwater_repo::data::{Map, Value, encode};
use highwater_repo::key::Curve;
use highwater_repo::{Cid, Codec};
use std::collections::BTreeMap;

/// The collection of all records.
const COLLECTION: &str = "app.example.note";
/// The most writes in a batch.
const BATCH_MAX: u64 = 6;
/// Checkpoints allowed for a full WAL to regain space.
const ATTEMPTS_MAX: usize = 10;
/// The longest pause between steps.
const PAUSE_MS_MAX: u64 = 1_200_000;

/// A pending account creation.
pub(crate) type Creating = (Shape, Option<Pending<Result<AccountId, Refused>>>);

/// The world of one seed.
pub struct World {
    pub(crate) swarm: Swarm,
    pub(crate) random: SplitMix,
    /// The event trace.
    pub trace: Trace,
    /// The server.
    pub server: Server,
    pub(crate) accounts: BTreeMap<AccountId, Known>,
    pub(crate) creating: Vec<Creating>,
    pub(crate) seen: Seen,
    /// A subscriber that reads every event as early as possible.
    pub(crate) tap: Option<Subscription>,
    pub(crate) observers: Vec<Observer>,
    pub(crate) backups: Backups,
    /// Whether a restore marker exists.
    pub(crate) restoring: bool,
    pub(crate) clock_lagged: bool,
    pub(crate) healed: bool,
    records: u64,
}

impl World {
    /// Creates the initial world for a seed.
    #[must_use]
    pub fn new(seed: u64, print: bool) -> Self {
        Self::with(Swarm::draw(seed), seed, print)
    }

    /// Creates the initial world with the given parameters.
    #[must_use]
    pub fn with(swarm: Swarm, seed: u64, print: bool) -> Self {
        let mut trace = Trace::new(print);
        trace.note(0, format_args!("{swarm:?}"));
        let observers = (0..swarm.observers).map(|_| Observer::new()).collect();
        Self {
            server: Server::new(&swarm, seed),
            swarm,
            random: SplitMix::new(seed),
            trace,
            accounts: BTreeMap::new(),
            creating: Vec::new(),
            seen: Seen::default(),
            tap: None,
            observers,
            backups: Backups::default(),
            restoring: false,
            clock_lagged: false,
            healed: false,
            records: 0,
        }
    }

    pub(crate) fn random_below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    pub(crate) fn note(&mut self, event: std::fmt::Arguments<'_>) {
        self.trace.note(self.server.clocks.true_ms() % 1_000_000_000, event);
    }

    /// Performs one random step.
    /// # Errors
    /// A violated invariant.
    pub fn step(&mut self) -> Checked {
        let ms = match self.random.below(40) {
            0 => self.random.below(PAUSE_MS_MAX),
            _ => self.random.below(self.swarm.step_ms_max),
        };
        self.server.clocks.pass(1 + ms);
        if self.swarm.fault_every > 0 && self.random.below(self.swarm.fault_every) == 0 {
            self.fault()?;
        }
        if self.server.process.is_none() {
            if self.random.below(3) > 0 {
                self.start()?;
            }
        } else {
            match self.random.below(20) {
                0 => self.create(),
                1..=6 => self.write()?,
                7 => self.change()?,
                8 => self.password()?,
                9..=14 => self.pump()?,
                15 => self.resync(),
                _ => self.observe()?,
            }
        }
        self.end_if_failed()
    }

    /// Ends the process if its disk has stopped or its WAL has failed.
    pub(crate) fn end_if_failed(&mut self) -> Checked {
        let Some(death) = self.server.must_die().filter(|_| self.server.process.is_some()) else { return Ok(()) };
        self.trace.meet(match self.server.disk.stopped() {
            true => "a server of accounts died in the middle of an operation",
            false => "the log of accounts failed",
        });
        self.die(death)
    }

    /// The process or its machine dies.
    pub(crate) fn die(&mut self, death: Death) -> Checked {
        self.note(format_args!("the server dies: {death:?}"));
        if death == Death::Power {
            self.trace.meet("a server of accounts lost power");
        }
        // Events and results that were already delivered count, even though the process dies.
        self.drain()?;
        self.leave();
        self.server.die(death);
        Ok(())
    }

    /// Shuts the process down cleanly.
    pub(crate) fn stop(&mut self) -> Checked {
        self.note(format_args!("the server stops"));
        self.server.stop();
        self.drain()?;
        self.leave();
        Ok(())
    }

    fn leave(&mut self) {
        self.tap = None;
        self.observers.iter_mut().for_each(Observer::disconnect);
        self.accounts.values_mut().for_each(Known::lose_answers);
        self.creating.iter_mut().for_each(|(_, pending)| *pending = None);
    }

    /// Collects all available events and results.
    fn drain(&mut self) -> Checked {
        while let Some(delivery) = self.tap.as_mut().and_then(Subscription::take) {
            let Delivery::Frames(frames) = delivery else {
                self.tap = None;
                break;
            };
            for frame in frames {
                self.trace.mix(u64::from(frame.iter().fold(0u32, |sum, byte| sum.rotate_left(5) ^ u32::from(*byte))));
                let seq = self.seen.take(frame)?;
                if let Some(id) = self.seen.history.window.get(&seq).and_then(|shown| self.account_of(&shown.did))
                    && let Some(known) = self.accounts.get_mut(&id)
                {
                    known.changed = true;
                }
            }
        }
        for known in self.accounts.values_mut() {
            known.take_answers()?;
        }
        self.created()
    }

    /// Adds newly created accounts to the model.
    fn created(&mut self) -> Checked {
        let mut waiting = Vec::new();
        for (shape, mut pending) in std::mem::take(&mut self.creating) {
            match taken(&mut pending) {
                Some(Ok(id)) => {
                    let did = self
                        .server
                        .host()
                        .and_then(|host| host.state(|state| state.accounts.get(&id).map(|row| row.did.clone())));
                    match did {
                        Some(did) => drop(self.accounts.insert(id, Known::new(did, shape))),
                        // The process that created it has just stopped.
                        None if self.server.process.is_none() => waiting.push((shape, None)),
                        None => return violated(Invariant::AccountsStay, format!("account {} is not there", id.0)),
                    }
                }
                Some(Err(Refused::Unsettled(highwater_host::CommitError::Stopped(_)))) => waiting.push((shape, None)),
                Some(Err(_)) => self.trace.meet("a turn found no space"),
                None => waiting.push((shape, pending)),
            }
        }
        self.creating = waiting;
        Ok(())
    }

    /// Runs the writer once and checks the results.
    pub(crate) fn pump(&mut self) -> Checked {
        self.server.pump();
        self.drain()?;
        if self.server.must_die().is_some() {
            return Ok(());
        }
        self.check_rows()?;
        self.count_coverage();
        let hash = self.server.disk.trace_hash();
        self.trace.mix(hash);
        Ok(())
    }

    /// Counts coverage points.
    fn count_coverage(&mut self) {
        let Some(host) = self.server.host() else { return };
        let status = host.status();
        let given_up = host.state(|state| state.events.oldest().is_some_and(|point| point.ordinal > 0));
        for (met, what) in [
            (status.turns_refused > 0, "a turn found no space"),
            (given_up, "frames were given up"),
            (status.checkpoints > 0, "a checkpoint of accounts was made"),
        ] {
            if met {
                self.trace.meet(what);
            }
        }
    }

    /// Whether any account has an unannounced status.
    pub(crate) fn untold(&self) -> bool {
        let untold = |row: &highwater_pds::Account| row.position().is_some() && row.position() != row.announced;
        self.server.host().is_some_and(|host| host.state(|state| state.accounts.values().any(untold)))
    }

    fn pick(&mut self) -> Option<AccountId> {
        let index = self.random.below(self.accounts.len() as u64) as usize;
        self.accounts.keys().nth(index).copied()
    }

    pub(crate) fn create(&mut self) {
        let Some(host) = self.server.host().cloned() else { return };
        if self.accounts.len() + self.creating.len() >= self.swarm.accounts_max {
            return;
        }
        let activate = self.random.below(4) > 0;
        let curve = if self.random.below(4) == 0 { Curve::P256 } else { Curve::K256 };
        self.make(&host, activate, curve);
    }

    /// Requests a new account.
    pub(crate) fn make(&mut self, host: &Host, activate: bool, curve: Curve) {
        let shape = Shape::new(activate.then_some(self.swarm.announce));
        self.note(format_args!("create, activate: {activate}, {curve:?}"));
        let new = NewAccount { handle: None, password_hash: None, curve, activate };
        self.creating.push((shape, Some(host.create_account(new))));
    }

    /// Generates a record that is either unique or one of a few common ones.
    fn record(&mut self) -> Bytes {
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
    fn draw_writes(&mut self, id: AccountId) -> Vec<(Wanted, RecordWrite)> {
        let ahead = self.accounts[&id].ahead();
        let count = if self.random.below(3) == 0 { 1 + self.random.below(BATCH_MAX) } else { 1 };
        let mut wanted: BTreeMap<String, (Wanted, RecordWrite)> = BTreeMap::new();
        for _ in 0..count {
            let rkey = format!("key{}", self.random.below(self.swarm.keys));
            let path = format!("{COLLECTION}/{rkey}");
            let there = ahead.records.get(&path).copied();
            let action = match (self.random.below(10), there) {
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
                0 => Some(there),
                1 => Some(cid),
                _ => None,
            };
            let write =
                RecordWrite { action, collection: COLLECTION.to_owned(), rkey: Some(rkey), record, swap_record: swap };
            wanted.insert(path.clone(), (Wanted { action, path, cid, swap }, write));
        }
        wanted.into_values().collect()
    }

    pub(crate) fn write(&mut self) -> Checked {
        let Some((host, id)) = self.server.host().cloned().zip(self.pick()) else { return Ok(()) };
        let settled = self.accounts[&id].asked.is_empty();
        let wanted = self.draw_writes(id);
        let head = host.state(|state| state.accounts.get(&id).and_then(|row| row.head));
        let (swap_commit, wrong) = match self.random.below(15) {
            // The latest commit is known only while no request is pending.
            0 if settled => (head.map(|head| head.commit), false),
            1 => (Some(Cid::of(Codec::DagCbor, b"no commit")), true),
            _ => (None, false),
        };
        let (wanted, writes): (Vec<_>, Vec<_>) = wanted.into_iter().unzip();
        self.note(format_args!("account {}: write {}", id.0, writes.len()));
        let waiting = Waiting::Write(host.write(id, WriteBatch { writes, swap_commit }));
        self.submit(id, PendingRequest::Write(wanted, wrong), waiting)
    }

    fn submit(&mut self, id: AccountId, asked: PendingRequest, waiting: Waiting) -> Checked {
        let Some(known) = self.accounts.get_mut(&id) else { return Ok(()) };
        known.asked.push_back((asked, waiting));
        known.changed = true;
        known.take_answers()
    }

    pub(crate) fn change(&mut self) -> Checked {
        let Some((host, id)) = self.server.host().cloned().zip(self.pick()) else { return Ok(()) };
        let change = self.draw_change(id);
        self.submit_change(&host, id, change)
    }

    fn draw_change(&mut self, id: AccountId) -> Change {
        let standing = self.accounts[&id].ahead().standing;
        match self.random.below(24) {
            0 if self.accounts.len() > 1 => Change::Erase,
            1 if self.accounts.len() > 1 => Change::Decommission,
            2..=4 => Change::TakeDown,
            5..=7 => Change::Restore,
            8..=9 => Change::Deactivate,
            10..=12 => Change::Reactivate,
            _ if !standing.activated => Change::Activate(self.swarm.announce),
            // Soon reactivate an account that cannot write, since it exercises little.
            14..=19 if standing.taken_down => Change::Restore,
            14..=19 if standing.deactivated => Change::Reactivate,
            _ if standing.suspended => Change::Lift,
            13 => Change::Lift,
            _ => Change::Lock,
        }
    }

    /// Requests a status change.
    pub(crate) fn submit_change(&mut self, host: &Host, id: AccountId, change: Change) -> Checked {
        if change == Change::Lift && self.accounts[&id].ahead().standing.suspended {
            self.trace.meet("an account was locked and lifted");
        }
        if change == Change::Erase {
            self.trace.meet("an account was erased");
        }
        self.note(format_args!("account {}: {change:?}", id.0));
        let waiting = Waiting::Change(host.change(id, change));
        self.submit(id, PendingRequest::Change(change), waiting)
    }

    fn password(&mut self) -> Checked {
        let Some((host, id)) = self.server.host().cloned().zip(self.pick()) else { return Ok(()) };
        self.records += 1;
        let hash = format!("hash {}", self.records);
        let fact = Fact::Credentials(id, credentials::Change::Password(hash.clone()));
        self.note(format_args!("account {}: {hash}", id.0));
        let waiting = Waiting::Fact(host.fact(id, fact));
        self.submit(id, PendingRequest::Password(hash), waiting)
    }

    /// Requests a resync. It changes no state, so the result is ignored.
    fn resync(&mut self) {
        if let Some((host, id)) = self.server.host().cloned().zip(self.pick()) {
            self.note(format_args!("account {}: told once more", id.0));
            drop(host.resync(id));
        }
    }

    /// Performs a random consumer action.
    pub(crate) fn observe(&mut self) -> Checked {
        let Some(host) = self.server.host().cloned() else { return Ok(()) };
        let index = self.random.below(self.observers.len() as u64) as usize;
        let (choice, from_start) = (self.random.below(8), self.random.below(3) > 0);
        let most = 1 + self.random.below(40) as usize;
        let now = Millis(self.server.clocks.true_ms());
        let observer = &mut self.observers[index];
        let (outdated, fetched) = (observer.outdated, observer.fetched);
        let read = match choice {
            0 if observer.is_connected() => {
                observer.disconnect();
                0
            }
            _ if !observer.is_connected() => {
                observer.connect(&host, from_start, now)?;
                0
            }
            _ => observer.read(&self.server, most)?,
        };
        let (outdated, fetched) = (observer.outdated > outdated, observer.fetched > fetched);
        let cursor = observer.follower.cursor();
        if outdated {
            self.trace.meet("a consumer's cursor was outdated");
        }
        if fetched {
            self.trace.meet("a consumer fetched a repository");
        }
        self.note(format_args!("consumer {index} read {read} and is at {cursor:?}"));
        Ok(())
    }

    /// Runs until every request has a result.
    /// # Errors
    /// [`Invariant::Heals`] if one never does.
    pub(crate) fn settle(&mut self) -> Checked {
        for _ in 0..20 {
            let waits = self.accounts.values().any(|known| !known.asked.is_empty()) || !self.creating.is_empty();
            if !waits {
                break;
            }
            self.pump()?;
        }
        self.pump()?;
        let waits: Vec<u64> =
            self.accounts.iter().filter(|(_, known)| !known.asked.is_empty()).map(|(id, _)| id.0).collect();
        hold(Invariant::Heals, waits.is_empty() && self.creating.is_empty(), || {
            format!("accounts {waits:?} were not answered, nor {} that are on their way", self.creating.len())
        })
    }

    /// Accounts that relays know as active.
    pub(crate) fn active(&self) -> Vec<AccountId> {
        self.server.host().map_or_else(Vec::new, |host| {
            host.state(|state| {
                let rows = state.accounts.values().filter(|row| row.position() == Some(Position::Active));
                rows.map(|row| row.id).collect()
            })
        })
    }

    /// Activates the remaining accounts, so that consumers are also checked on those that only a lost run had announced.
    pub(crate) fn activate_all(&mut self) -> Checked {
        let Some(host) = self.server.host().cloned() else { return Ok(()) };
        let rows: Vec<_> = host.state(|state| state.accounts.values().cloned().collect());
        for row in rows.iter().filter(|row| row.position().is_none()) {
            if self.observers.iter().any(|observer| observer.chained_rev(&row.did).is_some()) {
                self.trace.meet("only a lost run had announced an account");
            }
            let change = Change::Activate(self.swarm.announce);
            self.submit(row.id, PendingRequest::Change(change), Waiting::Change(host.change(row.id, change)))?;
        }
        self.settle()
    }

    /// Resyncs every active account and writes to every writable one.
    /// # Errors
    /// [`Invariant::Heals`] if that fails for lack of space although the disk is no longer full.
    pub(crate) fn write_everywhere(&mut self) -> Checked {
        let Some(host) = self.server.host().cloned() else { return Ok(()) };
        let writers = self.accounts.iter().filter(|(_, known)| known.settled.standing.may_write());
        for id in writers.map(|(id, _)| *id).collect::<Vec<_>>() {
            if self.active().contains(&id) {
                self.resync_with_retries(&host, id)?;
            }
            let (record, path) = (self.record(), format!("{COLLECTION}/last"));
            let cid = Some(Cid::of(Codec::DagCbor, &record));
            let write = RecordWrite {
                action: Action::Put,
                collection: COLLECTION.to_owned(),
                rkey: Some("last".to_owned()),
                record: Some(record),
                swap_record: None,
            };
            let waiting = Waiting::Write(host.write(id, WriteBatch { writes: vec![write], swap_commit: None }));
            self.submit(
                id,
                PendingRequest::Write(vec![Wanted { action: Action::Put, path, cid, swap: None }], false),
                waiting,
            )?;
        }
        Ok(())
    }

    /// Resyncs an account, taking checkpoints until a full WAL has space.
    fn resync_with_retries(&mut self, host: &Host, id: AccountId) -> Checked {
        for _ in 0..ATTEMPTS_MAX {
            let mut waiting = Some(host.resync(id));
            self.pump()?;
            if let Some(Ok(())) = taken(&mut waiting) {
                return Ok(());
            }
            host.checkpoint_soon();
            self.server.clocks.pass(10_000);
            self.pump()?;
        }
        violated(Invariant::Heals, format!("relays are not told of account {} for want of space", id.0))
    }
}
