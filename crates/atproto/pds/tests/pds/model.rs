//! A model test with random account changes, crashes and restores. Sequence numbers must never repeat, and a follower
//! (a verifying firehose consumer) must end with the server's state.
//!
//! The *lost run* is what the server did after the backup was taken, which a restore discards.

use crate::server::{Server, encoded, follower};
use highwater_base::planted::{Bug, plant};
use highwater_consumer::Follower;
use highwater_consumer::follower::Output;
use highwater_pds::lifecycle::{Announce, Change};
use highwater_pds::restore::Marker;
use highwater_pds::{Position, State, Witness};
use highwater_repo::Tree;
use highwater_repo::mst::{Step, Walk};
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};
use std::collections::VecDeque;

/// The number of backups retained.
const BACKUPS_MAX: usize = 3;

#[derive(Debug, Clone, Copy)]
enum Action {
    Create(Option<Announce>),
    Write(usize, u8, i64),
    Change(usize, Change),
    /// Whether the WAL has no space for events.
    Full(bool),
    /// Start up, optionally crashing after this many records.
    Boot(Option<usize>),
    Checkpoint,
    Backup,
    /// Restore a recent backup with a marker, optionally after the follower has read all of the lost run.
    Restore(usize, bool),
    Follow,
    Seconds(u64),
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        Just(Change::Activate(Announce::OnActivation)),
        Just(Change::Activate(Announce::OnFirstWrite)),
        Just(Change::Lock),
        Just(Change::Lock),
        Just(Change::Lift),
        Just(Change::Lift),
        Just(Change::TakeDown),
        Just(Change::Restore),
        Just(Change::Deactivate),
        Just(Change::Reactivate),
        Just(Change::Decommission),
        Just(Change::Erase),
    ]
}

fn step() -> impl Strategy<Value = Action> {
    let announce = prop_oneof![Just(None), Just(Some(Announce::OnActivation)), Just(Some(Announce::OnFirstWrite))];
    prop_oneof![
        3 => announce.prop_map(Action::Create),
        10 => (0..6usize, 0..4u8, 0..1_000i64).prop_map(|(account, key, number)| Action::Write(account, key, number)),
        10 => (0..6usize, change()).prop_map(|(account, change)| Action::Change(account, change)),
        2 => any::<bool>().prop_map(Action::Full),
        4 => proptest::option::of(0..8usize).prop_map(Action::Boot),
        2 => Just(Action::Checkpoint),
        2 => Just(Action::Backup),
        2 => (0..BACKUPS_MAX, any::<bool>()).prop_map(|(backup, followed)| Action::Restore(backup, followed)),
        3 => Just(Action::Follow),
        2 => (1..100u64).prop_map(Action::Seconds),
    ]
}

struct World {
    server: Server,
    /// Retained backups, including those from before a restore, each with its number of accounts.
    backups: VecDeque<(crate::server::Directory, usize)>,
    names: Vec<String>,
    follower: Follower,
}

impl World {
    fn do_step(&mut self, step: Action) {
        // Advance time at each step, so that a restored host's clock is not behind the lost host's.
        self.server.now.0 += 1_000;
        match step {
            Action::Create(announce) if self.names.len() < 6 => {
                let name = format!("n{}", self.names.len());
                self.server.create(&name, announce);
                self.names.push(name);
            }
            Action::Create(_) => {}
            Action::Write(account, key, number) => {
                if let Some(name) = self.names.get(account).cloned() {
                    let _refused = self.server.write(&name, &format!("k{key}"), number);
                }
            }
            Action::Change(account, change) => {
                if let Some(name) = self.names.get(account).cloned() {
                    let _refused = self.server.change(&name, change);
                }
            }
            Action::Full(full) => self.server.full = full,
            Action::Boot(crash_after) => {
                self.server.full = false;
                let signs = self.server.directory.marker.is_some();
                let signed = self.server.signed.len();
                self.server.crash_after = crash_after;
                if self.server.boot().is_err() {
                    self.server.crash_after = None;
                    self.server.boot().expect("no crash is scheduled");
                }
                self.server.crash_after = None;
                assert!(signs || self.server.signed.len() == signed, "a start without a marker signs nothing");
                self.check_announced();
                let before = self.server.directory.log.len();
                self.server.boot().expect("no crash is scheduled");
                assert_eq!(self.server.directory.log.len(), before, "a start where nothing changed stores nothing");
            }
            Action::Checkpoint => self.server.checkpoint(),
            Action::Backup => {
                self.backups.push_front((self.server.directory.clone(), self.names.len()));
                self.backups.truncate(BACKUPS_MAX);
            }
            Action::Restore(backup, followed) => {
                let Some((backup, names)) = self.backups.get(backup).cloned() else { return };
                if followed {
                    self.server.follow(&mut self.follower);
                }
                // Restoring a volume takes time.
                self.server.now = self.server.now.plus_seconds(120);
                self.names = (0..names).map(|name| format!("n{name}")).collect();
                self.server.directory = backup;
                self.server.directory.marker = Some(Marker::default());
                self.do_step(Action::Boot(Some(2)));
            }
            Action::Follow => drop(self.server.follow(&mut self.follower)),
            Action::Seconds(seconds) => self.server.now = self.server.now.plus_seconds(seconds),
        }
        self.check_invariants();
    }

