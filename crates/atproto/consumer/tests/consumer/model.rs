//! Runs the PDS state machine through random account histories, and checks that a follower (a verifying firehose
//! consumer) finds no violation and ends with the server's state.
//!
//! The *lost run* is what the server did after the backup was taken, which a restore discards.

use crate::machine::Machine;
use crate::stream::{BEGIN, create, delete, update};
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use highwater_consumer::follower::{Cause, Follower, Input, Options, Output};
use highwater_consumer::frame::Status;
use highwater_pds::lifecycle::{Announce, Change};
use highwater_pds::{Account, AccountId, Position};
use std::collections::BTreeSet;

/// Milliseconds between two steps.
const STEP_MS: u64 = 1_000;

/// A server, its follower and a random source.
struct History {
    machine: Machine,
    follower: Follower,
    random: SplitMix,
    /// The number of events delivered to the follower.
    read: usize,
    found: Vec<Output>,
    /// Accounts left out of the checks, because the restore sends no event to correct what the lost run sent for them.
    unknown: BTreeSet<AccountId>,
}

impl History {
    fn new(seed: u64) -> Self {
        let mut follower = Follower::new(Options::default());
        follower.step(BEGIN, Input::Connected { cursor: Some(0) });
        let (machine, random) = (Machine::new(BEGIN), SplitMix::new(seed));
        Self { machine, follower, random, read: 0, found: Vec::new(), unknown: BTreeSet::new() }
    }

    fn random_account(&mut self) -> Option<AccountId> {
        let ids = self.machine.state.accounts.keys().copied();
        let ids: Vec<AccountId> = ids.filter(|id| !self.unknown.contains(id)).collect();
        ids.get(self.random.below(ids.len() as u64) as usize).copied()
    }

    fn write(&mut self, id: AccountId) {
        let held: BTreeSet<String> =
            self.machine.records(&self.machine.state.accounts[&id]).into_iter().map(|(path, _)| path).collect();
        let mut keys: BTreeSet<u64> = BTreeSet::new();
        for _ in 0..=self.random.below(4) {
            keys.insert(self.random.below(40));
        }
        let value = self.random.below(1_000) as i64;
        let writes = keys.into_iter().map(|key| match (held.contains(&crate::stream::path(key)), value % 3) {
            (false, _) => create(key, value),
            (true, 0) => delete(key),
            (true, _) => update(key, -1 - value),
        });
        // Writes by inactive accounts are rejected.
        self.machine.write(id, &writes.collect::<Vec<_>>()).err();
    }

    /// Applies a random action to a random account.
    fn random_action(&mut self) {
        self.machine.now.0 += STEP_MS * 1_000;
        let (what, has_space) = (self.random.below(100), self.random.below(8) > 0);
        let Some(id) = self.random_account().filter(|_| what >= 9) else {
            let activate = [Some(Announce::OnActivation), Some(Announce::OnFirstWrite), None];
            return self.machine.create(activate[self.random.below(3) as usize], has_space);
        };
        let change = match what {
            9..60 => return self.write(id),
            60..64 => Change::Activate(Announce::OnActivation),
            64..66 => Change::Activate(Announce::OnFirstWrite),
            66..72 => Change::Lock,
            72..80 => Change::Lift,
            80..83 => Change::TakeDown,
            83..87 => Change::Restore,
            87..89 => Change::Deactivate,
            89..93 => Change::Reactivate,
            93..94 => Change::Erase,
            94..95 => Change::Decommission,
            _ => {
                self.machine.boot();
                return;
            }
        };
        self.machine.change(id, change, has_space);
    }

    /// Delivers new events to the follower, reconnecting occasionally.
    fn follow(&mut self) {
        if self.random.below(10) == 0 {
            self.connect();
        }
        while let Some((.., message)) = self.machine.sent.get(self.read) {
            self.read += 1;
            let message = message.clone();
            self.take(message);
        }
    }

    fn take(&mut self, message: bytes::Bytes) {
        let now = self.machine.millis();
        let found = self.follower.follow(now, Input::Message(message), &mut self.machine);
        self.found.extend(found);
    }

    fn connect(&mut self) {
        let cursor = self.follower.cursor().or(Some(0));
        self.follower.step(self.machine.millis(), Input::Connected { cursor });
        for message in self.machine.subscribe(cursor) {
            self.take(message);
        }
        self.read = self.machine.sent.len();
    }

