//! Tests three Raft replicas on an in-memory network: elections, replication, and what the caller must persist before
//! it sends messages or applies entries.

use highwater_base::NodeId;
use highwater_base::random::SplitMix;
use highwater_consensus::entry::ENTRY_HEADER_BYTES;
use highwater_consensus::{
    Base, ConfState, Entry, EntryKind, Group, GroupOptions, HardState, Message, RecoveredLog, Role, StepError,
};
use std::collections::BTreeMap;

struct Node {
    group: Group,
    applied: Vec<Entry>,
    lost: Vec<u64>,
    reads: Vec<u64>,
    reads_lost: Vec<u64>,
}

struct Cluster {
    nodes: BTreeMap<u64, Node>,
    isolated: Vec<u64>,
    /// Appends to this node stay in `delayed`, while its other messages arrive.
    slow: Option<u64>,
    delayed: Vec<Message>,
}

impl Cluster {
    fn new() -> Self {
        let conf_state = ConfState { voters: [1, 2, 3].map(NodeId).to_vec(), ..ConfState::default() };
        let open = |id: u64| {
            let log = RecoveredLog::new(Base { conf_state: conf_state.clone(), ..Base::bootstrap(NodeId(id)) });
            let group = Group::open(NodeId(id), log, GroupOptions::default(), &mut SplitMix::new(id)).expect("valid");
            (id, Node { group, applied: vec![], lost: vec![], reads: vec![], reads_lost: vec![] })
        };
        Self { nodes: (1..=3).map(open).collect(), isolated: vec![], slow: None, delayed: vec![] }
    }

    fn group(&mut self, id: u64) -> &mut Group {
        &mut self.nodes.get_mut(&id).expect("a node").group
    }

    /// Processes every node's pending work and delivers its messages, until the cluster is idle.
    fn settle(&mut self) {
        loop {
            let mut sent = Vec::new();
            for node in self.nodes.values_mut() {
                while node.group.has_ready() {
                    let ready = node.group.ready();
                    sent.extend(ready.messages);
                    if let Some(batch) = ready.batch {
                        node.group.persisted(batch.number);
                    }
                    sent.extend(ready.messages_persisted);
                    if let Some(last) = ready.committed.last() {
                        node.group.applied(last.index);
                    }
                    node.applied.extend(ready.committed);
                    node.lost.extend(ready.proposals_lost);
                    node.reads.extend(ready.reads.iter().map(|r| r.context));
                    node.reads_lost.extend(ready.reads_lost);
                }
            }
            if sent.is_empty() {
                return;
            }
            for message in sent {
                self.deliver(&message);
            }
        }
    }

    fn deliver(&mut self, message: &Message) {
        let (from, to) = (message.from().0, message.to().0);
        if self.isolated.contains(&from) || self.isolated.contains(&to) {
            return;
        }
        if self.slow == Some(to) && message.is_append() {
            return self.delayed.push(message.clone());
        }
        // Through the codec, as on a wire.
        let bytes = message.encode().expect("the message should encode");
        let message = Message::decode(bytes.into()).expect("what was encoded");
        self.group(to).step(message).expect("an honest message");
    }

    fn tick_until(&mut self, mut done: impl FnMut(&mut Self) -> bool) {
        for _ in 0..200 {
            if done(self) {
                return;
            }
            for node in self.nodes.values_mut() {
                node.group.tick();
            }
            self.settle();
        }
        panic!("the condition was not met within 200 ticks");
    }

    fn leader(&self) -> Option<u64> {
        let leads = |(id, node): (&u64, &Node)| {
            (!self.isolated.contains(id) && node.group.status().role == Role::Leader).then_some(*id)
        };
        self.nodes.iter().find_map(leads)
    }
}

fn command(text: &[u8]) -> Vec<u8> {
    [&[0; ENTRY_HEADER_BYTES], text].concat()
}

#[test]
fn three_replicas_elect_replicate_and_apply_the_same_log() {
    let mut cluster = Cluster::new();
    cluster.tick_until(|c| c.leader().is_some());
    let leader = cluster.leader().expect("elected");
    let (_, index) = cluster.group(leader).propose(command(b"a")).expect("leads");
    cluster.settle();
    assert_eq!(cluster.group(leader).voters_persisted(index), 3);
    cluster.tick_until(|c| c.nodes.values().all(|n| n.applied.len() == 2));
    let logs: Vec<_> = cluster.nodes.values().map(|n| n.applied.clone()).collect();
    assert!(logs.iter().all(|l| *l == logs[0] && l[1].data() == b"a"[..]));
}

