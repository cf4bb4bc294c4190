//! A primary on node 1, with scripted followers. It inherits LSN 2, and begins epoch 2 at LSN 3.

use super::node::{Disk, Item, Replica};
use crate::message::{Append, Body, Message};
use crate::primary::Directive;
use highwater_cluster::spool::Elected;
use highwater_cluster::{NodeReport, Peers, ReplicaId, ReplicaReport, Spool};
use highwater_consensus::entry::ENTRY_HEADER_BYTES;

const START: u64 = 5_000;

struct Fixture {
    replica: Replica,
    spool: Spool,
    peers: Peers,
    pending_sync: Option<usize>,
    lease_end: u64,
    yielding: bool,
}

impl Fixture {
    fn elected(replicas: usize, sync: usize) -> Self {
        let nodes = Vec::from_iter(1..=replicas as u64);
        let copies = nodes.iter().copied().map(ReplicaId).collect();
        let elected = Elected { epoch: 2, primary: ReplicaId(1), process: 1, hold_ms: 700, ..Elected::default() };
        let spool = Spool { replicas, sync, nodes, copies, epoch: 2, history: vec![elected], ..Spool::default() };
        let mut disk = Disk::empty(ReplicaId(1));
        disk.items.push(Item { epoch: 1, write: 0 });
        let lease_end = if replicas == 1 { 0 } else { 60_000 };
        let replica = Replica::open(disk);
        let mut fixture =
            Self { replica, spool, peers: Peers::default(), pending_sync: None, lease_end, yielding: false };
        for node in 1..=3 {
            fixture.report(node, ReplicaReport { term: 2, ..ReplicaReport::default() });
        }
        fixture.direct(START);
        fixture
    }

    /// Every follower has confirmed the whole log.
    fn serving(replicas: usize, sync: usize) -> Self {
        let mut fixture = Self::elected(replicas, sync);
        fixture.run();
        for node in 2..=replicas as u64 {
            fixture.confirm(node, 3);
        }
        fixture
    }

    fn report(&mut self, node: u64, report: ReplicaReport) {
        let replicas = [(0, ReplicaReport { id: ReplicaId(node), ..report })].into();
        self.peers.admit(node, 1, Some(NodeReport { replicas, ..NodeReport::default() }), 0);
    }

    fn direct(&mut self, now: u64) {
        let Self { ref spool, ref peers, pending_sync, lease_end, yielding, .. } = *self;
        let directive = Directive { spool, pending_sync, partition: 0, peers, process: 1, lease_end, yielding, now };
        self.replica.copy.direct(&directive);
    }

    /// Syncs the log, and returns the appends that were sent.
    fn run(&mut self) -> Vec<Append> {
        let mut messages = self.replica.run().messages;
        self.replica.sync();
        messages.extend(self.replica.run().messages);
        let append = |(_, message): (_, Message)| match message.body {
            Body::Append(append) => Some(append),
            _ => None,
        };
        messages.into_iter().filter_map(append).collect()
    }

    fn respond(&mut self, node: u64, round: u64, body: Body) -> Vec<Append> {
        self.replica.copy.step(ReplicaId(node), Message { epoch: 2, round, body });
        self.run()
    }

    fn confirm(&mut self, node: u64, lsn: u64) -> Vec<Append> {
        self.respond(node, 0, Body::Confirm(lsn))
    }

    fn propose(&mut self) -> Option<u64> {
        self.replica.copy.propose(vec![0; ENTRY_HEADER_BYTES])
    }

    fn write(&mut self) -> Vec<Append> {
        self.propose().expect("it takes writes");
        self.run()
    }

    fn tick(&mut self, ticks: u64) -> Vec<Append> {
        for _ in 0..ticks {
            self.replica.copy.tick();
        }
        self.run()
    }

    fn successor_at(&mut self, now: u64) -> Option<u64> {
        self.direct(now);
        self.replica.copy.report().successor.map(ReplicaId::node)
    }
}

fn sizes(appends: Vec<Append>) -> Vec<usize> {
    appends.iter().map(|append| append.records.len()).collect()
}

#[test]
fn it_serves_from_applying_what_it_inherited_until_its_lease_ends() {
    let mut fixture = Fixture::elected(2, 1);
    assert!(!fixture.replica.copy.read_index(7));
    fixture.run();
    assert_eq!(fixture.propose(), Some(4));
    fixture.run();
    let copy = &mut fixture.replica.copy;
    assert_eq!(copy.exclusive_from(), START + 700);
    copy.set_time(59_999);
    assert!(copy.read_index(7) && copy.has_ready());
    assert_eq!(Vec::from_iter(copy.ready().reads.iter().map(|read| (read.context, read.index))), [(7, 2)]);
    assert_eq!(copy.serving_epoch(), Some(2));
    copy.set_time(60_000);
    assert!(copy.has_ready());
    assert_eq!(copy.ready().proposals_lost, [4]);
    assert_eq!((copy.serving_epoch(), copy.last_known_epoch()), (None, Some(2)));
}

