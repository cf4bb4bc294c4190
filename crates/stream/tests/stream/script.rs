//! A small command language in which transcripts and tests send requests to the state machine.
//!
//! One line is one request:
//! ```text
//! create PATH [type=T] [closed] [ttl=SECONDS|ends=MS] [if=INCARNATION] [new=INCARNATION] [body=TEXT]
//! append PATH [as=ID/EPOCH/SEQ] [digest[=TEXT]] [if=INCARNATION] [type=T|untyped] [stream-seq=S] [close]
//!        [fault=json|array] [body=TEXT]
//! early  PATH as=ID/EPOCH/SEQ [digest=TEXT] if=INCARNATION
//! delete PATH [if=INCARNATION]
//! touch  PATH
//! sweep
//! stage  PATH [if=INCARNATION] part=N [body=TEXT]
//! discard PATH [if=INCARNATION]
//! publish PATH at=OFFSET [if=INCARNATION] [digest=TEXT] [wrong] (parts=N,N | part=N body=TEXT)
//! retain PATH at=OFFSET [if=INCARNATION]
//! snapshot PATH at=OFFSET [if=INCARNATION]
//! history nonce=N
//! lead
//! usage  BUCKET
//! head   PATH
//! read   PATH from=start|now|OFFSET [if=INCARNATION]
//! wait   7d|1h|2s|5ms
//! limit  PRODUCERS [parts=N] [bytes=N] [snapshot=BYTES]
//! reload
//! ```
//! Incarnation IDs and parts are written `tN`, and an ID from a history event in decimal. `sweep` finds due streams and
//! proposes their expiry. `touch` proposes a touch if one is needed. `digest` states the body's own digest, and
//! `digest=TEXT` that of another body. `reload` stores the machine and loads it again.

use bytes::Bytes;
use highwater_base::{Digest, Incarnation, Millis, Offset};
use highwater_stream::*;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The incarnation ID that scripts call `tN`.
pub fn incarnation_id(n: u64) -> Incarnation {
    Incarnation::new((1 << 52) + n).expect("a small number above 2^52 is an incarnation ID")
}

fn name(incarnation: Incarnation) -> String {
    match incarnation.get() - (1 << 52) {
        small @ 0..1_000_000 => format!("t{small}"),
        _ => incarnation.to_string(),
    }
}

fn parse_incarnation(text: &str) -> Incarnation {
    let small = text.strip_prefix('t').map(|n| incarnation_id(n.parse().expect("a number")));
    small.or_else(|| Incarnation::parse(text)).expect("an incarnation ID is tN or a number")
}

/// A machine, a clock and what was stored so far.
pub struct Session {
    machine: Machine,
    options: Options,
    at: Millis,
    stored: BTreeMap<u64, Bytes>,
    next_incarnation: u64,
}

impl Session {
    pub fn new() -> Self {
        let options = Options::default();
        Self {
            machine: Machine::new(options),
            options,
            at: Millis(1_000),
            stored: BTreeMap::new(),
            next_incarnation: 1,
        }
    }

    /// Runs one line and returns its output, or `None` for `wait` and `limit`.
    pub fn line(&mut self, line: &str) -> Option<String> {
        let mut words = line.split_whitespace();
        let verb = words.next().expect("a line has a verb");
        let subject = words.next().unwrap_or_default();
        let arguments = Arguments(words.map(|word| word.split_once('=').unwrap_or((word, ""))).collect());
        match verb {
            "wait" => self.at = self.at.plus(duration_ms(subject)),
            "limit" => {
                self.options.producers_max = subject.parse().unwrap_or(self.options.producers_max);
                self.options.staged_parts_max = arguments.number("parts").unwrap_or(self.options.staged_parts_max);
                self.options.staged_bytes_max = arguments.number("bytes").unwrap_or(self.options.staged_bytes_max);
                self.options.snapshot_bytes_max =
                    arguments.number("snapshot").unwrap_or(self.options.snapshot_bytes_max);
                self.reload();
            }
            "reload" => self.reload(),
            "head" => return Some(show_head(self.machine.head(subject, self.at))),
            "read" => return Some(self.read(subject, &arguments)),
            "usage" => return Some(self.usage(subject)),
            "snapshot" => return Some(self.snapshot(subject, &arguments)),
            "sweep" => return Some(self.sweep()),
            "history" | "lead" => {
                let nonce = || arguments.get("nonce").or(subject.strip_prefix("nonce=")).expect("an event has a nonce");
                let operation = match verb {
                    "lead" => Operation::Lead,
                    _ => Operation::History { nonce: nonce().parse().expect("a number") },
                };
                return Some(self.apply("", operation));
            }
            "touch" => {
                let Some(incarnation) = self.machine.touch_due(subject, self.at) else {
                    return Some("not worth a touch".to_owned());
                };
                return Some(self.apply(subject, Operation::Touch { incarnation }));
            }
            "early" => return Some(self.early(subject, &arguments)),
            _ => {
                let operation = self.operation(verb, &arguments);
                return Some(self.apply(subject, operation));
            }
        }
        None
    }