    /// Asserts that the follower found no violation.
    fn assert_no_violation(&mut self) {
        let wrong = self.found.drain(..).find(|output| match output {
            Output::Violation { .. } | Output::Refused(_) | Output::Ignored { fetched: false, .. } => true,
            Output::Desynchronized { cause, .. } => *cause != Cause::Sync,
            _ => false,
        });
        assert_eq!(wrong, None);
    }

    /// Asserts that the follower's state matches the server's.
    fn assert_converged(&self) {
        for account in self.machine.state.by_did_order().filter(|account| !self.unknown.contains(&account.id)) {
            let held = self.follower.account(&account.did);
            let Some(position) = account.announced else {
                assert!(held.is_none(), "{} was never announced", account.did);
                continue;
            };
            let held = held.expect("it was announced");
            let event = held.position().expect("it was announced");
            match position {
                Position::Active => assert!(event.is_active(), "{}", account.did),
                Position::Inactive(status) => {
                    assert_eq!(event.status().map(Status::as_str), Some(status.as_str()), "{}", account.did);
                }
            }
            let head = account.head.filter(|head| head.sent && position == Position::Active);
            if let Some(head) = head.filter(|_| account.position() == Some(Position::Active)) {
                assert_eq!(
                    held.head().map(|held| (held.rev, held.data)),
                    Some((head.rev, head.data)),
                    "{}",
                    account.did
                );
                let records = held.records().expect("they are held");
                let records: Vec<_> = records.iter().map(|(path, record)| (path.clone(), record.cid)).collect();
                assert_eq!(records, self.machine.records(account), "{}", account.did);
            }
        }
    }
}

/// Covers creation, writes, every status change, events for which the WAL has no space, and restarts.
#[test]
fn follower_converges_over_random_histories() {
    let mut events = 0;
    for seed in 0..8 {
        let mut history = History::new(seed);
        for _ in 0..250 {
            history.random_action();
            history.follow();
        }
        // The next startup sends the missed events, and the one after it sends nothing.
        history.machine.boot();
        history.follow();
        assert_eq!(history.machine.boot(), 0, "nothing changed");
        history.assert_no_violation();
        history.assert_converged();
        events += history.machine.sent.len();
    }
    assert!(events > 700, "{events} events");
}

/// Crashes interrupt the restore. A follower that read the lost run must converge on the backup and continue.
#[test]
fn follower_converges_after_interrupted_restores() {
    for seed in 100..108 {
        let mut history = History::new(seed);
        for _ in 0..120 {
            history.random_action();
            history.follow();
        }
        history.machine.boot();
        history.follow();
        let mut copy = history.machine.clone();
        for _ in 0..80 {
            history.random_action();
            history.follow();
        }
        history.assert_no_violation();
        let lost = history.follower.cursor().expect("something was sent");
        copy.now.0 = history.machine.now.0 + 60_000_000;
        let event = copy.sent.len();
        while !copy.restore(seed, history.random.below(4) as usize + 1) {
            copy.now.0 += 1_000_000;
        }
        assert!(copy.restore(seed, 0), "the marker of a finished restore has no effect");
        assert!(copy.sent[event..].iter().all(|(sequence, ..)| *sequence > lost));
        let accounts: Vec<_> = copy.sent[event..].iter().map(|(_, account, kind, _)| (*account, *kind)).collect();
        let once: BTreeSet<_> = accounts.iter().map(|(account, kind)| (account.0, format!("{kind:?}"))).collect();
        assert_eq!(once.len(), accounts.len(), "no frame repeats, however often startup crashed");
        // The restore sends nothing for accounts that are unannounced or decommissioned in the backup.
        let unannounced = |account: &&Account| account.announced.is_none() || account.standing.decommissioned;
        history.unknown = copy.state.by_did_order().filter(unannounced).map(|account| account.id).collect();
        copy.run = "new";
        history.machine = copy;
        history.connect();
        assert_eq!(history.found.first(), Some(&Output::Outdated));
        history.assert_no_violation();
        history.assert_converged();
        for _ in 0..80 {
            history.random_action();
            history.follow();
        }
        history.machine.boot();
        history.follow();
        history.assert_no_violation();
        history.assert_converged();
    }
}
