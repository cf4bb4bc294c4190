//! Triggers each documented response to a write, and checks it with the parsers of the `ursula-headers` crate.
//!
//! That crate publishes the *inventory*, a table with one row for each possible response. `COVERAGE` lists each row as
//! tested, or says why this server never sends it. A missing row fails.

use crate::hooked::{Hooked, Stage};
use crate::wire::{RawResponse, Server, digest, request, snapshot_digest};
use highwater_base::Incarnation;
use highwater_node::Unavailable;
use highwater_stream::{StagedLimit, StreamRejection};
use std::collections::BTreeSet;
use std::io::Write;
use ursula_headers::answer::{Delivery, ProducerAnswer};
use ursula_headers::error_body::ErrorBody;
use ursula_headers::limit::{SizeLimit, StagedPartsLimit};
use ursula_headers::refusal::{IncarnationMismatch, StreamClosedConflict, StreamSeqConflict};
use ursula_headers::routing::RoutingAnswer;
use ursula_headers::snapshot::{PartStaged, SnapshotPublishAnswer};
use ursula_headers::write_outcome::classify;
use ursula_headers::write_outcome::inventory::{INVENTORY, ProducerShape, Row, Shape, Source, row};

/// How a row is tested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Coverage {
    /// Tested against every server.
    Driven,
    /// Tested against a fault-injecting node, since a healthy one never sends it.
    Played,
    /// Never sent by this server.
    Foreign(&'static str),
}

const GATEWAY: Coverage = Coverage::Foreign("a gateway's answer");
const COLD: Coverage = Coverage::Foreign("there is no cold store on the write path");
const OTHER: Coverage = Coverage::Foreign("the answer of a layer that is not a server of this contract");

const COVERAGE: &[(&str, Coverage)] = &[
    ("append-applied", Coverage::Driven),
    ("append-repeat", Coverage::Driven),
    ("append-receipt-evicted", Coverage::Driven),
    ("append-keyless", Coverage::Driven),
    ("close-keyless", Coverage::Driven),
    ("create-new", Coverage::Driven),
    ("create-matching", Coverage::Driven),
    ("snapshot-published", Coverage::Driven),
    ("part-staged", Coverage::Driven),
    ("parts-discarded", Coverage::Driven),
    ("retention-advanced", Coverage::Driven),
    ("stream-deleted", Coverage::Driven),
    ("bucket-created", Coverage::Foreign("buckets appear on first use")),
    ("parts-commit-published", Coverage::Driven),
    ("redirect", Coverage::Played),
    ("producer-epoch-closed", Coverage::Driven),
    ("producer-stale-epoch", Coverage::Driven),
    ("producer-key-conflict", Coverage::Driven),
    ("producer-expired", Coverage::Played),
    ("producer-seq-gap", Coverage::Driven),
    ("producer-epoch-not-claimed", Coverage::Driven),
    ("bad-request", Coverage::Driven),
    ("not-found", Coverage::Driven),
    ("stream-closed", Coverage::Driven),
    ("stream-seq-conflict", Coverage::Driven),
    ("snapshot-conflict", Coverage::Driven),
    ("conflict", Coverage::Driven),
    ("gone", Coverage::Driven),
    ("incarnation-mismatch", Coverage::Driven),
    ("too-large", Coverage::Driven),
    ("producer-limit", Coverage::Played),
    ("staged-parts-limit", Coverage::Played),
    ("no-cold-store", COLD),
    ("no-leader-before-body", Coverage::Played),
    ("no-leader-before-proposal", Coverage::Played),
    ("leadership-lost-after-proposal", Coverage::Played),
    ("outcome-unknown", Coverage::Played),
    ("wal-disk-pressure", Coverage::Played),
    ("raft-log-pressure", Coverage::Played),
    ("ingress-body-budget", Coverage::Played),
    ("cold-backpressure", Coverage::Played),
    ("raft-uncommitted-backpressure", Coverage::Played),
    ("history-pending", Coverage::Played),
    ("apply-stopped", Coverage::Played),
    ("group-restarting", Coverage::Played),
    ("json-boundary-unverified", Coverage::Played),
    ("snapshot-commits-busy", Coverage::Played),
    ("snapshot-commit-in-progress", Coverage::Played),
    ("internal", Coverage::Played),
    ("cold-store-failed", COLD),
    ("gateway-invalid-credential", GATEWAY),
    ("gateway-forbidden", GATEWAY),
    ("gateway-concealed", GATEWAY),
    ("gateway-too-large", GATEWAY),
    ("gateway-rate-limited", GATEWAY),
    ("gateway-uploads-exhausted", GATEWAY),
    ("gateway-upload-bytes-exhausted", GATEWAY),
    ("gateway-upload-budget-exhausted", GATEWAY),
    ("gateway-body-too-slow", GATEWAY),
    ("gateway-authentication-unavailable", GATEWAY),
    ("gateway-authorization-unavailable", GATEWAY),
    ("gateway-no-upstream", GATEWAY),
    ("gateway-upstream-unreachable", GATEWAY),
    ("gateway-no-leader", GATEWAY),
    ("gateway-upstream-failed", GATEWAY),
    ("gateway-upstream-timeout", GATEWAY),
    ("embedder-payment-required", GATEWAY),
    ("embedder-account-revoked", GATEWAY),
    ("embedder-forbidden", GATEWAY),
    ("embedder-rate-limited", GATEWAY),
    ("foreign-4xx", OTHER),
    ("foreign-408", OTHER),
    ("foreign-5xx", OTHER),
    ("keyed-2xx-without-receipt", OTHER),
    ("keyless-2xx-untyped", OTHER),
    ("transport-failure", OTHER),
];