    fn apply(&mut self, path: &str, operation: Operation) -> String {
        let command = Command { at: self.at, path: path.to_owned(), operation };
        let result = self.machine.apply(&command).result;
        self.next_incarnation += u64::from(matches!(result, Ok(Outcome::Created(_))));
        show(&result)
    }

    /// Expires every stream that is due.
    fn sweep(&mut self) -> String {
        let mut reports = Vec::new();
        for Due { path, incarnation } in self.machine.take_due(self.at, 100, &|_| false, &mut Vec::new()) {
            reports.push(format!("{path} {}", self.apply(&path, Operation::Expire { incarnation })));
        }
        if reports.is_empty() { "nothing due".to_owned() } else { reports.join(", ") }
    }

    fn usage(&self, bucket: &str) -> String {
        let Usage { streams, bytes } = self.machine.usage(bucket);
        format!("{streams} streams, {bytes} bytes")
    }

    fn snapshot(&self, path: &str, arguments: &Arguments) -> String {
        match self.machine.check_snapshot(path, self.at, arguments.incarnation("if"), arguments.offset("at")) {
            Ok(scope) => {
                let parts: Vec<String> = scope.parts.iter().map(|part| part.length.to_string()).collect();
                let length = scope.length;
                format!(
                    "snapshot at={} {length} bytes in {} {}",
                    scope.head.offset.0,
                    parts.join("+"),
                    name(scope.incarnation)
                )
            }
            Err(rejection) => show_rejection(&rejection),
        }
    }

    fn operation(&mut self, verb: &str, arguments: &Arguments) -> Operation {
        let body = Bytes::from(arguments.get("body").unwrap_or_default().to_owned());
        let incarnation = arguments.incarnation("if");
        let content_type = arguments.get("type").unwrap_or("text/plain").to_owned();
        match verb {
            "create" => {
                let new_incarnation = arguments.incarnation("new").unwrap_or(incarnation_id(self.next_incarnation));
                let closed = arguments.has("closed");
                let sliding = arguments.get("ttl").map(|ttl| Expiry::Sliding { ttl_s: ttl.parse().expect("seconds") });
                let at = arguments.get("ends").map(|at| Expiry::At(Millis(at.parse().expect("milliseconds"))));
                let expiry = sliding.or(at);
                Operation::Create(Create { content_type, closed, incarnation, new_incarnation, expiry, body })
            }
            "append" => {
                let producer = arguments.key(&body);
                let stated = producer.as_ref().and_then(|key| key.digest);
                Operation::Append(Append {
                    incarnation,
                    body_fault: match arguments.get("fault") {
                        _ if stated.is_some_and(|stated| stated != Digest::of(&body)) => {
                            Some(BodyFault::DigestMismatch)
                        }
                        Some("json") => Some(BodyFault::InvalidJson),
                        Some("array") => Some(BodyFault::EmptyArray),
                        Some(other) => panic!("no such fault: {other}"),
                        None => None,
                    },
                    producer,
                    content_type: (!arguments.has("untyped")).then_some(content_type),
                    stream_seq: arguments.get("stream-seq").map(str::to_owned),
                    close: arguments.has("close"),
                    body,
                })
            }
            "delete" => Operation::Delete { incarnation },
            "stage" => {
                let part = arguments.incarnation("part").expect("a part has a number");
                Operation::StagePart { incarnation, part, body }
            }
            "discard" => Operation::DiscardParts { incarnation },
            "retain" => Operation::Retain { incarnation, offset: arguments.offset("at") },
            "publish" => {
                let digest = Digest::of(arguments.get("digest").unwrap_or("snapshot").as_bytes());
                let source = match arguments.get("parts") {
                    Some(parts) => SnapshotSource::Parts(parts.split(',').map(parse_incarnation).collect()),
                    None => SnapshotSource::Body { part: arguments.incarnation("part").expect("or a part"), body },
                };
                Operation::PublishSnapshot(PublishSnapshot {
                    incarnation,
                    offset: arguments.offset("at"),
                    digest,
                    digest_matches: !arguments.has("wrong"),
                    content_type: "application/octet-stream".to_owned(),
                    source,
                })
            }
            other => panic!("no such verb: {other}"),
        }
    }

