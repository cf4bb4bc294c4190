//! Who wins an election, and when. The model in `highwater-replica` covers the orders of events, but not the timers.

use super::*;
use crate::history::Point;
use crate::report::NodeReport;
use std::sync::Arc;

/// When the control leader last heard the nodes, and first decides.
const START: u64 = 10_000;

/// A control leader and one spool, whose primary in epoch 1 is node 1.
struct Cluster {
    spool: Spool,
    pending_sync: Option<usize>,
    reports: BTreeMap<u64, NodeReport>,
    down: Vec<u64>,
    elections: Elections,
}

fn partition() -> u32 {
    PartitionId::Spool(1).number(0)
}

impl Cluster {
    fn serving(replicas: usize, sync: usize) -> Self {
        let nodes = Vec::from_iter(1..=replicas as u64);
        let copies = Vec::from_iter(nodes.iter().copied().map(ReplicaId));
        let history = vec![Elected { epoch: 1, primary: ReplicaId(1), process: 1, lsn: 3, ..Elected::default() }];
        let spool = Spool { replicas, sync, nodes, copies, epoch: 1, history, ..Spool::default() };
        let elections = Elections::new(0);
        let mut cluster = Self { spool, pending_sync: None, reports: BTreeMap::new(), down: Vec::new(), elections };
        for node in 1..=replicas as u64 {
            cluster.copy(node).term = 1;
        }
        cluster
    }

    /// The election of epoch 2. Each node is down, or has sealed at this LSN of epoch 1.
    fn electing(sync: usize, lsns: &[Option<u64>]) -> Self {
        let mut cluster = Self::serving(lsns.len(), sync);
        cluster.spool.epoch = 2;
        for (node, lsn) in (1..).zip(lsns) {
            match lsn {
                Some(lsn) => cluster.seal(node, (1, *lsn)),
                None => cluster.down.push(node),
            }
        }
        cluster
    }

    fn copy(&mut self, node: u64) -> &mut ReplicaReport {
        let replicas = &mut self.reports.entry(node).or_default().replicas;
        replicas.entry(partition()).or_insert(ReplicaReport { id: ReplicaId(node), ..ReplicaReport::default() })
    }

    fn seal(&mut self, node: u64, end: (u64, u64)) {
        self.copy(node).term = self.spool.epoch;
        self.copy(node).sealed = Some(end);
    }

    fn stall(&mut self, node: u64) {
        self.down.retain(|other| *other != node);
        self.reports.entry(node).or_default().v3.health = Some(Health { stalled: true, ..Health::default() });
    }

    fn decide(&mut self, after_ms: u64) -> Option<Decision> {
        let mut peers = Peers::default();
        for (node, report) in &self.reports {
            peers.admit(*node, 1, Some(report.clone()), START);
        }
        for node in &self.down {
            peers.disconnect(*node);
        }
        let mut topology = Topology::default();
        topology.spools.by_number.insert(1, Arc::new(self.spool.clone()));
        topology.v3.suspended_sync.extend(self.pending_sync.map(|sync| (1, sync)));
        match self.elections.decide(&topology, 0, &peers, START + after_ms, Millis(0)).pop()? {
            SpoolChange::Decide(1, _, decision) => Some(decision),
            other => panic!("{other:?}"),
        }
    }

    /// The first decision within 15 s, and the milliseconds until it.
    fn next(&mut self) -> Option<(u64, Decision)> {
        (0..15_000).step_by(100).find_map(|after_ms| Some((after_ms, self.decide(after_ms)?)))
    }

    fn election(&mut self) -> (u64, Elected) {
        match self.next() {
            Some((after_ms, Decision::Elect(elected, _))) => (after_ms, elected),
            other => panic!("{other:?}"),
        }
    }

    /// When the election ends, the winner's node, and whether it records possible loss.
    fn outcome(&mut self) -> (u64, u64, bool) {
        let (after_ms, elected) = self.election();
        (after_ms, elected.primary.node(), elected.possible_loss)
    }
}

