//! Tests when snapshot chunks are kept and freed, and their stored formats, on a single state machine.
//!
//! A *chunk* is a content-addressed piece of a snapshot, and a *manifest* is a snapshot that lists chunks. A fork's
//! *hold* on its source keeps the chunks that the fork inherited.

use crate::script::incarnation_id;
use bytes::Bytes;
use highwater_base::codec::{Reader, Writer};
use highwater_base::{Digest, Millis, Offset};
use highwater_stream::chunk::{Change, Publish, chunk_id};
use highwater_stream::fork::{ForkId, Progress, Request, Step};
use highwater_stream::*;

const NOW: Millis = Millis(1);

/// A state machine and the commands applied to it. In these tests a chunk is one letter, and a manifest is the letters
/// of its chunks.
#[derive(Default)]
struct Group {
    machine: Machine,
    log: Vec<Command>,
}

/// Evicts every part first, and checks that the command loads those that it frees.
fn apply_without_parts(mut machine: Machine, command: &Command) -> Applied {
    let records = machine.take_changed().into_iter().filter_map(|(key, record)| Some((key, record?)));
    // The third byte of a record is its kind.
    let mut parts = std::collections::BTreeMap::from_iter(records.filter(|(_, record)| record[2] == 2));
    machine.evict(0, 1_000, &mut |key| parts.contains_key(&key));
    while let Some(key) = machine.missing(command, &|key| parts.contains_key(&key)).pop() {
        machine.admit(key, parts.remove(&key).expect("stored")).expect("valid");
    }
    let applied = machine.apply(command);
    assert!(parts.into_keys().all(|object| !applied.effects.contains(&Effect::PartRemoved { object })), "{command:?}");
    applied
}

impl Group {
    fn with_root() -> Self {
        let mut group = Self::default();
        let create = Create::plain("text/plain", incarnation_id(0), Bytes::from_static(b"0123456789"));
        group.apply("0", Operation::Create(create)).expect("accepted");
        group
    }

    fn apply(&mut self, path: &str, operation: impl Into<Operation>) -> Result<Outcome, StreamRejection> {
        self.log.push(Command { at: NOW, path: path.to_owned(), operation: operation.into() });
        let command = &self.log[self.log.len() - 1];
        let without_parts = apply_without_parts(self.machine.clone(), command);
        let applied = self.machine.apply(command);
        assert_eq!(without_parts, applied);
        applied.result
    }

    fn change(&mut self, path: &str, change: Change, body: &[u8]) -> Result<Outcome, StreamRejection> {
        self.apply(path, Operation::Chunks { incarnation: None, change: change.into(), body: body.to_vec().into() })
    }

    fn put(&mut self, path: &str, letters: &str) {
        for letter in letters.bytes() {
            self.change(path, Change::Put { id: chunk_id(&[letter]), object: incarnation_id(100) }, &[letter])
                .expect("accepted");
        }
    }

    fn digest(&self, path: &str) -> Option<Digest> {
        self.machine.head(path, NOW).expect("accepted").snapshot.map(|snapshot| snapshot.digest)
    }

    fn publish_over(
        &mut self,
        path: &str,
        replaces: Option<Digest>,
        letters: &str,
    ) -> Result<Outcome, StreamRejection> {
        let chunks = letters.bytes().map(|letter| chunk_id(&[letter])).collect();
        let digest = Digest::of(letters.as_bytes());
        let publish = Publish { offset: Offset(5), digest, replaces, object: incarnation_id(100), chunks };
        self.change(path, Change::Publish(publish), letters.as_bytes())
    }

    fn snapshot(&mut self, path: &str, new: &str, letters: &str) {
        self.put(path, new);
        self.publish_over(path, self.digest(path), letters).expect("accepted");
    }

    fn branch(&mut self, source: u64, number: u64) {
        let fork = id(number);
        let request = Request { source: source.to_string(), ..Request::default() };
        self.apply(&fork.path, Step::Begin(incarnation_id(number), request.clone())).expect("accepted");
        let snapshot = self.digest(&request.source);
        let hold =
            Step::HoldChunks { fork: id(number), offset: Offset(8), incarnation: incarnation_id(source), snapshot };
        let Ok(Outcome::Fork(Progress::Held(grant))) = self.apply(&request.source, hold) else { panic!("not held") };
        let stage = Step::Stage(fork.object, incarnation_id(100)).into();
        self.apply(&fork.path, Operation::Fork { step: stage, body: Bytes::from_static(b"m") }).expect("accepted");
        self.apply(&fork.path, Step::CommitStaged(fork.object, request, grant, (Offset(5), Digest::of(b"m"))))
            .expect("accepted");
    }

    /// The chunks that a stream stores, as it or one of its forks finds them.
    fn stored(&self, path: &str, fork: Option<u64>) -> String {
        let fork = fork.map(id);
        let find = |letter| self.machine.find_chunk((path, None), NOW, &chunk_id(&[letter]), fork.as_ref());
        (b'a'..=b'z').filter(|letter| find(*letter).expect("accepted").0.is_some()).map(char::from).collect()
    }

    /// Deletes a stream, and sends every step that follows.
    fn delete(&mut self, path: &str) {
        let mut steps = vec![(path.to_owned(), Operation::Delete { incarnation: None })];
        while let Some((path, operation)) = steps.pop() {
            if let Outcome::Fork(Progress::Cleanup(next)) = self.apply(&path, operation).expect("accepted") {
                steps.extend(next.into_iter().map(|(path, step)| (path, step.into())));
            }
        }
    }
}