#[test]
fn inherited_entries_are_not_stored_as_committed() {
    let mut fixture = Fixture::elected(2, 1);
    fixture.run();
    fixture.confirm(2, 2);
    fixture.replica.checkpoint();
    let base = Replica::open(fixture.replica.disk.clone()).copy.base();
    assert_eq!((base.index, base.hard_state.commit), (2, 1));
}

#[test]
fn a_report_of_a_later_epoch_supersedes_it_for_good() {
    let mut fixture = Fixture::serving(2, 1);
    for term in [3, 3, 2] {
        fixture.report(2, ReplicaReport { term, ..ReplicaReport::default() });
        fixture.direct(START);
        assert_eq!(fixture.replica.copy.last_known_epoch(), None);
    }
}

#[test]
fn it_reports_what_each_follower_confirmed() {
    let mut fixture = Fixture::serving(3, 1);
    fixture.write();
    fixture.confirm(2, 4);
    fixture.confirm(3, 5);
    let copy = &fixture.replica.copy;
    assert_eq!([copy.holders(3), copy.holders(4)], [(3, 3), (2, 3)], "a confirmation beyond the log is ignored");
    let ReplicaReport { leads, commit, applied, voters, confirmed, .. } = copy.report();
    assert_eq!((leads, commit, applied, voters), (true, 4, 4, fixture.spool.copies.clone()));
    assert_eq!(confirmed, [(ReplicaId(2), 4), (ReplicaId(3), 3)].into());
    fixture.write();
    assert_eq!(Vec::from_iter(fixture.replica.copy.unapplied().iter().map(|entry| entry.index)), [5]);
    fixture.replica.copy.set_time(60_000);
    assert_eq!(fixture.replica.copy.ready().proposals_lost, [5]);
}

#[test]
fn heartbeats_go_to_followers_that_are_up_or_have_just_returned() {
    let mut fixture = Fixture::serving(2, 1);
    fixture.direct(START);
    assert_eq!([fixture.tick(2).len(), fixture.tick(1).len()], [0, 1]);
    fixture.peers.disconnect(2);
    fixture.direct(START);
    fixture.direct(START);
    assert_eq!([fixture.write().len(), fixture.tick(3).len()], [0, 0]);
    fixture.confirm(2, 4);
    fixture.report(2, ReplicaReport::default());
    fixture.direct(START);
    assert_eq!(sizes(fixture.run()), [0]);
}

#[test]
fn messages_are_limited_in_size_and_number() {
    let mut fixture = Fixture::serving(2, 1);
    for _ in 0..3 {
        fixture.replica.copy.propose(vec![0; 128 << 10]);
    }
    assert_eq!(sizes(fixture.run()), [2, 1]);
    assert_eq!((0..40).map(|_| fixture.write().len()).sum::<usize>(), 30);
    assert_eq!(sizes(fixture.confirm(2, 5)), [10]);
    assert_eq!(fixture.write(), []);
}

#[test]
fn a_lagging_follower_gets_one_message_from_the_archive_for_each_response() {
    let mut fixture = Fixture::serving(2, 0);
    let write_unsent = |fixture: &mut Fixture| {
        fixture.peers.disconnect(2);
        fixture.direct(START);
        fixture.write();
        fixture.report(2, ReplicaReport::default());
        fixture.direct(START);
        sizes(fixture.run())
    };
    assert_eq!(sizes(fixture.write()), [1]);
    assert_eq!([write_unsent(&mut fixture), write_unsent(&mut fixture)], [[1], [0]]);
    assert_eq!(sizes(fixture.confirm(2, 5)), [1]);
    assert_eq!(sizes(fixture.write()), [1], "entries in memory do not wait");
}

#[test]
fn only_the_first_rejection_of_a_round_goes_back_in_the_log() {
    let mut fixture = Fixture::serving(2, 1);
    assert_eq!(sizes(fixture.respond(2, 0, Body::Reject(1))), [0]);
    assert_eq!(fixture.respond(2, 0, Body::Reject(1)), []);
    assert_eq!(sizes(fixture.respond(2, 1, Body::Reject(1))), [0]);
}