/// The previous primary used to win even with an older disk, and the others then discarded acknowledged sends.
#[test]
fn the_longest_log_wins_and_the_previous_primary_only_a_tie() {
    assert_eq!(Cluster::electing(1, &[Some(5), Some(24), Some(25)]).outcome(), (0, 3, false));
    let mut tie = Cluster::electing(1, &[Some(5), Some(5), Some(5)]);
    tie.spool.nodes.reverse();
    assert_eq!(tie.outcome(), (0, 1, false));
    tie.down.push(1);
    assert_eq!(tie.outcome(), (0, 3, false), "the preferred node");
    tie.stall(3);
    assert_eq!(tie.outcome(), (0, 2, false), "the fitter node");
}

#[test]
fn a_primary_that_lacks_what_it_inherited_is_not_enough_alone() {
    assert_eq!(Cluster::electing(1, &[Some(3), None, None]).outcome(), (0, 1, false));
    assert_eq!(Cluster::electing(1, &[Some(2), None, None]).next(), None);
    assert_eq!(Cluster::electing(1, &[Some(2), Some(9), None]).outcome(), (0, 2, true));
    assert_eq!(Cluster::electing(1, &[Some(2), Some(9), Some(9)]).outcome(), (0, 2, false));
}

#[test]
fn a_primary_that_lacks_what_it_committed_means_possible_loss() {
    for (commit, possible_loss) in [(4, false), (5, false), (6, true)] {
        let mut cluster = Cluster::electing(1, &[Some(5), Some(9), None]);
        cluster.copy(2).commit = commit;
        assert_eq!(cluster.outcome(), (0, 2, possible_loss), "commit {commit}");
    }
}

#[test]
fn a_winner_that_skips_an_epoch_records_where_the_logs_part() {
    let mut cluster = Cluster::serving(3, 1);
    cluster.spool.history.push(Elected { epoch: 2, primary: ReplicaId(2), lsn: 5, ..Elected::default() });
    cluster.spool.epoch = 3;
    cluster.down.push(2);
    cluster.seal(1, (1, 10));
    cluster.seal(3, (1, 5));
    assert_eq!(cluster.election().1.lsn, 5);
    cluster.seal(3, (2, 7));
    assert_eq!(cluster.election().1.lsn, 7);
}

#[test]
fn a_log_of_an_unknown_epoch_wins_only_if_it_continues_the_others() {
    let mut cluster = Cluster::serving(2, 1);
    cluster.copy(2).term = 3;
    assert_eq!(cluster.next(), Some((0, Decision::Begin(4))));
    cluster.spool.epoch = 4;
    cluster.seal(1, (1, 15));
    cluster.seal(2, (3, 30));
    for (term, index, winner) in [(1, 14, 1), (2, 15, 1), (1, 15, 2)] {
        cluster.copy(2).v3.history = vec![Point { index, term, checksum: None }];
        assert_eq!(cluster.outcome(), (0, winner, false));
    }
}

#[test]
fn a_straggler_gets_longer_if_it_is_ahead_and_able() {
    for (commit, is_stalled, wait_ms) in [(5, false, 500), (6, false, 3_000), (6, true, 500)] {
        let mut cluster = Cluster::electing(1, &[Some(5), Some(5), Some(9)]);
        cluster.copy(3).term = 1;
        cluster.copy(3).commit = commit;
        if is_stalled {
            cluster.stall(3);
        }
        assert_eq!(cluster.outcome(), (wait_ms, 1, false));
    }
}

#[test]
fn a_handover_waits_a_bounded_time_for_a_slow_successor() {
    for (sealed, outcome) in [(Some((1, 5)), (0, 2, false)), (Some((1, 4)), (0, 1, false)), (None, (3_000, 1, false))] {
        let mut cluster = Cluster::electing(0, &[Some(5), Some(5)]);
        cluster.copy(1).successor = Some(ReplicaId(2));
        cluster.copy(2).sealed = sealed;
        assert_eq!(cluster.outcome(), outcome);
    }
}

#[test]
fn a_stalled_primary_yields_to_an_able_replica_with_the_same_log() {
    let mut cluster = Cluster::electing(1, &[Some(5), Some(5), Some(5)]);
    cluster.stall(1);
    cluster.stall(2);
    assert_eq!(cluster.outcome(), (0, 3, false));
}