    /// Checks the invariants that hold after every step.
    fn check_invariants(&self) {
        let state = &self.server.state;
        for account in state.accounts.values() {
            if let Some(announced) = account.announced {
                assert!(
                    account.position().is_some(),
                    "{} was announced as {announced:?} and has no position",
                    account.did
                );
                // A restore does not announce decommissioned accounts, whatever the lost run sent.
                if !account.standing.decommissioned {
                    assert_eq!(self.server.announced.get(&account.id), Some(&announced), "{}", account.did);
                }
            }
            if account.standing.may_write() {
                assert!(account.head.is_some(), "{} may write and has no repository", account.did);
            }
        }
        // Recovery must reproduce the state exactly.
        let mut again = State::default();
        if let Some((rest, rows)) = &self.server.directory.checkpoint {
            again = State::decode_rest(rest.clone()).expect("it reads back");
            for row in rows {
                again.load_row(row.clone()).expect("it reads back");
            }
        }
        for payload in &self.server.directory.log {
            again.apply(&highwater_pds::Record::decode(payload.clone()).expect("it reads back")).expect("it fits");
        }
        assert_eq!(again.encode_rest(), state.encode_rest());
        assert!(again.accounts.values().map(encoded).eq(state.accounts.values().map(encoded)));
        assert_eq!(again.sequence.ceiling(), state.sequence.ceiling());
    }

    /// Checks that every status is announced, as it must be after startup.
    fn check_announced(&self) {
        for account in self.server.state.accounts.values().filter(|account| account.position().is_some()) {
            assert_eq!(account.position(), account.announced, "{}: the current status was not announced", account.did);
        }
    }

    /// Checks that a follower that reads everything converges on the server's state.
    fn check_convergence(&mut self) {
        self.do_step(Action::Boot(None));
        let found = self.server.follow(&mut self.follower);
        assert!(!found.iter().any(|output| matches!(output, Output::Refused(_))));
        for account in self.server.state.accounts.values().filter(|account| account.position().is_some()) {
            let held = self.follower.account(&account.did).expect("the follower knows the account");
            let active = account.position() == Some(Position::Active);
            assert_eq!(held.position().map(|position| position.is_active()), Some(active), "{}", account.did);
            if !active {
                continue;
            }
            assert!(held.is_synchronized(), "{}", account.did);
            assert_eq!(held.head().map(|head| head.rev), account.head.map(|head| head.rev), "{}", account.did);
            let (blocks, head) = (&self.server.directory.blocks, account.head.expect("exists"));
            let mut walk = Walk::new(&Tree::open(head.data, blocks).expect("intact"));
            let mut stored = Vec::new();
            while let Some(step) = walk.next(blocks).expect("intact") {
                if let Step::Record(key, cid) = step {
                    stored.push((key.to_string(), cid));
                }
            }
            let held = held.records().expect("they are known").iter().map(|(key, record)| (key.clone(), record.cid));
            assert_eq!(held.collect::<Vec<_>>(), stored, "{}", account.did);
        }
    }
}

/// Runs up to `cases` random histories. On failure, returns how many it took.
fn run_histories(cases: u32, max_shrink_iters: u32) -> Result<(), u32> {
    let config = ProptestConfig { cases, max_shrink_iters, failure_persistence: None, ..ProptestConfig::default() };
    // Use a fixed seed.
    let random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut runner = TestRunner::new_with_rng(config, random);
    let cases_run = std::cell::Cell::new(0);
    let result = runner.run(&proptest::collection::vec(step(), 1..60), |steps| {
        cases_run.set(cases_run.get() + 1);
        let (server, follower) = (Server { witness: Some(Witness::default()), ..Server::new() }, follower());
        let mut world = World { server, backups: VecDeque::new(), names: Vec::new(), follower };
        steps.into_iter().for_each(|step| world.do_step(step));
        world.check_convergence();
        Ok(())
    });
    result.map_err(|error| {
        eprintln!("{error}");
        cases_run.get()
    })
}

/// The test server itself asserts that sequence numbers increase across runs, that no revision is signed twice, that
/// advancing a row matches applying its record, and that the follower reports no violation.
#[test]
fn numbers_never_repeat_and_followers_converge() {
    assert_eq!(run_histories(192, 256), Ok(()));
}

/// Shows that the model test can fail.
#[test]
fn model_finds_planted_bugs() {
    for bug in [Bug::ForgetAnnounced, Bug::KeepFloor, Bug::SkipFreshCommits] {
        plant(Some(bug));
        let found = run_histories(192, 0);
        plant(None);
        assert!(found.is_err(), "{bug:?} was not found");
    }
}