#[test]
fn every_inventory_row_is_listed() {
    let known: BTreeSet<&str> = COVERAGE.iter().map(|(id, _)| *id).collect();
    let published: BTreeSet<&str> = INVENTORY.iter().map(|row| row.id).collect();
    assert_eq!(known.len(), COVERAGE.len(), "a row is listed twice");
    assert_eq!(known, published);
    for (id, fate) in COVERAGE {
        let node = row(id).expect("a published row").source == Source::Node;
        match fate {
            Coverage::Foreign(why) => assert!(!why.is_empty()),
            Coverage::Driven | Coverage::Played => assert!(node, "{id} is not a response that a node sends"),
        }
    }
}

#[test]
fn responses_match_the_published_inventory() {
    for (id, fate) in COVERAGE {
        if matches!(fate, Coverage::Driven | Coverage::Played) {
            let node = Hooked::new();
            let server = if *fate == Coverage::Driven {
                Server::start(node.handle.clone())
            } else {
                Server::start(node.clone())
            };
            let answer = Driver { server: &server }.drive(id).unwrap_or_else(|| trigger_with_hooks(&server, &node, id));
            check(row(id).expect("a published row"), &answer);
        }
    }
}

/// Compares a response with its row, using the published parsers.
pub fn check(row: &Row, answer: &RawResponse) {
    let id = row.id;
    assert_eq!(answer.status, row.status, "{id}: {answer:?}");
    assert_eq!(
        classify(row.write.kind(), answer.status, answer.pairs(), &answer.body),
        row.outcome,
        "{id}: {answer:?}"
    );
    match &row.code {
        Some(code) => {
            let body = ErrorBody::parse(&answer.body).expect(id);
            assert_eq!(&body.code, code, "{id}");
            assert_eq!(answer.header("content-type"), Some(ErrorBody::CONTENT_TYPE), "{id}");
            assert_eq!(answer.header("cache-control"), Some("no-store"), "{id}");
            assert_eq!(answer.header("highwater-durability"), None, "{id}: nothing was written");
        }
        None => {
            assert_eq!(answer.body, b"", "{id}");
            let durability = (row.status < 300).then_some("synced=1, of=1");
            assert_eq!(answer.header("highwater-durability"), durability, "{id}");
        }
    }
    let status = answer.status;
    match row.shape {
        Shape::Plain => {
            assert_eq!(ProducerAnswer::parse(status, answer.pairs()), Ok(None), "{id}");
            assert!(RoutingAnswer::parse(status, answer.pairs()).is_ok_and(|routing| routing.is_none()), "{id}");
        }
        Shape::Producer(shape) => {
            let parsed = ProducerAnswer::parse(status, answer.pairs()).expect(id).expect(id);
            assert!(is_shape(shape, &parsed), "{id}: {parsed:?}");
        }
        Shape::Keyless { closes } => {
            assert!(answer.header("stream-next-offset").is_some_and(|offset| offset.len() == 20), "{id}");
            assert_eq!(answer.header("stream-closed"), closes.then_some("true"), "{id}");
        }
        Shape::Created => {
            assert!(answer.header("stream-incarnation").is_some(), "{id}");
            let reports_tail = id.starts_with("create");
            assert_eq!(answer.header("stream-next-offset").is_some(), reports_tail, "{id}");
        }
        Shape::NoLeader => {
            assert!(
                matches!(RoutingAnswer::parse(status, answer.pairs()), Ok(Some(RoutingAnswer::NoLeader { .. }))),
                "{id}"
            );
            assert_eq!(answer.header("retry-after"), Some("1"), "{id}");
        }
        Shape::StreamClosed => {
            assert!(matches!(StreamClosedConflict::parse(status, answer.pairs()), Ok(Some(_))), "{id}: {answer:?}");
        }
        Shape::StreamSeqConflict => {
            let parsed = StreamSeqConflict::parse(status, answer.pairs()).expect(id).expect(id);
            assert_eq!(parsed.last.as_str(), "7", "{id}");
        }
        Shape::IncarnationMismatch => {
            let parsed = IncarnationMismatch::parse(status, answer.pairs()).expect(id).expect(id);
            assert!(parsed.current.is_some(), "{id}");
        }
        Shape::SizeLimit => {
            assert_eq!(SizeLimit::parse(status, answer.pairs()), Ok(Some(SizeLimit::Request(33_554_432))), "{id}");
        }
        Shape::SnapshotPublished => {
            let parsed = SnapshotPublishAnswer::parse(status, answer.pairs()).expect(id).expect(id);
            assert!(matches!(parsed, SnapshotPublishAnswer::Published { .. }), "{id}: {parsed:?}");
        }
        Shape::SnapshotConflict => {
            let parsed = SnapshotPublishAnswer::parse(status, answer.pairs()).expect(id).expect(id);
            assert!(matches!(parsed, SnapshotPublishAnswer::Conflict { .. }), "{id}: {parsed:?}");
        }
        Shape::PartStaged => {
            PartStaged::parse(answer.pairs()).expect(id);
        }
        Shape::StagedPartsLimit => {
            assert!(matches!(StagedPartsLimit::parse(status, answer.pairs()), Ok(Some(_))), "{id}: {answer:?}");
            assert!(answer.header("stream-incarnation").is_some(), "{id}");
            assert_eq!(answer.header("retry-after"), None, "{id}");
        }
        Shape::Retained => {
            assert!(answer.header("stream-retained-offset").is_some_and(|offset| offset.len() == 20), "{id}");
            assert!(answer.header("stream-incarnation").is_some(), "{id}");
        }
        Shape::Redirect => {
            let parsed = RoutingAnswer::parse(status, answer.pairs()).expect(id).expect(id);
            assert!(matches!(parsed, RoutingAnswer::NotLeader { .. }), "{id}: {parsed:?}");
            assert_eq!(answer.header("location"), Some("http://10.0.0.2:4437/v1/stream/app/db"), "{id}");
        }
    }
}

