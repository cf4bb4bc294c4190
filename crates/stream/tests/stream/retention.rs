//! Tests retention policies against the exact age and position of every append.

use crate::script::incarnation_id;
use bytes::Bytes;
use highwater_base::{Digest, Millis, Offset};
use highwater_stream::retention::Policy;
use highwater_stream::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

#[derive(Default)]
struct Log {
    machine: Machine,
    stored: BTreeMap<u64, Bytes>,
    now_ms: u64,
}

fn set(policy: Policy) -> Operation {
    Operation::SetRetention { incarnation: incarnation_id(0), policy, boundaries: vec![Offset(3)] }
}

impl Log {
    fn new(policy: Policy) -> Self {
        let mut log = Self::default();
        log.apply(Operation::Create(Create::plain("text/plain", incarnation_id(0), Bytes::new())));
        log.apply(set(policy));
        log
    }

    fn apply(&mut self, operation: Operation) -> Vec<u8> {
        let encoded = Command { at: Millis(self.now_ms), path: "log".to_owned(), operation }.encode();
        self.machine.apply(&Command::decode(encoded.clone().into()).expect("decodes")).result.expect("applied");
        self.machine.check_invariants().expect("consistent");
        encoded
    }

    fn append(&mut self, bytes: usize) {
        self.apply(Operation::Append(Append::plain("text/plain", vec![b'x'; bytes].into())));
    }

    fn serve_one_second(&mut self) {
        self.now_ms += 1_000;
        for Due { incarnation, .. } in self.machine.take_due(Millis(self.now_ms), 9, &|_| false, &mut Vec::new()) {
            self.apply(Operation::Expire { incarnation });
        }
    }

    fn restart_after_a_day(&mut self) {
        self.stored.extend(self.machine.take_changed().into_iter().filter_map(|(key, record)| Some((key, record?))));
        let loaded =
            Machine::load(Options::default(), self.machine.meta(), Vec::from_iter(self.stored.clone())).expect("loads");
        assert_eq!(loaded.fingerprint(), self.machine.fingerprint());
        self.machine = loaded;
        self.now_ms += 86_400_000;
        self.apply(Operation::Lead);
    }

    fn head(&self) -> Head {
        self.machine.head("log", Millis(self.now_ms)).expect("exists")
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn data_is_dropped_soon_after_a_limit_and_never_before(
        max_age_s in prop::option::of(1..200u64),
        max_bytes in prop::option::of(1..2_000u64),
        steps in prop::collection::vec((0..40u8, 1..50usize), 0..400),
    ) {
        check(Policy { max_age_s, max_bytes }, &steps);
    }
}

fn check(policy: Policy, steps: &[(u8, usize)]) {
    let mut log = Log::new(policy);
    let (mut served_s, mut restarts, mut appends) = (0, 0, Vec::new());
    for &(kind, size) in steps {
        match kind {
            0 => {
                log.restart_after_a_day();
                restarts += 1;
            }
            1..20 => {
                log.append(size);
                appends.push((log.head().next, served_s, restarts));
            }
            _ => {
                for _ in 0..if kind == 20 { size } else { 1 } {
                    log.serve_one_second();
                    served_s += 1;
                }
            }
        }
        let Head { retained, next, .. } = log.head();
        if retained > Offset(0) {
            let (end, written_s, _) =
                appends.iter().find(|append| append.0 == retained).expect("a cut between appends");
            assert!(
                policy.max_age_s.is_some_and(|age| served_s - written_s >= age)
                    || policy.max_bytes.is_some_and(|bytes| next.since(*end) >= bytes)
            );
        }
        if let Some((_, written_s, earlier_restarts)) = appends.iter().find(|append| append.0 > retained) {
            let late_ticks = 3 + restarts - earlier_restarts;
            assert!(policy.max_age_s.is_none_or(|age| served_s - written_s <= age + late_ticks * age.div_ceil(32)));
            assert!(policy.max_bytes.is_none_or(|bytes| next.since(retained) <= bytes + bytes / 32 + 50));
        }
    }
}

#[test]
fn policy_stops_at_the_snapshot() {
    let mut log = Log::new(Policy { max_age_s: None, max_bytes: Some(10) });
    log.append(5);
    log.apply(Operation::PublishSnapshot(PublishSnapshot {
        incarnation: None,
        offset: Offset(5),
        digest: Digest::of(b""),
        digest_matches: true,
        content_type: "text/plain".to_owned(),
        source: SnapshotSource::Body { part: incarnation_id(9), body: Bytes::new() },
    }));
    (0..9).for_each(|_| log.append(5));
    log.restart_after_a_day();
    assert_eq!(log.head().retained, Offset(5));
}

#[test]
fn command_and_record_keep_their_encoding() {
    let mut log = Log::new(Policy::default());
    log.append(9);
    let mut written = log.apply(set(Policy { max_age_s: Some(9), max_bytes: Some(6) }));
    log.serve_one_second();
    log.append(1);
    log.restart_after_a_day();
    written.extend(&log.stored[&incarnation_id(0).get()]);
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/golden/retention-1.bin");
    assert_eq!(written, std::fs::read(path).expect("the golden file"));
}
