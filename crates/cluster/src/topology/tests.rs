//! Tests the topology (the cluster's nodes and the placement of its groups): protocol upgrades and stored formats.

use super::*;
use crate::report::NodeReport;
use crate::spool::{Decision, Elected, QueueHome};

#[test]
fn the_version_rises_only_when_every_member_is_up_and_upgraded() {
    let node = |id: u64| Node { peer_address: format!("n{id}:4439"), ..Node::default() };
    let report = |version| {
        let mut report = NodeReport::default();
        report.v3.version = version;
        Some(report)
    };
    let mut topology = Topology::default();
    let mut peers = Peers::default();
    assert!(topology.supports(NEWEST) && !Topology::unknown().supports(V3));
    topology.apply(Change::Init { id: 1, node: node(1), groups: 1 }).expect("accepted");
    topology.apply(Change::Join(node(2))).expect("accepted");
    peers.admit(1, 1, report(NEWEST), 0);
    assert_eq!(topology.upgrade(&peers), None, "node 2 is down");
    peers.admit(2, 1, report(0), 0);
    assert_eq!(topology.upgrade(&peers), None, "node 2 runs 0.1.0");
    assert!(!topology.supports(V3) && topology.encode().starts_with(&TAG));

    peers.admit(2, 1, report(NEWEST), 0);
    topology.apply(topology.upgrade(&peers).expect("due")).expect("accepted");
    assert!(topology.supports(NEWEST) && topology.upgrade(&peers).is_none());
    assert_eq!(Topology::decode(&topology.encode()), Ok(topology));
}

#[test]
fn changes_and_their_result_keep_the_bytes_of_version_2() {
    let node = |id: u64| Node { peer_address: format!("n{id}:4439"), ..Node::default() };
    let create = SpoolChange::Create { account: "a".into(), name: "s".into(), replicas: 2, sync: 1 };
    let changes = vec![
        Change::Init { id: 1, node: node(1), groups: 2 },
        Change::RaiseVersion(3),
        Change::Join(node(2)),
        Change::Spool(create),
        Change::Drain { id: 2, force: true },
        Change::Drained(2),
        Change::AcceptSingleCopy,
        Change::Join(node(3)),
        Change::SetZone(3, "b".into()),
        Change::SetReplaceAfter(Some(600_000)),
        Change::SetAbsent(3, true),
    ];
    let mut topology = Topology::default();
    for change in &changes {
        topology.apply(change.clone()).expect("accepted");
    }
    let golden: (Vec<Change>, Vec<u8>) = wire::decode(include_bytes!("../../golden/topology-2.bin")).expect("readable");
    assert_eq!(golden, (changes, topology.encode()));
    assert_eq!(Topology::decode(&golden.1), Ok(topology));
}

#[test]
fn the_pds_lineage_keeps_its_bytes_and_is_replaced_once() {
    let change = Change::SetPds { lineage: Lineage::new(6), replaces: Lineage::NONE };
    assert_eq!(wire::encode(&[], &change), b"\x0f\x07\x00");
    let mut topology = Topology::default();
    assert_eq!(topology.apply(change.clone()), Ok(0));
    assert!(matches!(topology.apply(change), Err(Rejection::Conflict(_))));
    let stored = topology.encode();
    assert!(stored.starts_with(&TAG_V6) && stored.ends_with(&[7]));
    assert_eq!(Topology::decode(&stored), Ok(topology));
}

#[test]
fn a_limited_change_keeps_its_bytes_and_refuses_only_what_is_new() {
    let create = |name: &str| SpoolChange::Create { account: "a".into(), name: name.into(), replicas: 1, sync: 0 };
    let first = Change::SpoolWithin(create("s"), 1);
    assert_eq!(wire::encode(&[], &first), b"\x0c\x00\x01a\x01s\x01\x00\x01");
    let mut topology = Topology::default();
    assert_eq!(topology.apply(first.clone()), Ok(1));
    assert_eq!(topology.apply(first), Err(Rejection::SpoolExists(1)));
    assert!(matches!(topology.apply(Change::SpoolWithin(create("t"), 1)), Err(Rejection::Limit(_))));
}

