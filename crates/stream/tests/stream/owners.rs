//! Tests that only a database's owner changes its stream, and the formats that came with that rule and with heartbeats.

use crate::script::incarnation_id;
use bytes::Bytes;
use highwater_base::codec::{Reader, Writer};
use highwater_base::{Digest, Millis, Offset};
use highwater_stream::chunk::{Change, chunk_id};
use highwater_stream::owner::{DATABASE_CONTENT_TYPE, DATABASE_PRODUCER_ID};
use highwater_stream::*;

#[derive(Default)]
struct Database {
    machine: Machine,
    log: Vec<Command>,
}

impl Database {
    fn new() -> Self {
        let mut database = Self::default();
        let create = Create::plain(DATABASE_CONTENT_TYPE, incarnation_id(0), Bytes::new());
        assert!(database.accepts(Operation::Create(create)));
        database
    }

    /// Applies a command, a minute after the last. Any rejection but `NotOwner` fails the test.
    fn accepts(&mut self, operation: Operation) -> bool {
        let at = Millis(60_000 * (1 + self.log.len() as u64));
        self.log.push(Command { at, path: "db".to_owned(), operation });
        let before = self.machine.fingerprint();
        let result = self.machine.apply(&self.log[self.log.len() - 1]).result;
        assert!(result.is_ok() || (result == Err(StreamRejection::NotOwner) && self.machine.fingerprint() == before));
        result.is_ok()
    }
}

fn append(id: &str, epoch: u64) -> Operation {
    let producer = Some(ProducerKey { id: id.to_owned(), epoch, seq: 0, digest: None });
    Operation::Append(Append { producer, ..Append::plain(DATABASE_CONTENT_TYPE, Bytes::from_static(b"claim")) })
}

fn claim(epoch: u64) -> Operation {
    append(DATABASE_PRODUCER_ID, epoch)
}

/// Each kind of change to the snapshot and retention.
fn changes() -> [Operation; 5] {
    let body = Bytes::from_static(b"x");
    let put = Change::Put { id: chunk_id(&body), object: incarnation_id(10) };
    let publish = PublishSnapshot {
        incarnation: None,
        offset: Offset(5),
        digest: Digest::of(&body),
        digest_matches: true,
        content_type: "text/plain".to_owned(),
        source: SnapshotSource::Body { part: incarnation_id(20), body: body.clone() },
    };
    [
        Operation::StagePart { incarnation: None, part: incarnation_id(30), body: body.clone() },
        Operation::DiscardParts { incarnation: None },
        Operation::PublishSnapshot(publish),
        Operation::Retain { incarnation: None, offset: Offset(5) },
        Operation::Chunks { incarnation: None, change: put.into(), body },
    ]
}

#[test]
fn only_the_current_epoch_changes_the_snapshot_or_retention() {
    let mut database = Database::new();
    assert!(database.accepts(claim(1).under(Some(1))) && database.accepts(claim(2).under(Some(2))));
    for change in changes() {
        let accepted =
            [None, Some(0), Some(1), Some(3), Some(2)].map(|epoch| database.accepts(change.clone().under(epoch)));
        assert_eq!(accepted, [false, false, false, false, true], "{change:?}");
    }
}

#[test]
fn an_owner_of_an_earlier_release_needs_no_epoch() {
    let mut database = Database::new();
    assert!(database.accepts(claim(1).under(Some(1))) && database.accepts(claim(2)));
    for change in changes() {
        assert!(!database.accepts(change.clone().under(Some(1))) && database.accepts(change));
    }
}

#[test]
fn other_appends_are_rejected_once_there_is_an_owner() {
    let mut database = Database::new();
    assert!(database.accepts(append("copy", 1).for_owner(None)));
    assert!(database.accepts(claim(1)));
    assert!(!database.accepts(append("copy", 2).for_owner(None)));
    let close = Append { close: true, ..Append::plain(DATABASE_CONTENT_TYPE, Bytes::new()) };
    assert!(!database.accepts(Operation::Append(close).for_owner(None)));
}

#[test]
fn golden_owner_and_heartbeat_commands_and_records_keep_their_encoding() {
    let mut database = Database::new();
    database.accepts(claim(7).under(Some(7)));
    database.accepts(append("other", 1).for_owner(None));
    for change in changes() {
        database.accepts(change.under(Some(7)));
    }
    for after_outage in [false, true] {
        database.accepts(Operation::Heartbeat { after_outage });
    }
    let changed = database.machine.take_changed().into_iter();
    let records = Vec::from_iter(changed.filter_map(|(key, record)| Some((key, record?))));
    let mut written = Writer::new();
    for command in &database.log {
        written.bytes(&command.encode());
    }
    written.bytes(&database.machine.meta());
    for (key, record) in &records {
        written.u64(*key).bytes(record);
    }
    let written = written.into_vec();
    assert_eq!(written, std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/owner-1.bin")).unwrap());
    let mut golden = Reader::new(written.into());
    for command in database.log {
        assert_eq!(golden.bytes().and_then(Command::decode), Ok(command));
    }
    let loaded = Machine::load(Options::default(), golden.bytes().unwrap(), records).unwrap();
    assert_eq!(loaded.fingerprint(), database.machine.fingerprint());
    assert_eq!(loaded.outage().map(|outage| outage.length_ms), Some(60_000));
}