fn is_shape(shape: ProducerShape, answer: &ProducerAnswer) -> bool {
    use ProducerAnswer as A;
    match shape {
        ProducerShape::Applied => matches!(answer, A::Receipt { delivery: Delivery::Applied, .. }),
        ProducerShape::Repeat => matches!(answer, A::Receipt { delivery: Delivery::Repeat, .. }),
        ProducerShape::ReceiptEvicted => matches!(answer, A::ReceiptEvicted { .. }),
        ProducerShape::EpochClosed => matches!(answer, A::EpochClosed(_)),
        ProducerShape::StaleEpoch => matches!(answer, A::StaleEpoch { .. }),
        ProducerShape::KeyConflict => matches!(answer, A::KeyConflict { .. }),
        ProducerShape::Expired => matches!(answer, A::ProducerExpired { .. }),
        ProducerShape::SeqGap => matches!(answer, A::SeqGap { .. }),
        ProducerShape::EpochNotClaimed => matches!(answer, A::EpochNotClaimed),
    }
}

/// Triggers the rows that a healthy server sends.
pub struct Driver<'a> {
    pub server: &'a Server,
}

const PATH: &str = "/v1/stream/app/db";
const TYPE: (&str, &str) = ("content-type", "application/vnd.ursula.sqlite-vfs.v2");

