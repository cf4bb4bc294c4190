//! Tests the fork protocol on a single state machine: stored formats, retention and limits.
//!
//! A *fork* shares its source's bytes up to an offset. Its *hold* makes the source keep those bytes.

use crate::script::incarnation_id;
use bytes::Bytes;
use highwater_base::codec::{Reader, Writer};
use highwater_base::{Digest, Millis, Offset};
use highwater_stream::fork::*;
use highwater_stream::*;

#[derive(Default)]
struct Group {
    machine: Machine,
    log: Vec<Command>,
}

impl Group {
    fn with_root() -> Self {
        let mut group = Self::default();
        group.apply(
            "0",
            Operation::Create(Create::plain("text/plain", incarnation_id(0), Bytes::from_static(b"0123456789"))),
        );
        group
    }

    fn apply(&mut self, path: &str, operation: impl Into<Operation>) -> Applied {
        self.log.push(Command { at: Millis(1), path: path.to_owned(), operation: operation.into() });
        self.machine.apply(&self.log[self.log.len() - 1])
    }

    /// Streams are named by their numbers.
    fn fork(&mut self, source: u64, number: u64) -> Result<Outcome, StreamRejection> {
        let (fork, request) = (id(number), Request { source: source.to_string(), ..Request::default() });
        self.apply(&fork.path, Step::Begin(incarnation_id(number), request.clone())).result?;
        let hold = Step::Hold { fork: id(number), offset: None, incarnation: None, content_type: None };
        let Outcome::Fork(Progress::Held(grant)) = self.apply(&request.source, hold).result? else {
            panic!("not held")
        };
        self.apply(&fork.path, Step::Commit(fork.object, request, grant)).result
    }
}

fn id(number: u64) -> ForkId {
    ForkId { path: number.to_string(), object: incarnation_id(number).get() }
}

#[test]
fn golden_fork_commands_and_records_keep_their_encoding() {
    let mut group = Group::with_root();
    assert!(
        group.fork(0, 1).is_ok() && group.fork(1, 2).is_ok() && group.fork(1, 3).is_ok() && group.fork(9, 4).is_err()
    );
    for path in ["1", "3"] {
        group.apply(path, Operation::Delete { incarnation: None });
    }
    for step in [Step::Resolve(5, "0".into()), Step::Release(id(5)), Step::Forget(5)] {
        group.apply("5", step);
    }
    let records =
        Vec::from_iter(group.machine.take_changed().into_iter().filter_map(|(key, record)| Some((key, record?))));
    let mut written = Writer::new();
    group.log.iter().for_each(|command| _ = written.bytes(&command.encode()));
    records.iter().for_each(|(key, record)| _ = written.u64(*key).bytes(record));
    let written = written.into_vec();
    assert_eq!(written, std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/forks-1.bin")).unwrap());
    let mut golden = Reader::new(written.into());
    group.log.into_iter().for_each(|command| assert_eq!(golden.bytes().and_then(Command::decode), Ok(command)));
    assert_eq!(
        Machine::load(Options::default(), Bytes::new(), records).unwrap().fingerprint(),
        group.machine.fingerprint()
    );
}

#[test]
fn retention_frees_held_bytes_only_when_the_hold_ends() {
    let (mut group, offset, incarnation) = (Group::with_root(), Offset(6), None);
    group.fork(0, 1).unwrap();
    let (source, content_type) = (SnapshotSource::Parts(Vec::new()), String::new());
    group.apply(
        "0",
        Operation::PublishSnapshot(PublishSnapshot {
            incarnation,
            offset,
            digest: Digest::of(b""),
            digest_matches: true,
            content_type,
            source,
        }),
    );
    assert_eq!(group.apply("0", Operation::Retain { incarnation, offset }).effects, []);
    group.fork(0, 2).unwrap();
    assert_eq!((group.machine.head("2", Millis(1)).unwrap().retained, group.machine.usage("").bytes), (offset, 10));
    assert_eq!(
        group.apply("0", Step::Release(id(1))).effects,
        [Effect::Retained { object: incarnation_id(0).get(), offset }]
    );
    assert_eq!(group.machine.usage("").bytes, 4);
}

#[test]
fn bytes_that_no_fork_inherits_are_freed_once_every_node_supports_holes() {
    for supports_holes in [false, true] {
        let mut group = Group::with_root();
        group.machine.set_hole_support(supports_holes);
        group.fork(0, 1).unwrap();
        let start = group.machine.head("0", Millis(1)).unwrap().next;
        group.apply("0", Operation::Append(Append::plain("text/plain", Bytes::from_static(b"not inherited"))));
        let effects = group.apply("0", Operation::Delete { incarnation: None }).effects;
        let unneeded = Effect::Unneeded { object: incarnation_id(0).get(), start, end: Offset(start.0 + 13) };
        assert_eq!(effects.contains(&unneeded), supports_holes);
    }
}

#[test]
fn a_chain_has_a_depth_limit() {
    let (mut group, depth) = (Group::with_root(), u64::from(DEPTH_MAX));
    assert!((0..depth).all(|source| group.fork(source, source + 1).is_ok()));
    assert_eq!(group.fork(depth, depth + 1), Err(ForkError::Limit.into()));
}

#[test]
fn fork_with_the_hold_of_an_interrupted_attempt_is_listed_once() {
    let mut group = Group::with_root();
    let interrupted = ForkId { object: 77, ..id(1) };
    let hold = Step::Hold { fork: interrupted, offset: None, incarnation: None, content_type: None };
    group.apply("0", hold).result.unwrap();
    group.fork(0, 1).unwrap();
    assert_eq!(group.machine.family("0", Millis(1)).unwrap().forks, ["1"]);
}