fn id(number: u64) -> ForkId {
    ForkId { path: number.to_string(), object: incarnation_id(number).get() }
}

#[test]
fn manifest_keeps_only_the_chunks_that_it_lists() {
    let mut group = Group::with_root();
    group.snapshot("0", "abcx", "abc");
    assert_eq!(group.stored("0", None), "abc");
    group.snapshot("0", "da", "acd");
    assert_eq!((group.stored("0", None), group.machine.usage("").bytes), ("acd".into(), 10 + 3 + 3));
    group.put("0", "e");
    group.apply("0", Operation::DiscardParts { incarnation: None }).unwrap();
    assert_eq!(group.stored("0", None), "acd");
}

#[test]
fn stale_or_incomplete_manifest_changes_nothing() {
    let mut group = Group::with_root();
    group.snapshot("0", "ab", "ab");
    let before = group.machine.fingerprint();
    assert!(matches!(group.publish_over("0", None, "a"), Err(StreamRejection::SnapshotConflict { .. })));
    assert!(matches!(group.publish_over("0", group.digest("0"), "az"), Err(StreamRejection::UnknownPart { .. })));
    assert!(matches!(group.publish_over("0", None, "ab"), Ok(Outcome::Published { .. })), "a repeat");
    let hold = Step::HoldChunks { fork: id(1), offset: Offset(8), incarnation: incarnation_id(0), snapshot: None };
    assert!(matches!(group.apply("0", hold), Err(StreamRejection::SnapshotConflict { .. })));
    assert_eq!(group.machine.fingerprint(), before);
}

#[test]
fn fork_keeps_the_chunks_of_its_generation_through_replacement_and_deletion() {
    let mut group = Group::with_root();
    group.snapshot("0", "ab", "ab");
    group.branch(0, 1);
    group.snapshot("0", "c", "ac");
    group.snapshot("0", "d", "ad");
    group.branch(0, 2);
    group.snapshot("0", "e", "e");
    assert_eq!(group.stored("0", None), "abde");
    group.snapshot("1", "f", "f");
    group.branch(1, 3);

    group.delete("0");
    group.delete("2");
    group.delete("1");
    assert_eq!((group.stored("0", Some(1)), group.stored("1", Some(3))), ("ab".into(), "f".into()));
    group.delete("3");
    assert_eq!((group.machine.usage(""), group.machine.resident().records), (Usage::default(), 0));
}

#[test]
fn source_keeps_no_later_history_for_a_branch() {
    let mut group = Group::with_root();
    group.snapshot("0", "a", "a");
    group.branch(0, 1);
    group.apply("0", Operation::Append(Append::plain("text/plain", vec![b'x'; 90].into()))).unwrap();
    let replaces = group.digest("0");
    let publish =
        Publish { offset: Offset(95), digest: Digest::of(b"n"), replaces, object: incarnation_id(100), chunks: vec![] };
    group.change("0", Change::Publish(publish), b"n").unwrap();
    let operation = Operation::Retain { incarnation: None, offset: Offset(95) };
    let effects = group.machine.apply(&Command { at: NOW, path: "0".into(), operation }).effects;
    assert_eq!(effects, [Effect::Unneeded { object: incarnation_id(0).get(), start: Offset(8), end: Offset(95) }]);
    assert_eq!(group.machine.family("0", NOW).unwrap().stored_bytes, 8 + 5 + 2);
    group.delete("1");
    assert_eq!(group.machine.usage("").bytes, 5 + 1);
}

#[test]
fn unchunked_snapshot_frees_all_chunks() {
    let mut group = Group::with_root();
    group.snapshot("0", "ab", "ab");
    let source = SnapshotSource::Body { part: incarnation_id(100), body: Bytes::from_static(b"s") };
    let (incarnation, offset, digest, content_type) = (None, Offset(6), Digest::of(b"s"), String::new());
    let publish = PublishSnapshot { incarnation, offset, digest, digest_matches: true, content_type, source };
    group.apply("0", Operation::PublishSnapshot(publish)).unwrap();
    assert_eq!((group.stored("0", None), group.machine.usage("").bytes), (String::new(), 11));
}

#[test]
fn golden_chunk_commands_and_records_keep_their_encoding() {
    let mut group = Group::with_root();
    group.snapshot("0", "ab", "ab");
    group.branch(0, 1);
    group.snapshot("0", "c", "ac");
    group.put("1", "d");
    let changed = group.machine.take_changed().into_iter();
    let records = Vec::from_iter(changed.filter_map(|(key, record)| Some((key, record?))));
    let mut written = Writer::new();
    for command in &group.log {
        written.bytes(&command.encode());
    }
    for (key, record) in &records {
        written.u64(*key).bytes(record);
    }
    let written = written.into_vec();
    assert_eq!(written, std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/chunks-1.bin")).unwrap());
    let mut golden = Reader::new(written.into());
    for command in group.log {
        assert_eq!(golden.bytes().and_then(Command::decode), Ok(command));
    }
    let loaded = Machine::load(Options::default(), Bytes::new(), records).unwrap();
    assert_eq!(loaded.fingerprint(), group.machine.fingerprint());
}