impl Driver<'_> {
    /// The rows that [`Self::drive`] knows.
    pub fn rows() -> impl Iterator<Item = &'static str> {
        COVERAGE.iter().filter(|(_, fate)| *fate == Coverage::Driven).map(|(id, _)| *id)
    }

    /// Creates or finds the stream, and returns its incarnation ID.
    pub fn create(&self) -> String {
        let answer = self.server.request("PUT", PATH, &[TYPE], b"");
        assert!(matches!(answer.status, 200 | 201), "{answer:?}");
        answer.header("stream-incarnation").expect("an incarnation ID").to_owned()
    }

    fn post(&self, headers: &[(&str, &str)], body: &[u8]) -> RawResponse {
        self.server.request("POST", PATH, &[&[TYPE], headers].concat(), body)
    }

    /// A conditional keyed append, as the SQLite replicator sends it.
    pub fn keyed(&self, incarnation: &str, epoch: u64, seq: u64, body: &[u8]) -> RawResponse {
        let (epoch, seq, digest) = (epoch.to_string(), seq.to_string(), digest(body));
        let key = [
            ("producer-id", "sqlite-ursula-vfs/2"),
            ("producer-epoch", epoch.as_str()),
            ("producer-seq", seq.as_str()),
            ("producer-digest", digest.as_str()),
            ("stream-incarnation", incarnation),
        ];
        self.post(&key, body)
    }

    /// Appends `keys` in order, and returns the last response.
    fn keys(&self, keys: &[(u64, u64)]) -> RawResponse {
        let incarnation = self.create();
        let mut answer = None;
        for (epoch, seq) in keys {
            answer = Some(self.keyed(&incarnation, *epoch, *seq, format!("{epoch}.{seq}").as_bytes()));
        }
        answer.expect("a key")
    }

    /// Publishes a snapshot of a stream of three bytes.
    fn published(&self, body: &[u8]) -> RawResponse {
        self.create();
        self.post(&[], b"abc");
        self.server.request("PUT", &format!("{PATH}/snapshot/3"), &[TYPE], body)
    }

    fn stage(&self, body: &[u8]) -> RawResponse {
        self.server.request("POST", &format!("{PATH}/snapshot/0/parts"), &[], body)
    }

    /// Publishes a snapshot of two staged parts.
    fn commit(&self) -> RawResponse {
        self.create();
        let id = |body| self.stage(body).header("stream-snapshot-part").unwrap_or("never-staged").to_owned();
        let list = format!("{}\n{}\n", id(b"one, "), id(b"two"));
        let digest = snapshot_digest(TYPE.1, b"one, two");
        let headers = [TYPE, ("stream-snapshot-parts", "2"), ("stream-snapshot-digest", &digest)];
        self.server.request("PUT", &format!("{PATH}/snapshot/0"), &headers, list.as_bytes())
    }

    /// Triggers a row. Returns `None` if that needs a fault.
    pub fn drive(&self, id: &str) -> Option<RawResponse> {
        Some(match id {
            "append-applied" => self.keys(&[(1, 0)]),
            "append-repeat" => self.keys(&[(1, 0), (1, 1), (1, 1)]),
            "append-receipt-evicted" => self.keys(&[(1, 0), (1, 1), (1, 2), (1, 1)]),
            "append-keyless" => {
                self.create();
                self.post(&[], b"x")
            }
            "close-keyless" => {
                self.create();
                self.post(&[("stream-closed", "true")], b"")
            }
            "create-new" => self.server.request("PUT", PATH, &[TYPE], b""),
            "create-matching" => {
                self.create();
                self.server.request("PUT", PATH, &[TYPE], b"")
            }
            "stream-deleted" => {
                self.create();
                self.server.request("DELETE", PATH, &[], b"")
            }
            "snapshot-published" => self.published(b"a snapshot"),
            "snapshot-conflict" => {
                self.published(b"a snapshot");
                self.server.request("PUT", &format!("{PATH}/snapshot/3"), &[TYPE], b"another one")
            }
            "part-staged" => {
                self.create();
                self.stage(b"a part")
            }
            "parts-discarded" => {
                self.create();
                self.stage(b"a part");
                self.server.request("DELETE", &format!("{PATH}/snapshot/parts"), &[], b"")
            }
            "parts-commit-published" => self.commit(),
            "retention-advanced" => {
                self.published(b"a snapshot");
                self.server.request("PUT", &format!("{PATH}/retention/3"), &[], b"")
            }
            "gone" => {
                self.published(b"a snapshot");
                self.server.request("PUT", &format!("{PATH}/retention/3"), &[], b"");
                self.server.request("PUT", &format!("{PATH}/snapshot/2"), &[TYPE], b"an older one")
            }
            "producer-epoch-closed" => self.keys(&[(1, 0), (1, 1), (2, 0), (1, 2)]),
            "producer-stale-epoch" => self.keys(&[(1, 0), (2, 0), (3, 0), (1, 1)]),
            "producer-key-conflict" => {
                let incarnation = self.create();
                self.keyed(&incarnation, 1, 0, b"one");
                self.keyed(&incarnation, 1, 0, b"other")
            }
            "producer-seq-gap" => self.keys(&[(1, 0), (1, 1), (1, 5)]),
            "producer-epoch-not-claimed" => self.keys(&[(1, 0), (2, 3)]),
            "bad-request" => {
                self.create();
                self.post(&[], b"")
            }
            "not-found" => self.keyed("4503599627370497", 1, 0, b"x"),
            "stream-closed" => {
                let incarnation = self.create();
                self.post(&[("stream-closed", "true")], b"");
                self.keyed(&incarnation, 1, 0, b"x")
            }
            "stream-seq-conflict" => {
                self.create();
                self.post(&[("stream-seq", "7")], b"x");
                self.post(&[("stream-seq", "7")], b"x")
            }
            "conflict" => {
                self.create();
                self.server.request("POST", PATH, &[("content-type", "text/plain")], b"x")
            }
            "incarnation-mismatch" => {
                self.create();
                self.keyed("7", 1, 0, b"x")
            }
            "too-large" => {
                let mut stream = self.server.connect();
                let head = request("POST", PATH, &[TYPE, ("content-length", "33554433")], b"");
                stream.write_all(&head).expect("the request head should be sent");
                RawResponse::read(&mut stream, "POST")
            }
            _ => return None,
        })
    }
}