#[test]
fn a_follower_behind_the_compacted_log_is_notified() {
    let mut fixture = Fixture::serving(2, 1);
    fixture.replica.checkpoint();
    fixture.replica.copy.step(ReplicaId(2), Message { epoch: 2, round: 0, body: Body::Reject(1) });
    let bodies = fixture.replica.run().messages.into_iter().map(|(_, message)| message.body);
    assert_eq!(Vec::from_iter(bodies), [Body::Compacted(3)]);
}

#[test]
fn a_confirmed_write_commits_while_later_ones_wait() {
    let mut fixture = Fixture::serving(2, 1);
    fixture.write();
    fixture.write();
    fixture.confirm(2, 4);
    assert_eq!(fixture.replica.copy.status().commit, 4);
}

#[test]
fn a_handover_stops_writes_for_a_bounded_time_and_is_retried() {
    for (yielding, nodes, retry_ms) in [(false, [2, 1], 10_000), (true, [1, 2], 3_000)] {
        let mut fixture = Fixture::serving(2, 1);
        assert_eq!(fixture.successor_at(START), None);
        fixture.yielding = yielding;
        fixture.spool.nodes = nodes.to_vec();
        let successors = [0, 2_000, 2_001, retry_ms, retry_ms + 1].map(|ms| fixture.successor_at(START + ms));
        assert_eq!(successors, [Some(2), Some(2), None, None, Some(2)]);
        assert_eq!(fixture.propose(), None);
    }
}

#[test]
fn a_successor_is_ready_once_it_has_the_whole_log() {
    for sync in [0, 1] {
        let mut fixture = Fixture::serving(2, sync);
        fixture.write();
        fixture.yielding = true;
        assert_eq!(fixture.successor_at(START), None);
        fixture.confirm(2, 4);
        assert_eq!(fixture.successor_at(START), Some(2));
    }
}

#[test]
fn a_corrupt_retiring_or_lagging_follower_is_no_successor() {
    let faults: [fn(&mut Fixture); 3] = [
        |fixture| fixture.report(2, ReplicaReport { corrupt: true, ..ReplicaReport::default() }),
        |fixture| fixture.spool.retiring.push(ReplicaId(2)),
        |fixture| {
            fixture.write();
            fixture.confirm(3, 4);
            fixture.tick(6);
        },
    ];
    for fault in faults {
        let mut fixture = Fixture::serving(3, 1);
        fault(&mut fixture);
        fixture.spool.nodes = vec![2, 3];
        assert_eq!(fixture.successor_at(START), Some(3));
    }
}

#[test]
fn no_handover_begins_before_the_follower_has_reached_the_epoch() {
    for ticks in [0, 3] {
        let mut fixture = Fixture::elected(2, 1);
        fixture.confirm(2, 2);
        fixture.tick(ticks);
        fixture.yielding = true;
        fixture.direct(START);
        assert_eq!(fixture.propose(), Some(4));
    }
}

#[test]
fn a_retiring_follower_is_dispensable_once_others_hold_what_it_confirmed() {
    let mut fixture = Fixture::serving(3, 1);
    fixture.write();
    fixture.confirm(2, 4);
    fixture.spool.retiring.push(ReplicaId(2));
    fixture.direct(START);
    assert_eq!(fixture.replica.copy.report().dispensable, []);
    fixture.confirm(3, 4);
    assert_eq!(fixture.replica.copy.report().dispensable, [ReplicaId(2)]);
}

#[test]
fn a_growing_spool_needs_a_lease_and_caught_up_followers_to_raise_num_sync() {
    let mut fixture = Fixture::serving(1, 0);
    fixture.spool.replicas = 4;
    fixture.spool.copies.extend([ReplicaId(2), ReplicaId(3)]);
    fixture.pending_sync = Some(1);
    fixture.direct(START);
    fixture.confirm(2, 3);
    let raised = |fixture: &mut Fixture| {
        fixture.direct(START);
        fixture.replica.copy.report().raised_sync
    };
    assert_eq!(raised(&mut fixture), None);
    fixture.write();
    fixture.lease_end = 60_000;
    assert_eq!(raised(&mut fixture), None, "LSN 4 is on one disk");
    fixture.confirm(2, 4);
    fixture.write();
    assert_eq!(raised(&mut fixture), Some(1));
    assert_eq!(fixture.replica.copy.status().commit, 4);

    fixture.pending_sync = Some(2);
    fixture.confirm(2, 5);
    assert_eq!(raised(&mut fixture), Some(1));
    fixture.confirm(3, 5);
    assert_eq!(raised(&mut fixture), Some(2));
}
