//! Checks deduplication and epoch fencing by an exhaustive search over all short sequences of producer writes.
//!
//! Only writes that apply are explored further. The search also checks that the others leave the state unchanged.

use crate::script::incarnation_id;
use bytes::Bytes;
use highwater_base::planted::{Bug, plant};
use highwater_base::{Digest, Millis, limits};
use highwater_stream::*;
use std::collections::{BTreeMap, BTreeSet};

/// One possible action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Write { producer: &'static str, epoch: u64, seq: u64, body: &'static str, conditional: bool },
    Wait(u64),
}

/// (producer, epoch, seq)
type Key = (&'static str, u64, u64);

/// The acknowledgements on the current search path.
#[derive(Debug, Clone, Default)]
struct History {
    /// The body under which a key applied last.
    applied: BTreeMap<Key, &'static str>,
    /// The highest epoch that each producer claimed.
    epochs: BTreeMap<&'static str, u64>,
    /// Whether a producer record may have expired.
    waited: bool,
    /// Whether an unconditional write applied. After a record expires, such a write may reuse an epoch, and later
    /// results then refer to that second use.
    plain: bool,
}

struct Search {
    actions: Vec<Action>,
    visited: u64,
}

impl Search {
    /// Tries every action, and recurses up to `depth` after those that apply.
    fn explore(&mut self, machine: &Machine, at: Millis, past: &History, depth: u32) -> Result<(), String> {
        if depth == 0 {
            return Ok(());
        }
        let before = machine.fingerprint();
        for action in self.actions.clone() {
            self.visited += 1;
            let mut past = past.clone();
            match action {
                Action::Wait(ms) => {
                    past.waited = true;
                    self.explore(machine, at.plus(ms), &past, depth - 1)?;
                }
                Action::Write { .. } => {
                    let mut machine = machine.clone();
                    let applied = machine.apply(&command(at, action));
                    check(action, &applied.result, &mut past).map_err(|what| {
                        format!("{what}: {action:?} was answered {:?} after {past:?}", applied.result)
                    })?;
                    if !applied.effects.is_empty() {
                        self.explore(&machine, at, &past, depth - 1)?;
                    } else if machine.fingerprint() != before {
                        return Err(format!("{action:?} changed the state without an effect"));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Checks one result against all earlier ones.
fn check(action: Action, result: &Result<Outcome, StreamRejection>, past: &mut History) -> Result<(), &'static str> {
    let Action::Write { producer, epoch, seq, body, conditional } = action else { return Ok(()) };
    let key = (producer, epoch, seq);
    let current = past.epochs.get(producer).copied();
    // Until a record can expire, unconditional writes have the same guarantees as conditional ones.
    let strict = conditional || !past.waited;
    match result {
        Ok(Outcome::Applied(receipt)) => {
            if strict && current.is_some_and(|current| epoch < current) {
                return Err("an older epoch wrote");
            }
            if strict && past.applied.contains_key(&key) {
                return Err("a write applied twice");
            }
            if seq > 0 && !past.applied.contains_key(&(producer, epoch, seq - 1)) {
                return Err("a write applied before the one in front of it");
            }
            if receipt.next.since(receipt.start) != body.len() as u64 {
                return Err("a receipt names other bytes");
            }
            past.plain |= !conditional;
            past.applied.insert(key, body);
            past.epochs.insert(producer, epoch);
        }
        Ok(Outcome::Repeated(_)) => {
            if past.applied.get(&key) != Some(&body) {
                return Err("two bodies were acknowledged under one key");
            }
            if current != Some(epoch) {
                return Err("an older epoch was answered as a repeat");
            }
        }
        Ok(Outcome::Evicted { .. }) => {
            if !past.applied.contains_key(&key) || current != Some(epoch) {
                return Err("a write that never applied was called applied");
            }
            if seq == 0 && past.applied.get(&key) != Some(&body) {
                return Err("two bodies claimed one epoch");
            }
        }
        Ok(_) => return Err("a keyed write got another write's answer"),
        Err(StreamRejection::EpochClosedByClaim { current: named, closed }) => {
            if current != Some(*named) || closed.epoch != epoch || current <= Some(epoch) {
                return Err("a fence names the wrong epoch");
            }
            let above = |(p, e, s): &Key| (*p, *e) == (producer, epoch) && *s > closed.last_seq;
            if !(past.waited && past.plain) && past.applied.keys().any(above) {
                return Err("a closed epoch has a write above its last");
            }
            if !past.applied.contains_key(&(producer, epoch, closed.last_seq)) {
                return Err("a closed epoch's last write never applied");
            }
        }
        Err(_) if !past.waited && past.applied.get(&key) == Some(&body) && current == Some(epoch) => {
            return Err("a write that applied was refused when it was repeated");
        }
        Err(_) => {}
    }
    Ok(())
}

fn command(at: Millis, action: Action) -> Command {
    let Action::Write { producer, epoch, seq, body, conditional } = action else {
        unreachable!("only writes are sent")
    };
    let append = Append {
        incarnation: conditional.then_some(incarnation_id(1)),
        producer: Some(ProducerKey { id: producer.to_owned(), epoch, seq, digest: Some(Digest::of(body.as_bytes())) }),
        body_fault: None,
        content_type: Some("text/plain".to_owned()),
        stream_seq: None,
        close: false,
        body: Bytes::from_static(body.as_bytes()),
    };
    Command { at, path: "s".to_owned(), operation: Operation::Append(append) }
}

fn explore(producers_max: usize, actions: Vec<Action>, depth: u32) -> Result<u64, String> {
    let mut machine = Machine::new(Options { producers_max, ..Options::default() });
    let create = Create::plain("text/plain", incarnation_id(1), Bytes::new());
    let created = machine.apply(&Command { at: Millis(1), path: "s".to_owned(), operation: Operation::Create(create) });
    assert!(created.result.is_ok());
    let mut search = Search { actions, visited: 0 };
    search.explore(&machine, Millis(1), &History::default(), depth)?;
    Ok(search.visited)
}

fn writes(producers: &[&'static str], seqs: u64, bodies: &[&'static str], conditional: &[bool]) -> Vec<Action> {
    let mut actions = Vec::new();
    for &producer in producers {
        for epoch in 0..3 {
            for seq in 0..seqs {
                for &body in bodies {
                    actions.extend(conditional.iter().map(|&conditional| Action::Write {
                        producer,
                        epoch,
                        seq,
                        body,
                        conditional,
                    }));
                }
            }
        }
    }
    actions
}

fn two_producers() -> Vec<Action> {
    writes(&["p", "q"], 3, &["a", "bb"], &[true])
}

#[test]
fn producer_keys_are_unique_and_old_epochs_stay_fenced() {
    let visited = explore(4_096, two_producers(), 5).unwrap_or_else(|what| panic!("{what}"));
    assert!(visited > 300_000, "too few cases were explored: {visited}");
}

/// The stream remembers the highest epoch of any expired producer (the floor). This keeps a conditional write from
/// applying twice, whatever expires and whatever unconditional writes intervene.
#[test]
fn conditional_write_applies_once_after_producer_expiry() {
    for conditional in [&[true][..], &[true, false]] {
        let mut actions = writes(&["p"], 2, &["a"], conditional);
        actions.push(Action::Wait(limits::PRODUCER_IDLE_MS_MAX));
        explore(4_096, actions, 6).unwrap_or_else(|what| panic!("{what}"));
    }
}

/// The same, when a new producer evicts one that was idle for an hour.
#[test]
fn conditional_write_applies_once_after_producer_eviction() {
    for conditional in [&[true][..], &[true, false]] {
        let mut actions = writes(&["p", "q"], 2, &["a"], conditional);
        actions.push(Action::Wait(limits::PRODUCER_EVICTABLE_MS_MIN));
        explore(1, actions, 6).unwrap_or_else(|what| panic!("{what}"));
    }
}

/// Shows that the checks above can fail.
#[test]
fn missing_epoch_check_is_detected() {
    plant(Some(Bug::ForgetEpochCheck));
    let found = explore(4_096, two_producers(), 3);
    plant(None);
    let what = found.expect_err("the fault is seen");
    assert!(what.starts_with("an older epoch wrote"), "{what}");
}

#[test]
fn actions_are_distinct() {
    let actions: BTreeSet<String> = two_producers().iter().map(|action| format!("{action:?}")).collect();
    assert_eq!(actions.len(), 36);
}