/// Triggers the rows that need a fault or a long wait.
fn trigger_with_hooks(server: &Server, node: &Hooked, id: &str) -> RawResponse {
    let driver = Driver { server };
    let incarnation = driver.create();
    let claimed = driver.keyed(&incarnation, 5, 0, b"claim");
    assert_eq!(claimed.status, 200);
    let (stage, fault) = match id {
        "producer-expired" => {
            node.advance_clock(8 * 24 * 3_600_000);
            return driver.keyed(&incarnation, 5, 1, b"late");
        }
        "producer-limit" => {
            node.reject_next(StreamRejection::ProducerLimit);
            let key = [("producer-id", "second"), ("producer-epoch", "1"), ("producer-seq", "0")];
            return driver.post(&key, b"x");
        }
        "staged-parts-limit" => {
            let incarnation = Incarnation::parse(&incarnation).expect("an incarnation ID");
            node.reject_next(StreamRejection::StagedPartsLimit { limit: StagedLimit::Parts(1), incarnation });
            return driver.stage(b"one too many");
        }
        "snapshot-commits-busy" => {
            node.fail(Stage::Commit, Unavailable::SnapshotCommitsBusy);
            return driver.commit();
        }
        "snapshot-commit-in-progress" => {
            node.fail(Stage::Commit, Unavailable::SnapshotCommitInProgress);
            return driver.commit();
        }
        "json-boundary-unverified" => {
            server.request("DELETE", PATH, &[], b"");
            server.request("PUT", PATH, &[("content-type", "application/json")], b"[1]");
            node.fail(Stage::Read, Unavailable::Internal("the bytes are somewhere else".to_owned()));
            return server.request("PUT", &format!("{PATH}/snapshot/2"), &[TYPE], b"one");
        }
        "redirect" => {
            let url = "http://10.0.0.2:4437".to_owned();
            node.fail(Stage::Route, Unavailable::LedElsewhere { group: 3, leader: 2, term: 7, url });
            return driver.keyed(&incarnation, 5, 1, b"next");
        }
        "no-leader-before-body" => (Stage::Route, Unavailable::NoLeader { group: 3 }),
        "no-leader-before-proposal" => (Stage::Write, Unavailable::NoLeader { group: 3 }),
        "leadership-lost-after-proposal" => (Stage::Write, Unavailable::OutcomeUnknown { leadership_lost: true }),
        "outcome-unknown" => (Stage::Write, Unavailable::OutcomeUnknown { leadership_lost: false }),
        "wal-disk-pressure" => (Stage::Admit, Unavailable::WalDiskPressure),
        "cold-backpressure" => (Stage::Write, Unavailable::ColdStoreUnreachable),
        "raft-log-pressure" => (Stage::Write, Unavailable::RaftLogPressure),
        "ingress-body-budget" => (Stage::Admit, Unavailable::IngressBodyBytesLimit),
        "raft-uncommitted-backpressure" => (Stage::Admit, Unavailable::RaftUncommittedBackpressure),
        "history-pending" => (Stage::Route, Unavailable::HistoryPending),
        "apply-stopped" => (Stage::Write, Unavailable::ApplyStopped),
        "group-restarting" => (Stage::Route, Unavailable::GroupRestarting),
        "internal" => (Stage::Write, Unavailable::Internal("a fault".to_owned())),
        other => panic!("no hook can trigger {other}"),
    };
    let temporary = !matches!(
        fault,
        Unavailable::ApplyStopped | Unavailable::OutcomeUnknown { leadership_lost: false } | Unavailable::Internal(_)
    );
    node.fail(stage, fault);
    let answer = driver.keyed(&incarnation, 5, 1, b"next");
    assert_eq!(answer.header("retry-after"), temporary.then_some("1"), "{id}");
    answer
}