    fn read(&self, path: &str, arguments: &Arguments) -> String {
        let from = match arguments.get("from").expect("a read says from where") {
            "start" => ReadFrom::Start,
            "now" => ReadFrom::Now,
            offset => ReadFrom::At(Offset(offset.parse().expect("an offset"))),
        };
        match self.machine.check_read(path, self.at, arguments.incarnation("if"), from) {
            Ok(scope) => {
                let closed = if scope.closed { " closed" } else { "" };
                format!("readable {}..{} {}{closed}", scope.start.0, scope.next.0, name(scope.incarnation))
            }
            Err(rejection) => show_rejection(&rejection),
        }
    }

    fn early(&self, path: &str, arguments: &Arguments) -> String {
        let key = arguments.key(&Bytes::new()).expect("an early question has a key");
        let incarnation = arguments.incarnation("if").expect("an early query needs if=");
        self.machine
            .early(path, self.at, incarnation, &key)
            .map_or_else(|| "read the body first".to_owned(), |answer| show(&answer))
    }

    fn reload(&mut self) {
        for (object, state) in self.machine.take_changed() {
            match state {
                Some(state) => self.stored.insert(object, state),
                None => self.stored.remove(&object),
            };
        }
        let objects = self.stored.iter().map(|(object, state)| (*object, state.clone())).collect();
        let loaded = Machine::load(self.options, self.machine.meta(), objects).expect("what was stored loads");
        assert_eq!(loaded.fingerprint(), self.machine.fingerprint(), "a stored machine loads as it was");
        self.machine = loaded;
    }
}

struct Arguments<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Arguments<'a> {
    fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
    }

    fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.get(name).map(|n| n.parse().expect("a number"))
    }

    fn offset(&self, name: &str) -> Offset {
        Offset(self.get(name).and_then(|n| n.parse().ok()).expect("an offset"))
    }

    fn incarnation(&self, name: &str) -> Option<Incarnation> {
        self.get(name).map(parse_incarnation)
    }

    fn key(&self, body: &Bytes) -> Option<ProducerKey> {
        let mut parts = self.get("as")?.split('/');
        let id = parts.next().expect("split gives one part").to_owned();
        let mut number = || parts.next().and_then(|n| n.parse().ok()).expect("a key is ID/EPOCH/SEQ");
        let (epoch, seq) = (number(), number());
        let digest = self.get("digest").map(|text| match text {
            "" => Digest::of(body),
            other => Digest::of(other.as_bytes()),
        });
        Some(ProducerKey { id, epoch, seq, digest })
    }
}

fn duration_ms(text: &str) -> u64 {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match &text[digits.len()..] {
        "ms" => 1,
        "s" => 1_000,
        "h" => 3_600_000,
        "d" => 24 * 3_600_000,
        other => panic!("no such unit: {other}"),
    };
    digits.parse::<u64>().expect("a number") * unit
}

