//! Tests that the PDS avoids known firehose failures of other implementations, such as reused sequence numbers and
//! reordered commits.

use crate::server::{Server, did, follower, key};
use highwater_consumer::frame::{CommitFrame, Frame};
use highwater_pds::lifecycle::{Announce, Change};
use highwater_pds::restore::Marker;
use highwater_pds::{AccountId, Record, Sequence, State, transaction};
use highwater_repo::write::{self, Write, stage};
use highwater_repo::{Tid, Tree};
use std::collections::BTreeMap;

fn commits(server: &Server) -> Vec<CommitFrame> {
    let frames = server.directory.events.iter().map(|sent| Frame::decode(sent.frame.clone()).expect("a frame"));
    frames
        .filter_map(|frame| match frame {
            Frame::Commit(frame) => Some(frame),
            _ => None,
        })
        .collect()
}

/// If an empty newest log file makes sequence numbers restart low, consumers skip every new event. Numbering therefore
/// continues above the highest number in the WAL, the checkpoint and the floor file (a separate high-water mark).
#[test]
fn empty_log_does_not_reset_sequence_numbers() {
    let mut server = Server::new();
    server.create("a", Some(Announce::OnActivation));
    server.checkpoint();
    server.write("a", "x", 1).expect("written");
    let newest = server.state.sequence.ceiling();
    // A clean shutdown writes the floor file. Then everything after the checkpoint is lost.
    server.directory.floor = newest;
    server.directory.log.clear();
    server.boot().expect("no crash is scheduled");
    assert_eq!(server.state.sequence.ceiling(), newest);
    server.change("a", Change::Lock).expect("locked");
    let first = server.directory.events.last().expect("a frame").seq;
    assert!(first > newest, "sequence number {first} was reused");
    // The lost range is a gap, also after another restart.
    for _ in 0..2 {
        assert!(server.subscribe(Some(newest)).1.len() == 1);
        assert_eq!(server.state.sequence.gap(newest), Some(newest));
        server.checkpoint();
        server.boot().expect("no crash is scheduled");
    }
}

/// Sequence numbers must not restart with the process, so they come from the WAL. A revision must have 13 characters,
/// because a shorter one is invalid and would be signed into the commit.
#[test]
fn numbers_survive_restarts_and_revisions_are_full_length() {
    let mut server = Server::new();
    server.create("a", Some(Announce::OnActivation));
    for number in 0..5 {
        server.write("a", "x", number).expect("written");
        // Numbers assigned to a write that did not fit were never seen, and are not reused within this run.
        server.full = true;
        server.write("a", "y", number).expect("refused");
        server.full = false;
        server.boot().expect("no crash is scheduled");
    }
    let seqs: Vec<u64> = server.directory.events.iter().map(|sent| sent.seq).collect();
    assert!(seqs.windows(2).all(|pair| pair[0] < pair[1]), "{seqs:?}");
    for commit in commits(&server) {
        assert_eq!(commit.rev.to_string().len(), 13);
    }
}

