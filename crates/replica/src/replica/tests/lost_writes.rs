//! A follower returns after the primary has compacted its log, so it cannot compare its tail with the primary's.

use crate::replica::*;
use highwater_cluster::spool::Elected;
use highwater_cluster::{Peers, Spool};

const FOLLOWER: ReplicaId = ReplicaId(1);
const PRIMARY: ReplicaId = ReplicaId(2);

struct EmptyArchive;

impl Archive for EmptyArchive {
    fn base(&self) -> (u64, u64) {
        (0, 0)
    }

    fn term(&self, _: u64) -> Option<u64> {
        None
    }

    fn entry(&self, _: u64) -> Option<Entry> {
        None
    }
}

/// A restarted replica with unapplied entries of epoch 1, up to `last_lsn`.
fn follower(last_lsn: u64) -> SpoolCopy {
    let hard_state = HardState { term: 1, vote: 0, commit: 1 };
    let conf_state = ConfState::lone(NodeId(FOLLOWER.0));
    let mut log = RecoveredLog::new(Base { index: 1, term: 1, hard_state, conf_state });
    for index in 2..=last_lsn {
        let record = Entry::record(EntryKind::Command, 1, &[]);
        log.entry(Entry { index, term: 1, kind: EntryKind::Command, record }).unwrap();
    }
    SpoolCopy::open(FOLLOWER, log, Arc::new(EmptyArchive))
}

/// Epoch 2 gave up the entries after LSN 5, and epoch 3 began at LSN 50.
fn learn_elections(copy: &mut SpoolCopy) {
    let history = vec![
        Elected { epoch: 2, primary: PRIMARY, lsn: 5, possible_loss: true, ..Elected::default() },
        Elected { epoch: 3, primary: PRIMARY, lsn: 50, ..Elected::default() },
    ];
    let spool = Spool { replicas: 2, copies: vec![FOLLOWER, PRIMARY], epoch: 3, history, ..Spool::default() };
    copy.direct(&Directive {
        spool: &spool,
        pending_sync: None,
        partition: 0,
        peers: &Peers::default(),
        process: 1,
        lease_end: 0,
        yielding: false,
        now: 0,
    });
}

/// The primary of epoch 3 probes from the end of its log, and answers the rejection.
fn probe(copy: &mut SpoolCopy, lossy_epoch: u64) {
    let inherited = EntryId { epoch: 2, lsn: 50 };
    let previous = EntryId { epoch: 3, lsn: 60 };
    let append = Append { inherited, lossy_epoch, previous, commit: 60, records: Vec::new() };
    for body in [Body::Append(append), Body::Compacted(55)] {
        copy.step(PRIMARY, Message { epoch: 3, round: 0, body });
    }
}

#[test]
fn a_tail_that_an_election_gave_up_is_applied_and_kept() {
    let mut copy = follower(8);
    learn_elections(&mut copy);
    probe(&mut copy, 2);
    assert!(copy.needs_snapshot());
    assert!(copy.holds_lost_writes());
    assert_eq!(copy.ready().committed.last().map(|entry| entry.index), Some(8));
}

#[test]
fn a_follower_that_only_lags_holds_no_lost_writes() {
    let mut copy = follower(5);
    learn_elections(&mut copy);
    probe(&mut copy, 2);
    assert!(copy.needs_snapshot());
    assert!(!copy.holds_lost_writes());
}

#[test]
fn after_possible_loss_a_snapshot_waits_for_the_election_history() {
    let mut copy = follower(8);
    probe(&mut copy, 2);
    assert!(!copy.needs_snapshot());
    learn_elections(&mut copy);
    probe(&mut copy, 2);
    assert!(copy.needs_snapshot());
    assert!(copy.holds_lost_writes());
}

#[test]
fn without_possible_loss_a_snapshot_also_waits_for_the_election_history() {
    let mut copy = follower(8);
    probe(&mut copy, 0);
    assert!(!copy.needs_snapshot(), "an election may have counted a rolled-back disk");
}
