//! A follower, with a scripted primary of epoch 3. A log is written as the epochs of its entries.

use super::node::{Disk, Item, Replica};
use crate::message::{Append, Body, EntryId, Message, Record};
use crate::primary::Directive;
use highwater_cluster::spool::Elected;
use highwater_cluster::{Peers, ReplicaId, Spool};
use highwater_consensus::{Entry, EntryKind};

const PRIMARY: ReplicaId = ReplicaId(2);

struct Fixture {
    replica: Replica,
    primary_log: &'static [u64],
    lossy_epoch: u64,
    round: u64,
}

impl Fixture {
    /// The follower has applied its log up to `applied`, and knows it to be committed up to `commit`.
    fn new(log: &[u8], commit: u64, applied: u64, primary_log: &'static [u64]) -> Self {
        let items = log.iter().map(|epoch| Item { epoch: *epoch, write: 0 }).collect();
        let disk = Disk { promised: 3, commit, checkpoint: applied, items, ..Disk::empty(ReplicaId(1)) };
        Self { replica: Replica::open(disk), primary_log, lossy_epoch: 0, round: 0 }
    }

    /// Learns the epoch and LSN of each election.
    fn learn(&mut self, elections: &[(u64, u64)]) {
        let elected = |&(epoch, lsn)| Elected { epoch, lsn, primary: PRIMARY, ..Elected::default() };
        self.replica.copy.direct(&Directive {
            spool: &Spool { epoch: 3, history: elections.iter().map(elected).collect(), ..Spool::default() },
            pending_sync: None,
            partition: 0,
            peers: &Peers::default(),
            process: 1,
            lease_end: 0,
            yielding: false,
            now: 0,
        });
    }

    /// An append of `count` entries after `previous`.
    fn message(&self, previous: usize, count: usize) -> Message {
        let id = |lsn: usize| EntryId { epoch: self.primary_log[lsn - 1], lsn: lsn as u64 };
        let inherited = id(self.primary_log.partition_point(|epoch| *epoch < 3));
        let record = |epoch: &u64| Record(Entry::record(EntryKind::Noop, *epoch, &[]));
        let records = self.primary_log[previous..previous + count].iter().map(record).collect();
        let append = Append { inherited, lossy_epoch: self.lossy_epoch, previous: id(previous), commit: 0, records };
        Message { epoch: 3, round: self.round, body: Body::Append(append) }
    }

    fn step(&mut self, previous: usize, count: usize) {
        self.replica.copy.step(PRIMARY, self.message(previous, count));
    }

    fn sync(&mut self) -> Vec<Body> {
        let mut messages = self.replica.run().messages;
        self.replica.sync();
        messages.extend(self.replica.run().messages);
        messages.into_iter().map(|(_, message)| message.body).collect()
    }

    fn append(&mut self, previous: usize, count: usize) -> Option<Body> {
        self.step(previous, count);
        self.sync().pop()
    }

    fn compacted(&mut self, lsn: u64) {
        self.replica.copy.step(PRIMARY, Message { epoch: 3, round: 0, body: Body::Compacted(lsn) });
    }

    /// Whether it needs a snapshot, and whether it is kept first.
    fn fate(&self) -> (bool, bool) {
        (self.replica.copy.needs_snapshot(), self.replica.copy.holds_lost_writes())
    }
}

/// A snapshot of a rolled-back primary used to replace committed entries without a trace.
#[test]
fn applied_entries_that_the_primary_lacks_are_kept_if_they_were_committed() {
    for (commit, is_kept) in [(2, false), (3, true)] {
        let mut fixture = Fixture::new(&[1, 1, 1], commit, 3, &[1, 1, 3]);
        assert_eq!(fixture.append(3, 0), None);
        assert_eq!(fixture.fate(), (false, false), "it waits for the history");
        fixture.learn(&[(1, 1), (3, 2)]);
        assert_eq!(fixture.append(3, 0), None);
        assert_eq!(fixture.fate(), (true, is_kept));
        assert_eq!(fixture.replica.copy.report().applied, 0);
    }
}

#[test]
fn a_log_older_than_the_history_is_kept_unless_it_matches() {
    for is_matched in [false, true] {
        let mut fixture = Fixture::new(&[1, 1], 2, 2, &[1, 1, 2, 3]);
        fixture.learn(&[(3, 3)]);
        fixture.append(if is_matched { 2 } else { 4 }, 0);
        fixture.compacted(3);
        assert_eq!(fixture.fate(), (true, !is_matched));
    }
}

#[test]
fn a_rejection_names_the_next_position_to_try() {
    let mut fixture = Fixture::new(&[1, 1, 1, 1, 1], 2, 1, &[1, 1, 1, 2, 2, 3]);
    assert_eq!(fixture.append(6, 0), Some(Body::Reject(5)));
    assert_eq!(fixture.append(5, 0), Some(Body::Reject(2)));
    assert_eq!(fixture.append(1, 0), Some(Body::Reject(2)));
    assert_eq!(fixture.append(2, 1), Some(Body::Confirm(3)));
    assert_eq!(fixture.replica.copy.status().last, 5, "an equal entry truncates nothing");
    assert_eq!(fixture.append(5, 1), Some(Body::Reject(3)));
    assert_eq!(fixture.append(2, 4), Some(Body::Confirm(6)));
    assert_eq!(
        Vec::from_iter(fixture.replica.disk.items.iter().map(|item| u64::from(item.epoch))),
        fixture.primary_log
    );
}