/// Formats a result for a transcript.
pub fn show(result: &Result<Outcome, StreamRejection>) -> String {
    let outcome = match result {
        Ok(outcome) => outcome,
        Err(rejection) => return show_rejection(rejection),
    };
    match outcome {
        Outcome::Created(created) => show_created("created", created),
        Outcome::Matched(created) => show_created("matched", created),
        Outcome::Appended { start, next, incarnation, closed } => {
            let closed = if *closed { " closed" } else { "" };
            format!("appended {}..{} {}{closed}", start.0, next.0, name(*incarnation))
        }
        Outcome::Applied(receipt) => format!("applied {}", show_receipt(receipt)),
        Outcome::Repeated(receipt) => format!("repeated {}", show_receipt(receipt)),
        Outcome::Evicted { epoch, seq, incarnation, closed } => {
            let mut text = format!("evicted applied-up-to={epoch}/{seq} {}", name(*incarnation));
            show_closed(&mut text, "closed-epoch", *closed);
            text
        }
        Outcome::Deleted => "deleted".to_owned(),
        Outcome::PartStaged { part, incarnation } => format!("staged {} {}", name(*part), name(*incarnation)),
        Outcome::PartsDiscarded { incarnation } => format!("discarded {}", name(*incarnation)),
        Outcome::Published { snapshot, incarnation } => {
            format!("published at={} {}", snapshot.offset.0, name(*incarnation))
        }
        Outcome::Retained { offset, incarnation } => format!("retained from={} {}", offset.0, name(*incarnation)),
        Outcome::Touched => "touched".to_owned(),
        Outcome::Expired { stream: true } => "expired".to_owned(),
        Outcome::Expired { stream: false } => "not over".to_owned(),
        Outcome::HistoryBegun => "a history begins".to_owned(),
        Outcome::Led => "led".to_owned(),
        Outcome::Fork(progress) => format!("{progress:?}"),
    }
}

fn show_created(word: &str, created: &Created) -> String {
    let closed = if created.closed { " closed" } else { "" };
    format!("{word} {} end={} type={}{closed}", name(created.incarnation), created.next.0, created.content_type)
}

fn show_receipt(receipt: &Receipt) -> String {
    let Receipt { epoch, seq, start, next, .. } = receipt;
    let mut text = format!("{epoch}/{seq} at {}..{} {}", start.0, next.0, name(receipt.incarnation));
    show_closed(&mut text, "closed-epoch", receipt.closed_epoch);
    if receipt.closed_stream {
        text.push_str(" closed-stream");
    }
    if !receipt.had_body {
        text.push_str(" no-body");
    }
    text
}

fn show_closed(text: &mut String, word: &str, closed: Option<ClosedEpoch>) {
    if let Some(closed) = closed {
        write!(text, " {word}={}/{}", closed.epoch, closed.last_seq).expect("a string takes text");
    }
}

fn show_head(head: Result<Head, StreamRejection>) -> String {
    match head {
        Ok(head) => {
            let closed = if head.closed { " closed" } else { "" };
            let Head { incarnation, next, retained, content_type, .. } = &head;
            let mut text = format!("{} {}..{} type={content_type}{closed}", name(*incarnation), retained.0, next.0);
            match head.expiry {
                Some(Expiry::Sliding { ttl_s }) => text.push_str(&format!(" ttl={ttl_s}")),
                Some(Expiry::At(at)) => text.push_str(&format!(" ends={}", at.0)),
                None => {}
            }
            if let Some(snapshot) = head.snapshot {
                text.push_str(&format!(" snapshot={}", snapshot.offset.0));
            }
            if let Some((incarnation, inherited)) = head.previous {
                text.push_str(&format!(" previous={} inherited={}", name(incarnation), inherited.0));
            }
            text
        }
        Err(rejection) => show_rejection(&rejection),
    }
}