/// Commits that are numbered before their log order is known can be sent out of order. Numbers are therefore assigned
/// when a transaction is appended.
#[test]
fn frames_are_numbered_in_log_order() {
    let (mut tree, mut drafts, blocks) = (Tree::new(), Vec::new(), BTreeMap::new());
    let signing = key(AccountId(1));
    let mut server = Server::new();
    server.create("a", Some(Announce::OnActivation));
    server.create("b", Some(Announce::OnActivation));
    let (mut account, other) = (server.account("a").clone(), server.account("b").clone());
    for number in 0..3 {
        let change = write::Change::Create(crate::server::record(number));
        let staged =
            stage(&tree, &[Write { path: format!("com.example.kind/{number}"), change }], &blocks).expect("staged");
        let rev = server.signer(&signing).rev(&account, server.now);
        let prepared = staged.commit(account.did.clone(), rev, &signing);
        let draft = transaction::commit(&account, &prepared, Vec::new(), None, server.now).expect("it may write");
        // The next commit builds on this one before it is durable.
        account.advance(&draft);
        tree = prepared.tree;
        drafts.push(draft);
    }
    // Built last, but appended between the others.
    let block = server.directory.blocks[&other.head.expect("one").commit].clone();
    drafts.insert(1, highwater_pds::boot::resync(&other, &block, server.now).expect("it is live"));
    for draft in &drafts {
        server.append(draft).expect("no crash is scheduled");
    }
    assert_eq!(server.account("a"), &account, "the advanced row matches the applied one");
    let chain: Vec<(u64, Option<Tid>, Tid)> = commits(&server)
        .into_iter()
        .filter(|commit| commit.did == did("a"))
        .map(|commit| (commit.sequence, commit.since, commit.rev))
        .collect();
    assert_eq!(chain.len(), 4);
    for pair in chain.windows(2) {
        assert!(pair[0].0 < pair[1].0);
        assert_eq!(pair[1].1, Some(pair[0].2), "each commit names the one before it");
    }
}

/// A missing `prevData` can make a strict relay stop following a repository. Every commit but the first must have it,
/// also after restarts, locks, restores and a full WAL.
#[test]
fn every_commit_but_the_first_has_prev_data() {
    let mut server = Server::new();
    server.create("a", Some(Announce::OnActivation));
    server.create("b", Some(Announce::OnFirstWrite));
    let mut follower = follower();
    for round in 0..4 {
        server.write("a", "x", round).expect("written");
        server.write("b", "x", round).expect("written");
        match round {
            0 => drop(server.boot().expect("no crash is scheduled")),
            1 => {
                server.change("a", Change::Lock).expect("locked");
                server.change("a", Change::Lift).expect("lifted");
            }
            2 => {
                server.directory.marker = Some(Marker::default());
                server.boot().expect("no crash is scheduled");
            }
            _ => {
                server.full = true;
                server.change("a", Change::Lock).expect("locked");
                server.change("a", Change::Lift).expect("lifted");
                server.full = false;
            }
        }
        server.write("a", "y", round).expect("written");
        // The follower drops any commit that does not extend its chain.
        let found = server.follow(&mut follower);
        let lost: Vec<_> = found
            .iter()
            .filter(|output| matches!(output, highwater_consumer::follower::Output::Desynchronized { .. }))
            .collect();
        assert!(round == 0 || lost.is_empty(), "{lost:?}");
    }
    for name in ["a", "b"] {
        let chain: Vec<_> = commits(&server).into_iter().filter(|commit| commit.did == did(name)).collect();
        let first = usize::from(name == "a");
        assert_eq!(chain.iter().filter(|commit| commit.previous_data.is_none()).count(), first, "{name}");
        assert!(chain.iter().skip(first).all(|commit| commit.since.is_some() && commit.previous_data.is_some()));
    }
}

/// A torn record's numbers may be reused, because events are sent only once durable. A number that a subscriber saw is
/// never reused.
#[test]
fn only_unseen_numbers_are_reused_after_a_crash() {
    let mut server = Server::new();
    server.create("a", Some(Announce::OnActivation));
    let mut sequence: Sequence = server.state.sequence.clone();
    let torn = highwater_pds::lifecycle::decide(
        server.account("a"),
        Change::Lock,
        &server.signer(&key(AccountId(1))),
        server.now,
    );
    let draft = torn.expect("it may").expect("something to do").draft;
    let payload = draft.number(&mut sequence).expect("sequence numbers remain");
    assert!(Record::decode(payload.slice(..payload.len() - 1)).is_err(), "a torn record does not decode");
    server.boot().expect("no crash is scheduled");
    assert_ne!(server.state, State::default());
    server.change("a", Change::Lock).expect("locked");
    assert_eq!(server.directory.events.last().expect("a frame").seq, 4);
}