#[test]
fn a_tail_beyond_the_inherited_log_needs_a_snapshot_only_if_it_is_applied() {
    for (applied, needs_snapshot) in [(2, false), (3, true)] {
        let mut fixture = Fixture::new(&[1, 1, 1], 2, applied, &[1, 1, 3, 3]);
        fixture.learn(&[(1, 1), (3, 2)]);
        fixture.append(4, 0);
        assert_eq!(fixture.fate(), (needs_snapshot, false));
    }
}

#[test]
fn a_conflict_in_applied_entries_needs_a_snapshot() {
    let mut fixture = Fixture::new(&[1, 1, 1], 2, 3, &[1, 1, 2, 2, 3]);
    fixture.learn(&[(1, 1), (2, 2), (3, 4)]);
    assert_eq!(fixture.append(3, 0), None);
    assert_eq!(fixture.fate(), (true, false));
}

#[test]
fn after_possible_loss_a_conflicting_tail_is_kept_instead_of_truncated() {
    for (lossy_epoch, previous, count, is_kept) in
        [(2, 3, 0, true), (2, 2, 1, true), (2, 1, 1, false), (2, 4, 0, false), (1, 2, 1, false)]
    {
        let mut fixture = Fixture::new(&[1, 1, 1], 1, 1, &[1, 1, 2, 3]);
        fixture.lossy_epoch = lossy_epoch;
        fixture.append(previous, count);
        assert_eq!(fixture.fate(), (is_kept, is_kept), "{lossy_epoch} {previous} {count}");
    }
}

#[test]
fn after_possible_loss_a_tail_beyond_the_inherited_log_is_kept() {
    let mut fixture = Fixture::new(&[1, 1, 1], 1, 1, &[1, 1, 3, 3]);
    fixture.lossy_epoch = 3;
    fixture.append(4, 0);
    assert_eq!(fixture.fate(), (true, true));
    assert_eq!(fixture.replica.copy.status().applied, 3);
    assert!(fixture.replica.copy.accepts_snapshot(1, 2), "the snapshot may be shorter than the kept log");
}

#[test]
fn a_sealed_follower_reports_its_log_and_ignores_older_epochs() {
    let mut fixture = Fixture::new(&[1, 2], 1, 1, &[1, 2, 2]);
    fixture.replica.copy.step(PRIMARY, Message { epoch: 2, ..fixture.message(2, 1) });
    assert_eq!(fixture.sync(), []);
    let report = fixture.replica.copy.report();
    assert_eq!((report.id, report.term, report.sealed), (ReplicaId(1), 3, Some((2, 2))));
}

#[test]
fn only_new_entries_are_stored() {
    let mut fixture = Fixture::new(&[1, 2, 2], 1, 1, &[1, 2, 2, 2, 3]);
    fixture.step(3, 2);
    let batch = fixture.replica.copy.ready().batch.expect("a batch");
    assert_eq!(Vec::from_iter(batch.entries.iter().map(|entry| entry.index)), [4, 5]);
}

#[test]
fn a_snapshot_must_be_of_the_current_log_and_hold_what_was_confirmed() {
    let mut fixture = Fixture::new(&[1, 1, 3, 3], 1, 1, &[1, 1, 3, 3, 3]);
    fixture.learn(&[(1, 1), (3, 2)]);
    fixture.append(5, 0);
    fixture.compacted(4);
    assert!(!fixture.replica.copy.accepts_snapshot(3, 5), "the log is enough");
    fixture.compacted(5);
    let accepts = |(epoch, lsn)| fixture.replica.copy.accepts_snapshot(epoch, lsn);
    assert_eq!([(3, 4), (3, 3), (1, 2), (2, 9)].map(accepts), [true, false, false, false]);
}

#[test]
fn responses_wait_for_their_batch_and_confirmations_are_merged() {
    let mut fixture = Fixture::new(&[1], 1, 1, &[1, 3, 3, 3]);
    assert_eq!([fixture.message(1, 0).has_entries(), fixture.message(1, 1).has_entries()], [false, true]);
    assert!(fixture.message(1, 0).is_append() && !Message { epoch: 3, round: 0, body: Body::Confirm(1) }.is_append());
    fixture.step(1, 1);
    assert_eq!(fixture.replica.run().messages, []);
    assert_eq!(fixture.replica.copy.ballot().0, None);
    fixture.step(2, 1);
    assert_eq!(fixture.replica.copy.take_messages(), []);
    fixture.round = 1;
    fixture.step(3, 1);
    assert_eq!(fixture.sync(), [Body::Confirm(2), Body::Confirm(4)]);
}

#[test]
fn a_stalled_disk_holds_a_limited_number_of_responses() {
    let mut fixture = Fixture::new(&[1], 1, 1, &[1, 3, 3]);
    fixture.step(1, 1);
    for _ in 0..2_000 {
        fixture.step(3, 0);
    }
    assert_eq!(fixture.sync().len(), 1_024);
}

#[test]
fn a_commit_position_beyond_the_log_breaks_the_invariants() {
    let mut copy = Fixture::new(&[1], 1, 1, &[]).replica.copy;
    copy.log.commit = 2;
    assert!(copy.check_invariants().is_err());
}