#[test]
fn the_winner_holds_deliveries_until_every_earlier_lease_has_ended() {
    assert_eq!(Cluster::electing(1, &[None, Some(5), Some(5)]).election().1.hold_ms, 3_200);
    assert_eq!(Cluster::electing(1, &[Some(5), Some(5), None]).election().1.hold_ms, 0);
    let mut cluster = Cluster::electing(1, &[Some(5), Some(5)]);
    cluster.spool.history[0].hold_ms = 2_000;
    cluster.copy(2).sealed = None;
    assert_eq!(cluster.election().1.hold_ms, 1_500);
}

#[test]
fn only_an_asynchronous_spool_gives_up_on_a_silent_primary() {
    assert_eq!(Cluster::electing(0, &[None, Some(5)]).outcome(), (8_200, 2, true));
    assert_eq!(Cluster::electing(1, &[None, Some(5), None]).next(), None);
    let mut growing = Cluster::electing(0, &[None, Some(5)]);
    growing.pending_sync = Some(0);
    assert_eq!(growing.next(), None);
    let mut moving = Cluster::electing(0, &[None, Some(5)]);
    moving.spool.replicas = 1;
    assert_eq!(moving.next(), None, "the only replica is being moved");
}

#[test]
fn a_stalled_asynchronous_primary_gets_longer_if_it_is_ahead() {
    for (commit, wait_ms) in [(5, 3_200), (6, 3_700)] {
        let mut cluster = Cluster::electing(0, &[None, Some(5)]);
        cluster.stall(1);
        cluster.copy(1).commit = commit;
        assert_eq!(cluster.outcome(), (wait_ms, 2, true));
    }
}

#[test]
fn a_forced_election_waits_for_the_lease() {
    let mut cluster = Cluster::electing(1, &[None, Some(5), None]);
    cluster.spool.forced = true;
    assert_eq!(cluster.outcome(), (3_200, 2, true));
}

#[test]
fn a_spool_restarts_empty_only_if_forced_and_no_replica_can_return() {
    let mut cluster = Cluster::electing(1, &[Some(5), None]);
    cluster.reports.insert(1, NodeReport::default());
    cluster.spool.forced = true;
    assert_eq!(cluster.next(), None);
    cluster.spool.nodes = vec![1, 3];
    assert_eq!(cluster.next(), Some((0, Decision::Reset)));
    cluster.spool.forced = false;
    assert_eq!(cluster.next(), None);
}

#[test]
fn a_first_election_waits_for_nodes_that_are_up_and_names_the_replicas() {
    let mut cluster = Cluster::electing(0, &[Some(1), Some(1), None]);
    cluster.spool.copies.clear();
    cluster.spool.history.clear();
    cluster.spool.forced = true;
    cluster.reports.insert(2, NodeReport::default());
    assert!(matches!(cluster.next(), Some((500, Decision::Elect(_, copies))) if copies == [ReplicaId(1)]));
}

#[test]
fn a_stalled_primary_is_deposed_if_the_others_can_elect() {
    for (sync, stalled, is_deposed) in [(1, 0, false), (1, 1, true), (1, 2, false), (0, 2, true), (0, 3, false)] {
        let mut cluster = Cluster::serving(3, sync);
        for node in 1..=stalled {
            cluster.stall(node);
        }
        assert_eq!(cluster.next(), is_deposed.then_some((0, Decision::Begin(2))), "{sync} {stalled}");
    }
}

#[test]
fn a_primary_is_not_deposed_right_after_its_election() {
    let mut cluster = Cluster::serving(3, 1);
    assert_eq!(cluster.decide(0), None);
    cluster.spool.epoch = 2;
    cluster.spool.history[0].epoch = 2;
    cluster.stall(1);
    assert_eq!(cluster.next(), Some((5_000, Decision::Begin(3))));
}

#[test]
fn a_restart_or_a_handover_begins_an_epoch_unless_the_report_is_older() {
    let mut cluster = Cluster::serving(2, 1);
    cluster.copy(1).successor = Some(ReplicaId(2));
    assert_eq!(cluster.next(), Some((0, Decision::Begin(2))));
    cluster.copy(1).term = 0;
    assert_eq!(cluster.next(), None);
    cluster.copy(1).successor = None;
    cluster.spool.history[0].process = 2;
    assert_eq!(cluster.next(), Some((0, Decision::Begin(2))));
}