#[test]
fn a_slow_follower_gets_few_large_entries_at_a_time_and_recovers_lost_ones() {
    for (is_probed, expected) in [(false, 2), (true, 0)] {
        let mut cluster = Cluster::new();
        cluster.tick_until(|c| c.leader().is_some());
        let leader = cluster.leader().expect("elected");
        let slow = leader % 3 + 1;
        cluster.slow = Some(slow);
        if is_probed {
            cluster.group(leader).unreachable(NodeId(slow));
        }
        for _ in 0..4 {
            cluster.group(leader).propose(command(&vec![0; 4 << 20])).expect("leads");
            cluster.settle();
        }
        cluster.tick_until(|c| c.delayed.len() > 10);
        assert_eq!(cluster.delayed.iter().filter(|append| append.has_entries()).count(), expected);
        cluster.slow = None;
        cluster.tick_until(|c| c.nodes[&slow].applied.len() == 5);
    }
}

#[test]
fn follower_rejects_proposals_without_forwarding() {
    let mut cluster = Cluster::new();
    cluster.tick_until(|c| c.leader().is_some());
    let follower = (1..=3).find(|id| Some(*id) != cluster.leader()).expect("a follower");
    cluster.group(follower).propose(command(b"a")).expect_err("does not lead");
    assert!(!cluster.group(follower).has_ready());
}

#[test]
fn isolated_leader_fails_its_proposals_and_reads() {
    // Raft thesis, section 6.2: a leader steps down when it hears from no majority for an election timeout.
    let mut cluster = Cluster::new();
    cluster.tick_until(|c| c.leader().is_some());
    let old = cluster.leader().expect("elected");
    cluster.isolated.push(old);
    let (_, index) = cluster.group(old).propose(command(b"lost")).expect("still considers itself the leader");
    cluster.group(old).read_index(77).expect("still considers itself the leader");
    cluster.tick_until(|c| c.leader().is_some_and(|l| l != old) && c.group(old).status().role != Role::Leader);
    assert_eq!((&cluster.nodes[&old].lost, &cluster.nodes[&old].reads_lost), (&vec![index], &vec![77]));
    assert!(cluster.nodes[&old].reads.is_empty(), "a read was confirmed without a majority");
    // The new leader's log replaces the lost entry everywhere.
    let new = cluster.leader().expect("elected");
    cluster.group(new).propose(command(b"kept")).expect("leads");
    cluster.settle();
    cluster.isolated.clear();
    let kept = |n: &Node| n.applied.iter().any(|e| e.data() == b"kept"[..]);
    cluster.tick_until(|c| c.nodes.values().all(kept));
    assert!(cluster.nodes.values().all(|n| n.applied.iter().all(|e| e.data() != b"lost"[..])));
}

#[test]
fn a_vote_leaves_only_after_it_is_durable() {
    // Raft paper, section 5: a server answers an RPC after it updated its stable storage.
    let mut cluster = Cluster::new();
    for _ in 0..19 {
        cluster.group(1).tick();
    }
    let mut inbox = Vec::new();
    while cluster.group(1).has_ready() {
        let ready = cluster.group(1).ready();
        inbox.extend(ready.messages.into_iter().chain(ready.messages_persisted));
    }
    // Deliver the pre-votes, which are not stored, to get the votes that follow.
    for message in inbox {
        cluster.deliver(&message);
    }
    let promise = |group: &mut Group| {
        let mut messages = (Vec::new(), Vec::new());
        while group.has_ready() {
            let ready = group.ready();
            messages.0.extend(ready.messages);
            let stored = ready.batch.is_some();
            assert!(stored || ready.messages_persisted.is_empty());
            messages.1.extend(ready.messages_persisted);
        }
        messages
    };
    let (at_once, _) = promise(cluster.group(2));
    for message in &at_once {
        cluster.deliver(message);
    }
    let (early, votes) = promise(cluster.group(1));
    assert!(early.is_empty(), "a vote request left before the candidate stored its own vote");
    assert!(!votes.is_empty());
    for message in &votes {
        cluster.deliver(message);
    }
    let (early, grants) = promise(cluster.group(2));
    assert!(early.is_empty(), "a vote left before it was durable");
    assert_eq!(grants.len(), 1);
}

