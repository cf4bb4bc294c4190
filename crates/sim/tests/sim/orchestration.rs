//! Simulates clusters that an orchestrator runs, without an operator.

use crate::cluster::explore;
use crate::scenarios::*;
use highwater_base::wire;
use highwater_cluster::formation::{Declaration, Presence, Stage};
use highwater_node::data_dir::member::{Invitation, Member};
use highwater_node::formation::{Admission, Request};

#[test]
fn readiness_lets_the_next_node_stop() {
    explore(STREAM_READINESS, &["disk wiped"]);
    explore(QUEUE_READINESS, &["disk wiped"]);
}

#[test]
fn formation_gives_one_cluster_and_displaces_no_data() {
    let start = ["creation interrupted", "join interrupted", "admission lost", "single node adopted", "list grew"];
    explore(STREAM_FORMATION, &[&start[..], &["predecessor fenced", "empty node waited"]].concat());
    explore(QUEUE_FORMATION, &["predecessor fenced", "replacement would lose data"]);
}

#[test]
fn cloned_volumes_never_mix_with_the_original() {
    let volumes = ["one volume cloned", "two volumes cloned", "all volumes cloned", "copy marked as restored"];
    let clusters = ["declared cluster cloned", "joined cluster cloned"];
    let events = ["copy started during an outage", "copy acknowledged a write"];
    explore(STREAM_CLONES, &[&volumes[..], &clusters, &events].concat());
    explore(QUEUE_CLONES, &[]);
}

/// Nodes of different releases exchange these during an upgrade.
#[test]
fn formation_messages_keep_their_bytes() {
    let (own, cluster_id) = ("a:1".to_owned(), "hw-1".to_owned());
    let peers = [own.clone(), "b:2".to_owned()].into();
    let declaration = Declaration { own: own.clone(), peers, cluster_id: Some(cluster_id.clone()) };
    let stages =
        [Stage::Empty, Stage::Joining, Stage::Single, Stage::Member { cluster_id: cluster_id.clone(), leads: true }];
    let presences = stages.map(|stage| Presence { declaration: declaration.clone(), stage });
    let member =
        Member { secret: [7; 32], listen: own.clone(), addresses: [(2, own)].into(), pds_node: 1, generation: 3 };
    let invitation = Invitation { cluster_id, node: 2, groups: 16, member, accepted_secrets: vec![[8; 32]] };
    let admissions = [Ok(Admission::new(invitation, true)), Err("no".to_owned())];
    let messages = ([Request::Presence, Request::Admit(declaration)], presences, admissions);
    assert_eq!(wire::encode(&[], &messages), include_bytes!("../../../node/golden/formation-1.bin"));
}