#[test]
fn a_new_control_leader_first_listens_for_the_primary() {
    let mut cluster = Cluster::serving(2, 1);
    cluster.down.push(1);
    assert_eq!(cluster.next(), Some((0, Decision::Begin(2))));
    cluster.reports.remove(&1);
    assert_eq!(cluster.next(), Some((1_500, Decision::Begin(2))));
}

#[test]
fn an_only_replica_keeps_its_epoch_while_its_node_is_silent() {
    let mut cluster = Cluster::serving(1, 0);
    cluster.down.push(1);
    assert_eq!(cluster.next(), None);
    cluster.spool.nodes = vec![2];
    assert_eq!(cluster.next(), Some((0, Decision::Begin(2))));
}

#[test]
fn a_replica_retires_only_after_its_replacement_counts() {
    for (node, new) in [(3, ReplicaId(3)), (2, ReplicaId::new(2, 7))] {
        let mut cluster = Cluster::serving(2, 1);
        cluster.spool.nodes = vec![1, node];
        assert_eq!(cluster.decide(0), None);
        cluster.copy(node).id = new;
        assert_eq!(cluster.decide(0), Some(Decision::Add(new)));
        cluster.spool.copies.insert(0, new);
        assert_eq!(cluster.decide(0), Some(Decision::Retire(ReplicaId(2))));
        cluster.spool.retiring.push(ReplicaId(2));
        assert_eq!(cluster.decide(0), None);
        cluster.copy(1).dispensable.push(ReplicaId(2));
        assert_eq!(cluster.decide(0), Some(Decision::Drop(ReplicaId(2))));
    }
}

impl Cluster {
    /// The election of epoch 2 after a restart of all nodes. Each is loading, or has sealed at this LSN of epoch 1.
    fn restarted(sync: usize, lsns: &[Option<u64>]) -> Self {
        let mut cluster = Self::electing(sync, lsns);
        cluster.spool.history[0].process = 7;
        for node in std::mem::take(&mut cluster.down) {
            cluster.reports.insert(node, NodeReport { loading: [partition()].into(), ..NodeReport::default() });
        }
        cluster
    }

    fn finish_loading(&mut self, node: u64, lsn: u64) {
        self.reports.remove(&node);
        self.seal(node, (1, lsn));
    }
}

#[test]
fn forced_election_does_not_reset_a_spool_that_is_loading() {
    let mut cluster = Cluster::restarted(1, &[None, None, None]);
    cluster.spool.forced = true;
    assert_eq!(cluster.next(), None);
    cluster.finish_loading(2, 5);
    assert_eq!(cluster.next(), None, "the others may have writes that it lacks");
    cluster.finish_loading(3, 9);
    assert_eq!(cluster.outcome().1, 3);
}

#[test]
fn asynchronous_spool_waits_for_a_primary_that_loads_last() {
    let mut cluster = Cluster::restarted(0, &[None, None]);
    assert_eq!(cluster.next(), None);
    cluster.finish_loading(2, 5);
    assert_eq!(cluster.decide(60_000), None);
    cluster.reports.remove(&1);
    cluster.copy(1).term = 1;
    assert_eq!(cluster.decide(60_100), None, "it has loaded, and has yet to seal");
    cluster.seal(1, (1, 9));
    let Some(Decision::Elect(elected, _)) = cluster.decide(60_200) else { panic!("no election") };
    assert_eq!((elected.primary.node(), elected.possible_loss), (1, false));
}

#[test]
fn rolled_back_primary_does_not_win_by_loading_first() {
    let mut cluster = Cluster::restarted(1, &[Some(5), None, None]);
    assert_eq!(cluster.next(), None);
    cluster.finish_loading(2, 24);
    assert_eq!(cluster.outcome().1, 2);
}

#[test]
fn one_loading_replica_delays_no_failover_or_handover() {
    let with_primary_down = Cluster::electing(0, &[None, Some(5)]).outcome();
    assert_eq!(Cluster::restarted(0, &[None, Some(5)]).outcome(), with_primary_down);
    assert_eq!(Cluster::restarted(1, &[Some(5), Some(5), None]).outcome(), (0, 1, false));
    let mut handover = Cluster::restarted(0, &[Some(5), Some(5), None]);
    handover.spool.history[0].process = 1;
    handover.copy(1).successor = Some(ReplicaId(2));
    assert_eq!(handover.outcome(), (0, 2, false));
}