fn show_rejection(rejection: &StreamRejection) -> String {
    let mut text = String::from("refused ");
    match rejection {
        StreamRejection::StreamNotFound => text.push_str("stream-not-found"),
        StreamRejection::IncarnationMismatch { current } => {
            let current = current.map_or_else(|| "none".to_owned(), name);
            text.push_str(&format!("incarnation-mismatch current={current}"));
        }
        StreamRejection::NotOwner => text.push_str("not-owner"),
        StreamRejection::AlreadyExists => text.push_str("already-exists"),
        StreamRejection::EpochClosedByClaim { current, closed } => {
            text.push_str(&format!("epoch-closed by=claim current={current}"));
            show_closed(&mut text, "closed-epoch", Some(*closed));
        }
        StreamRejection::EpochClosedByHistory { closed } => {
            text.push_str("epoch-closed by=history");
            show_closed(&mut text, "closed-epoch", Some(*closed));
        }
        StreamRejection::EpochStale { current } => text.push_str(&format!("epoch-stale current={current}")),
        StreamRejection::KeyConflict { current } => text.push_str(&format!("key-conflict current={current}")),
        StreamRejection::ProducerExpired { floor } => text.push_str(&format!("producer-expired floor={floor}")),
        StreamRejection::EpochNotClaimed => text.push_str("epoch-not-claimed"),
        StreamRejection::SeqGap { expected, received } => {
            text.push_str(&format!("seq-gap expected={expected} received={received}"));
        }
        StreamRejection::ProducerLimit => text.push_str("producer-limit"),
        StreamRejection::StreamClosed { next } => text.push_str(&format!("stream-closed end={}", next.0)),
        StreamRejection::DigestMismatch => text.push_str("digest-mismatch"),
        StreamRejection::EmptyAppend => text.push_str("empty-append"),
        StreamRejection::MissingContentType => text.push_str("missing-content-type"),
        StreamRejection::ContentTypeMismatch { expected, next } => {
            text.push_str(&format!("content-type-mismatch expected={expected} end={}", next.0));
        }
        StreamRejection::StreamSeqConflict { last } => text.push_str(&format!("stream-seq-conflict last={last}")),
        StreamRejection::OffsetOutOfRange { next, incarnation } => {
            text.push_str(&format!("offset-out-of-range end={} {}", next.0, name(*incarnation)));
        }
        StreamRejection::Gone { retained, incarnation } => {
            text.push_str(&format!("gone retained={} {}", retained.0, name(*incarnation)));
        }
        StreamRejection::NotJsonBoundary => text.push_str("not-json-boundary"),
        StreamRejection::InvalidJson => text.push_str("invalid-json"),
        StreamRejection::EmptyArray => text.push_str("empty-array"),
        StreamRejection::SnapshotConflict { latest, incarnation } => {
            let latest = latest.map_or_else(|| "none".to_owned(), |latest| latest.offset.0.to_string());
            text.push_str(&format!("snapshot-conflict latest={latest} {}", name(*incarnation)));
        }
        StreamRejection::SnapshotBeyondEnd { next, incarnation } => {
            text.push_str(&format!("snapshot-beyond-end end={} {}", next.0, name(*incarnation)));
        }
        StreamRejection::SnapshotNotFound { incarnation } => {
            text.push_str(&format!("snapshot-not-found {}", name(*incarnation)));
        }
        StreamRejection::SnapshotDigestMismatch => text.push_str("snapshot-digest-mismatch"),
        StreamRejection::SnapshotTooLarge { bytes_max } => {
            text.push_str(&format!("snapshot-too-large max={bytes_max}"))
        }
        StreamRejection::UnknownPart { incarnation } => text.push_str(&format!("unknown-part {}", name(*incarnation))),
        StreamRejection::SoftDeleted | StreamRejection::Fork(_) | StreamRejection::Inherited(_) => {
            text.push_str(&format!("{rejection:?}"))
        }
        StreamRejection::StagedPartsLimit { limit, incarnation } => {
            let limit = match limit {
                StagedLimit::Parts(parts) => format!("parts={parts}"),
                StagedLimit::Bytes(bytes) => format!("bytes={bytes}"),
            };
            text.push_str(&format!("staged-parts-limit {limit} {}", name(*incarnation)));
        }
    }
    text
}