#[test]
fn changes_and_their_result_keep_the_bytes_of_version_1() {
    use SpoolChange::*;
    let node = |id: u64| Node {
        peer_address: format!("n{id}:4439"),
        url: format!("https://n{id}"),
        witness: id == 5,
        ..Node::default()
    };
    let create = |name: &str| Create { account: "a".into(), name: name.into(), replicas: 3, sync: 1 };
    let id = ReplicaId::new(4, 9);
    let elected = Elected { epoch: 1, primary: ReplicaId(2), process: 3, lsn: 4, hold_ms: 5, ..Elected::default() };
    let decisions = [
        Decision::Reset,
        Decision::Elect(elected, vec![ReplicaId(2)]),
        Decision::Add(id),
        Decision::Retire(id),
        Decision::Drop(id),
        Decision::Begin(2),
    ];
    let bind = Bind { account: "a".into(), queue: "q".into(), from: None, to: Some(1) };
    let spools = [create("s"), create("t"), Delete(2), Activate(1, vec![1, 2]), HandOver(1, 2), MoveCopy(1, 1, 4)];
    let spools = spools.into_iter().chain(decisions.map(|decision| Decide(1, 1, decision))).chain([Promote(1), bind]);
    let mut changes = vec![Change::Init { id: 1, node: node(1), groups: 16 }];
    changes.extend((2..=5).map(|id| Change::Join(node(id))).chain(spools.map(Change::Spool)));
    changes.extend([Change::Replace(2, node(6)), Change::Drain { id: 3, force: false }, Change::Drained(3)]);

    let mut topology = Topology::default();
    for change in &changes {
        topology.apply(change.clone()).expect("accepted");
    }
    assert_eq!(topology.spools.by_number[&1].nodes, [2, 4, 1]);
    assert!(matches!(topology.apply(Change::Drain { id: 4, force: false }), Err(Rejection::Conflict(_))));
    assert_eq!(decode(include_bytes!("../../golden/topology-1.bin")), Ok((changes, topology)));
}

#[test]
fn late_assignment_does_not_change_the_entry_of_a_later_queue() {
    let home = |number| Some(QueueHome { spool: 1, number });
    let assign = |from, to| Change::Spool(SpoolChange::Assign { account: "a".into(), queue: "q".into(), from, to });
    let create = SpoolChange::Create { account: "a".into(), name: "s".into(), replicas: 1, sync: 0 };
    let changes = [Change::Spool(create), assign(None, home(3)), assign(home(3), None), assign(None, home(5))];
    let mut topology = Topology::default();
    for change in &changes {
        topology.apply(change.clone()).expect("accepted");
    }
    assert_eq!(topology.apply(assign(home(3), None)), Err(Rejection::QueueElsewhere(Some(1))));
    assert_eq!((topology.spools.home_of("a", "q"), changes[1].version()), (home(5), V7));

    // The changes, and then the stored topology.
    let bytes = [wire::encode(&[], &changes), topology.encode()].concat();
    assert_eq!(bytes, include_bytes!("../../golden/topology-7.bin"));
    assert_eq!(Topology::decode(&topology.encode()).as_ref(), Ok(&topology));

    topology.apply(assign(home(5), None)).expect("accepted");
    assert!(topology.spools.queue_numbers.is_empty());
}

#[test]
fn a_placement_is_met_only_by_exactly_its_voters_and_learners() {
    let placement = Placement { voters: vec![3, 1, 2], learners: vec![4] };
    let is_met = |voters: &[u64], learners: &[u64]| {
        let replicas = |nodes: &[u64]| Vec::from_iter(nodes.iter().map(|node| ReplicaId::new(*node, 7)));
        placement.is_met_by(&replicas(voters), &replicas(learners))
    };
    assert!(is_met(&[1, 2, 3], &[4]));
    assert!(!is_met(&[1, 2, 3, 4], &[]), "node 4 still votes");
    assert!(!is_met(&[1, 2], &[3, 4]), "node 3 does not vote yet");
    assert!(!is_met(&[1, 2, 3], &[5]), "node 4 has no replica");
    assert!(!is_met(&[1, 2, 3], &[4, 5]), "node 5 has not left");
}

