use super::*;
use crate::problems::IdentityFault;
use highwater_cluster::health::Health;
use highwater_cluster::{NodeReport, ReplicaId, ReplicaReport};

const ORIGINAL: u64 = 10;
const OTHER: u64 = 11;

fn addresses(names: [&str; 3]) -> BTreeMap<u64, String> {
    (1..).zip(names.map(|name| format!("{name}:1"))).collect()
}

fn claim(process: u64, names: [&str; 3]) -> Claim {
    Claim { process, addresses: addresses(names), is_copy: false }
}

/// The report of node 1, whose replica was opened at one WAL position and has reached another.
fn report(position_at_open: u64, position: u64) -> NodeReport {
    let replica = ReplicaReport { id: ReplicaId(1), position, position_at_open, ..ReplicaReport::default() };
    NodeReport { replicas: [(0, replica)].into(), ..NodeReport::default() }
}

/// Node 3 of a cluster at `a`, `b` and `c`, which has reached node 1.
struct Member {
    roster: Roster,
    topology: Topology,
    peers: Peers,
    has_majority: bool,
    /// The last report of node 1, if that runs.
    original: Option<Health>,
    now: u64,
}

impl Member {
    fn new(listed: &[&str]) -> Self {
        let known = addresses(["a", "b", "c"]);
        let nodes = known.iter().map(|(id, address)| (*id, Node { peer_address: address.clone(), ..Node::default() }));
        let topology = Topology { nodes: nodes.collect(), ..Topology::default() };
        let mut roster = Roster::new(3, 30, listed.iter().map(|name| format!("{name}:1")).collect(), None);
        roster.set_addresses(known);
        roster.reach(1, "a:1", &claim(ORIGINAL, ["a", "b", "c"])).expect("the first process");
        let original = Some(Health::default());
        let peers = Peers::default();
        let mut member = Self { roster, topology, peers, has_majority: true, original, now: 0 };
        member.review();
        member
    }

    fn review(&mut self) -> Plan {
        self.now += 250;
        if let Some(health) = &self.original {
            let mut report = NodeReport::default();
            report.v3.health = Some(health.clone());
            self.peers.admit(1, ORIGINAL, Some(report), self.now);
        }
        self.peers.expire(self.now);
        let Self { topology, peers, has_majority, now, .. } = self;
        self.roster.review(&View {
            addresses: addresses(["a", "b", "c"]),
            topology,
            peers,
            is_current: *has_majority,
            now: *now,
        })
    }

    /// Lets a process connect as node 1 for half a minute. Returns the last verdict, and whether its move was proposed
    /// and its address dialed.
    fn hear(&mut self, claim: &Claim) -> (Verdict, bool, bool) {
        let mut outcome = (Ok(()), false, false);
        for _ in 0..120 {
            outcome.0 = self.roster.judge(1, claim, self.now);
            let plan = self.review();
            outcome.1 |= !plan.moves.is_empty();
            outcome.2 |= plan.candidates[&1].contains(&"x:1".to_owned());
        }
        outcome
    }
}

#[test]
fn process_beside_a_live_member_stays_a_copy_when_the_member_stops() {
    for own in ["x", "a"] {
        let (mut member, copy) = (Member::new(&[]), claim(OTHER, [own, "b", "c"]));
        let rejected = (Err(Objection::Copy("a:1".to_owned())), false, false);
        assert_eq!(member.hear(&copy), rejected);
        assert_eq!(member.roster.faults(), [IdentityFault::CopyRejected { node: 1, address: format!("{own}:1") }]);
        member.original = None;
        assert_eq!(member.hear(&copy), rejected);
    }
}

#[test]
fn known_copy_counts_only_at_the_members_address() {
    let mut member = Member::new(&["x", "b", "c"]);
    member.original = None;
    let copy = Claim { is_copy: true, ..claim(OTHER, ["x", "b", "c"]) };
    assert!(!member.hear(&copy).1);
    assert!(member.roster.reach(1, "x:1", &copy).is_err());
    assert_eq!(member.roster.reach(1, "a:1", &copy), Ok(()));
}

#[test]
fn unlisted_address_needs_the_control_group() {
    let mut member = Member::new(&["a", "b", "c"]);
    member.original = None;
    assert_eq!(member.hear(&claim(OTHER, ["x", "b", "c"])), (Err(Objection::OtherAddress("a:1".into())), true, false));
    member.topology.nodes.get_mut(&1).expect("a member").peer_address = "x:1".to_owned();
    assert_eq!(member.review().candidates[&1], ["x:1"]);
}

#[test]
fn claimant_that_knows_other_machines_has_not_moved() {
    let mut member = Member::new(&[]);
    member.original = None;
    let (_, is_proposed, is_dialed) = member.hear(&claim(OTHER, ["x", "b", "z"]));
    assert!(!is_proposed && !is_dialed);
}

#[test]
fn without_a_majority_a_declared_node_follows_only_a_member_that_has_shut_down() {
    for (listed, leaving, follows) in
        [(&["a", "b", "c"][..], false, false), (&["a", "b", "c"], true, true), (&[], false, true)]
    {
        let mut member = Member::new(listed);
        member.original = Some(Health { leaving, ..Health::default() });
        member.review();
        (member.original, member.has_majority) = (None, false);
        assert_eq!(member.hear(&claim(OTHER, ["x", "b", "c"])).2, follows, "{listed:?}, {leaving}");
    }
}

#[test]
fn newcomer_that_lacks_the_members_writes_has_not_moved() {
    for (opened_at, has_moved) in [(8, false), (9, true)] {
        let mut member = Member::new(&[]);
        member.original = None;
        member.peers.admit(1, ORIGINAL, Some(report(5, 9)), member.now);
        member.review();

        let (mut newcomer, mut peers) = (Roster::new(1, OTHER, BTreeSet::new(), None), Peers::default());
        peers.admit(1, OTHER, Some(report(opened_at, 20)), 0);
        let addresses = addresses(["x", "b", "c"]);
        newcomer.review(&View { addresses, topology: &member.topology, peers: &peers, is_current: false, now: 0 });
        newcomer.take_verdict(3, &member.roster.judge(1, &newcomer.claim(), member.now));
        for _ in 0..20 {
            assert!(member.review().moves.is_empty(), "a move needs a claim that follows the verdict");
        }
        assert_eq!(newcomer.marker().is_none(), has_moved);
        assert_eq!(member.hear(&newcomer.claim()).1, has_moved);
    }
}

#[test]
fn declared_node_dials_a_stored_address_only_after_its_member_connects() {
    let mut member = Member::new(&["x", "y", "c"]);
    assert_eq!(member.review().candidates[&2], ["x:1", "y:1"]);
    assert_eq!(member.roster.faults(), [IdentityFault::Unlisted { node: 2, address: "b:1".to_owned() }]);
    assert!(member.roster.judge(2, &claim(20, ["a", "b", "c"]), member.now).is_err());
    assert_eq!(member.review().candidates[&2], ["b:1", "x:1", "y:1"]);
}

#[test]
fn marker_ends_with_another_list_or_when_its_finder_counts_this_node() {
    let mut roster = Member::new(&["a", "b", "c"]).roster;
    roster.take_verdict(1, &Err(Objection::Copy("z:1".to_owned())));
    roster.take_verdict(2, &Ok(()));
    let marker = roster.marker().cloned();
    assert!(Roster::new(3, 31, roster.listed.clone(), marker.clone()).claim().is_copy);
    assert!(!Roster::new(3, 31, BTreeSet::new(), marker).claim().is_copy);
    roster.take_verdict(1, &Ok(()));
    assert_eq!(roster.marker(), None);
}
