//! Runs a leader and two followers over flows that advance at random.

use super::message::PayloadId;
use super::*;
use crate::runtime::input::Envelope;
use bytes::Bytes;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use highwater_cluster::ReplicaId;
use std::collections::{BTreeMap, VecDeque};

const WRITES: usize = 12;

#[derive(Default)]
struct Follower {
    payloads: StoredPayloads,
    appends: Vec<Bytes>,
    responses: Vec<Envelope>,
    received_bytes: usize,
}

impl Follower {
    fn receive(&mut self, envelope: Envelope) {
        self.received_bytes += envelope.message.len();
        if !StagingMessage::is_in(&envelope) {
            return self.appends.push(envelope.message);
        }
        let (message, rest) = StagingMessage::decode(&envelope.message).expect("a message");
        self.appends
            .extend(self.payloads.receive((1, 7), message, rest, &mut self.responses).map(|(_, append)| append));
    }
}

/// Returns the leader's appends, and the followers after everything has settled.
fn run(seed: u64, loss_percent: u64) -> (Vec<Bytes>, [Follower; 2]) {
    let mut random = SplitMix::new(seed);
    let (mut leader, mut followers) = (StagedWrites::new(7), [Follower::default(), Follower::default()]);
    let mut flows = BTreeMap::<_, VecDeque<Envelope>>::new();
    let mut log = Vec::new();
    for step in 0..1_000 {
        let (now, mut out) = (step as u64 * 20, Vec::new());
        if step < WRITES {
            // Some payloads are equal, and some end with another.
            let payload = vec![random.below(3) as u8; 10_000 << random.below(4)];
            leader.add(5, payload, Quorum { nodes: vec![2, 3], needed: 1 });
        }
        for (_, payload) in leader.take_due(now) {
            for body in [&payload[..], b"small"] {
                let message = Bytes::from([&[100 + log.len() as u8], body].concat());
                log.push(message.clone());
                for to in [2, 3].map(ReplicaId) {
                    // One follower's messages come in two parts.
                    let (from, mut message) = (ReplicaId(1), message.clone());
                    let tail = message.split_off(if to.0 == 2 { 1 } else { message.len() });
                    leader.pass(
                        Envelope { partition: 5, from, to, message, flow: Some(5), has_data: true },
                        &tail,
                        &mut out,
                    );
                }
            }
        }
        if step % 25 == 0 {
            leader.repeat(now, &mut out);
            followers.iter_mut().for_each(|follower| follower.payloads.repeat(&mut follower.responses));
        }
        leader.send(&mut out);
        for envelope in out.into_iter().filter(|_| random.below(100) >= loss_percent) {
            flows.entry((envelope.to.node(), envelope.flow)).or_default().push_back(envelope);
        }
        for ((node, _), flow) in &mut flows {
            let follower = &mut followers[*node as usize - 2];
            if let Some(envelope) = flow.pop_front_if(|_| random.below(*node) == 0) {
                follower.receive(envelope);
            }
            for response in follower.responses.drain(..).filter(|_| random.below(100) >= loss_percent) {
                leader.receive(*node, StagingMessage::decode(&response.message).expect("a message").0, now);
            }
        }
    }
    assert!(leader.is_empty() && log.len() == 2 * WRITES, "seed {seed}: the leader holds something");
    for follower in &mut followers {
        follower.payloads.repeat(&mut follower.responses);
        assert!(follower.responses.is_empty(), "seed {seed}: a follower keeps a payload");
    }
    (log, followers)
}

#[test]
fn each_follower_gets_every_append_in_order_and_each_payload_once() {
    for seed in 0..30 {
        let (log, followers) = run(seed, 0);
        for follower in followers {
            assert!(follower.appends == log, "seed {seed}");
            assert!(follower.received_bytes < log.iter().map(Bytes::len).sum::<usize>() + 5_000, "seed {seed}");
        }
    }
}

#[test]
fn lost_messages_lose_only_whole_appends() {
    for seed in 0..30 {
        let (log, followers) = run(seed, 20);
        for follower in followers {
            let mut rest = log.iter();
            assert!(follower.appends.iter().all(|append| rest.any(|sent| sent == append)), "seed {seed}");
        }
    }
}

#[test]
fn a_stalled_follower_is_sent_one_window() {
    let (mut leader, mut sent) = (StagedWrites::new(0), Vec::new());
    for number in 1..=12 {
        leader.add(5, vec![0; 1 << 20], Quorum { nodes: vec![2], needed: 1 });
        leader.send(&mut sent);
        assert_eq!(sent.len(), number.min(8));
    }
    assert!(leader.take_due(0).is_empty());
    leader.forget_nodes(|node| node == 2);
    assert_eq!(leader.take_due(0).len(), 12, "without a quorum, writes go the ordinary way");
}

#[test]
fn messages_keep_their_bytes() {
    use StagingMessage::{Append, Discard, Missing, Query, Store, Stored};
    for (kind, message) in (0..).zip([Store, Query, Stored, Missing, Append, Discard]) {
        let message = message(PayloadId { number: 300, partition: 5 });
        let bytes = Bytes::from(vec![kind, 0xac, 2, 5, 9]);
        assert_eq!(message.encode(&[9]), bytes);
        assert_eq!(StagingMessage::decode(&bytes), Some((message, Bytes::from_static(&[9]))));
    }
}