fn cluster_in(zones: &[&str]) -> Topology {
    let node = |id: u64| Node { peer_address: format!("n{id}:4439"), ..Node::default() };
    let mut topology = Topology::default();
    topology.apply(Change::Init { id: 1, node: node(1), groups: 4 }).expect("accepted");
    topology.apply(Change::RaiseVersion(NEWEST)).expect("accepted");
    for (id, zone) in (1..).zip(zones) {
        if id > 1 {
            topology.apply(Change::Join(node(id))).expect("accepted");
        }
        topology.apply(Change::SetZone(id, (*zone).to_owned())).expect("accepted");
    }
    topology
}

#[test]
fn with_three_zones_none_has_a_majority_of_any_group() {
    for layout in 0..3_usize.pow(7) {
        let zones = Vec::from_iter((0..7).map(|place| ["a", "b", "c"][layout / 3_usize.pow(place) % 3]));
        let zones = &zones[..3 + layout % 5];
        if BTreeSet::from_iter(zones).len() < 3 {
            continue;
        }
        let topology = cluster_in(zones);
        for id in topology.partitions(4) {
            let voters = topology.placement(id).voters;
            let largest = voters.iter().map(|node| topology.v3.zones.shared(*node, &voters) + 1).max();
            assert!(largest <= Some(voters.len() / 2), "{zones:?}: {id:?} is on {voters:?}");
        }
    }
}

#[test]
fn replicas_can_be_raised_to_five_and_lowered_again() {
    assert!(matches!(cluster_in(&[""; 4]).apply(Change::SetReplicas(5)), Err(Rejection::Conflict(_))));
    let mut topology = cluster_in(&["a", "a", "b", "b", "c", "c"]);
    assert!(matches!(topology.apply(Change::SetReplicas(4)), Err(Rejection::Invalid(_))));
    for replicas in [5, 3] {
        topology.apply(Change::SetReplicas(replicas)).expect("accepted");
        for group in &topology.groups {
            let largest = group.iter().map(|node| topology.v3.zones.shared(*node, group) + 1).max();
            assert_eq!((group.len(), largest), (replicas, Some(replicas / 2)), "{group:?}");
        }
    }
}

#[test]
fn generations_and_replicas_keep_their_bytes() {
    let mut topology = cluster_in(&[""; 5]);
    let supersede = Change::Supersede(2, Node { peer_address: "m:1".to_owned(), ..Node::default() });
    let changes = [supersede.clone(), supersede, Change::SetReplicas(5)];
    assert_eq!(wire::encode(&[], &(&changes[1], &changes[2])), b"\x10\x02\x03m:1\0\0\0\x11\x05");
    assert_eq!(changes.map(|change| topology.apply(change)), [Ok(1), Ok(2), Ok(5)]);
    let stored = topology.encode();
    assert!(stored.starts_with(&TAG_V7) && stored.ends_with(&[5, 1, 2, 2]));
    assert_eq!(Topology::decode(&stored), Ok(topology));
}

#[test]
fn a_copy_that_returns_late_corrects_the_election_that_dropped_its_writes() {
    use crate::spool::{Elected, Spool};
    let elected = |(epoch, lsn)| Elected { epoch, lsn, ..Elected::default() };
    let spool =
        Spool { replicas: 3, epoch: 3, history: [(1, 1), (2, 5), (3, 9)].map(elected).into(), ..Spool::default() };
    for (log_end, expected) in
        [((1, 7), [false, true, false]), ((2, 12), [false, false, true]), ((3, 20), [false, false, true])]
    {
        let mut topology = Topology::default();
        topology.spools.by_number.insert(1, spool.clone().into());
        let correction = spool.correction_for(log_end.0, log_end.1).expect("an election");
        topology.apply(Change::Spool(SpoolChange::Decide(1, 3, correction))).expect("accepted");
        let corrected = &topology.spools.by_number[&1];
        assert_eq!(Vec::from_iter(corrected.history.iter().map(|past| past.possible_loss)), expected);
        assert_eq!(corrected.correction_for(log_end.0, log_end.1), None);
    }
    assert_eq!(spool.correction_for(0, 0), None, "an unreadable copy proves nothing");
}