#[test]
fn heartbeat_beyond_a_lost_log_is_an_error() {
    // Unchecked, the library panics here with "to_commit is out of range".
    let mut cluster = Cluster::new();
    cluster.tick_until(|c| c.leader().is_some());
    let leader = cluster.leader().expect("elected");
    for _ in 0..5 {
        cluster.group(leader).propose(command(b"a")).expect("leads");
        cluster.settle();
    }
    let follower = (1..=3).find(|id| *id != leader).expect("a follower");
    // The follower comes back under its old id with an empty log.
    let conf_state = ConfState { voters: [1, 2, 3].map(NodeId).to_vec(), ..ConfState::default() };
    let base = Base { conf_state, hard_state: HardState { term: 2, vote: 0, commit: 1 }, ..Base::bootstrap(NodeId(1)) };
    let log = RecoveredLog::new(base);
    let empty = Group::open(NodeId(follower), log, GroupOptions::default(), &mut SplitMix::new(9)).expect("valid");
    cluster.nodes.get_mut(&follower).expect("a node").group = empty;
    let mut refused = None;
    for _ in 0..10 {
        cluster.group(leader).tick();
        while cluster.group(leader).has_ready() {
            let ready = cluster.group(leader).ready();
            for message in ready.messages.into_iter().filter(|m| m.to().0 == follower) {
                refused = refused.or(cluster.group(follower).step(message).err());
            }
        }
    }
    assert!(matches!(refused, Some(StepError::CommitBeyondLog { last: 1, .. })), "{refused:?}");
}

#[test]
fn message_from_non_member_or_misaddressed_is_rejected() {
    let mut cluster = Cluster::new();
    cluster.tick_until(|c| c.leader().is_some());
    let leader = cluster.leader().expect("elected");
    cluster.group(leader).propose(command(b"a")).expect("leads");
    let ready = cluster.group(leader).ready();
    let message = ready.messages.into_iter().next().expect("an append");
    let other = (1..=3).find(|id| NodeId(*id) != message.to()).expect("another");
    assert_eq!(cluster.group(other).step(message.clone()), Err(StepError::NotForUs(message.to().0)));

    // A follower's response, with the sender's ID (bytes 10 to 17) changed to one outside the group.
    let follower = message.to().0;
    cluster.deliver(&message);
    let mut bytes = cluster.group(follower).ready().messages_persisted[0].encode().expect("a response");
    bytes[10] = 9;
    let forged = Message::decode(bytes.into()).expect("well-formed");
    assert_eq!(cluster.group(leader).step(forged), Err(StepError::Stranger(9)));
}

#[test]
fn a_noop_keeps_its_kind_on_the_wire() {
    let record = Entry::record(EntryKind::Noop, 3, &[]);
    assert_eq!(Entry::decode(9, record).map(|e| e.kind), Ok(EntryKind::Noop));
    assert!(Entry::decode(9, Entry::record(EntryKind::Noop, 3, b"x")).is_err());
}

#[test]
fn a_membership_change_is_applied_only_after_its_commit_index_is_durable() {
    let log = RecoveredLog::new(Base::bootstrap(NodeId(1)));
    let group = Group::open(NodeId(1), log, GroupOptions::default(), &mut SplitMix::new(1)).expect("valid");
    let node = Node { group, applied: vec![], lost: vec![], reads: vec![], reads_lost: vec![] };
    let mut cluster = Cluster { nodes: [(1, node)].into(), isolated: vec![], slow: None, delayed: vec![] };
    cluster.tick_until(|c| c.leader().is_some());
    let group = cluster.group(1);
    group.propose_membership(highwater_consensus::MembershipChange::Learner(NodeId(2))).expect("leads");
    let stored = group.ready().batch.expect("the entry");
    group.persisted(stored.number);

    let ready = group.ready();
    let commit = ready.batch.expect("the commit index");
    assert_eq!(commit.hard_state.map(|state| state.commit), Some(stored.entries[0].index));
    assert!(ready.committed.is_empty() && !group.has_ready());
    group.persisted(commit.number);
    assert!(group.has_ready());
    assert_eq!(group.ready().committed, stored.entries);
}
