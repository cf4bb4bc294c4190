//! Tests the classification of write responses as done, rejected, redirected or unknown.
//!
//! The reference is the `ursula_headers` crate, which publishes sample responses and its own classifier for the stream
//! protocol. Names with `their` refer to it.

use super::*;
use proptest::prelude::*;
use ursula_headers::write_outcome::inventory::{INVENTORY, Sample, Write};
use ursula_headers::write_outcome::{WriteKind as ReferenceKind, WriteOutcome};

fn kind(write: Write) -> WriteKind {
    match write {
        Write::ProducerAppend => WriteKind::Keyed,
        Write::Append | Write::Close => WriteKind::Keyless,
        Write::Create => WriteKind::Create,
        Write::SnapshotPublish | Write::PartsCommit => WriteKind::SnapshotPublish,
        Write::PartStage => WriteKind::PartStage,
        Write::PartsDiscard => WriteKind::PartsDiscard,
        Write::Retention => WriteKind::Retention,
        Write::DeleteStream => WriteKind::Delete,
        Write::CreateBucket => WriteKind::BucketCreate,
    }
}

fn reference_kind(kind: WriteKind) -> ReferenceKind {
    match kind {
        WriteKind::Keyed => ReferenceKind::Producer,
        WriteKind::Keyless => ReferenceKind::Append,
        WriteKind::Create => ReferenceKind::Create,
        WriteKind::SnapshotPublish => ReferenceKind::Publish,
        WriteKind::PartStage => ReferenceKind::PartStage,
        WriteKind::PartsDiscard => ReferenceKind::PartsDiscard,
        WriteKind::Retention => ReferenceKind::Retention,
        WriteKind::Delete => ReferenceKind::DeleteStream,
        WriteKind::BucketCreate => ReferenceKind::CreateBucket,
    }
}

/// Converts our classification to a form that can be compared with the reference classifier's.
fn summarize(answer: &Answer<Written>) -> (&'static str, String) {
    match &answer.outcome {
        Outcome::Done(Written::Receipt(receipt)) if receipt.repeat => ("repeat", String::new()),
        Outcome::Done(_) => ("applied", String::new()),
        Outcome::Refused(rejection) => ("refused", rejection.code.clone()),
        Outcome::Redirected => ("redirected", String::new()),
        Outcome::Unknown => ("unknown", String::new()),
    }
}

fn summarize_reference(outcome: &WriteOutcome) -> (&'static str, String) {
    match outcome {
        WriteOutcome::Applied => ("applied", String::new()),
        WriteOutcome::Repeat => ("repeat", String::new()),
        WriteOutcome::Refused(code) => ("refused", code.as_str().to_owned()),
        WriteOutcome::Redirected => ("redirected", String::new()),
        WriteOutcome::Unknown => ("unknown", String::new()),
    }
}

fn classify_sample(kind: WriteKind, sample: &Sample) -> Answer<Written> {
    let headers = Headers::new(sample.headers.iter().map(|(name, value)| (*name, value.as_bytes())));
    classify(kind, sample.status, &headers, &sample.body)
}

#[test]
fn published_responses_are_classified_as_specified() {
    let mut rows = 0;
    for row in INVENTORY {
        let answer = match row.sample().expect("a sample is in range") {
            Some(sample) => classify_sample(kind(row.write), &sample),
            None => Answer::none("no answer".to_owned()),
        };
        assert_eq!(summarize(&answer), summarize_reference(&row.outcome), "{}", row.id);
        rows += 1;
    }
    assert_eq!(rows, 76, "the number of inventory rows changed");
}

#[test]
fn rejection_code_counts_only_at_its_own_status() {
    for row in INVENTORY {
        let Some(sample) = row.sample().expect("a sample is in range") else { continue };
        for status in [408, 500, 501, 502, 503, 504, 599] {
            let moved = Sample { status, ..sample.clone() };
            let answer = classify_sample(kind(row.write), &moved);
            assert_eq!(summarize(&answer), summarize_reference(&moved.classify()), "{} at {status}", row.id);
        }
    }
}

#[test]
fn fencing_requires_producer_headers() {
    let body = br#"{"error":{"code":"PRODUCER_EPOCH_CLOSED","message":"m"}}"#;
    let answer = classify(WriteKind::Keyed, 403, &Headers::default(), body);
    assert_eq!(summarize(&answer), ("refused", "INVALID_REQUEST".to_owned()));
    assert!(matches!(answer.outcome, Outcome::Refused(Rejection { producer: None, .. })));
}

/// Regression: HEAD has no body, so a missing stream was reported as `INVALID_REQUEST`.
#[test]
fn rejection_without_body_is_described_by_its_status() {
    let gone = classify(WriteKind::Delete, 404, &Headers::default(), b"");
    assert_eq!(gone.describe(), "HTTP 404 Not Found");
    let answer = classify(WriteKind::Delete, 404, &Headers::default(), br#"{"error":{"code":"STREAM_NOT_FOUND"}}"#);
    assert_eq!(answer.describe(), "HTTP 404 STREAM_NOT_FOUND");
}

#[test]
fn rejection_carries_size_limit_and_incarnation() {
    let headers = Headers::new([("Ursula-Max-Request-Bytes", "4096"), ("Stream-Incarnation", "4503599627370497")]);
    let answer = classify(WriteKind::Keyed, 413, &headers, br#"{"error":{"code":"REQUEST_TOO_LARGE"}}"#);
    let Outcome::Refused(rejection) = answer.outcome else { panic!("a 413 should be a rejection") };
    assert_eq!(rejection.request_bytes_max, Some(4096));
    assert_eq!(rejection.incarnation, Incarnation::new(4_503_599_627_370_497));
}

proptest! {
    /// Corrupts each published response header by header, and compares both classifiers.
    #[test]
    fn corrupt_responses_match_the_published_classifier(
        row in 0..INVENTORY.len(),
        status in prop_oneof![Just(0u16), 100u16..600],
        dropped in 0usize..12,
        doubled in 0usize..12,
        value in prop_oneof![Just(String::new()), "[0-9]{1,20}", "[a-z;= ]{1,24}"],
        changed in 0usize..12,
    ) {
        let row = &INVENTORY[row];
        let Some(mut sample) = row.sample().expect("a sample is in range") else { return Ok(()) };
        if status != 0 {
            sample.status = status;
        }
        if changed < sample.headers.len() {
            sample.headers[changed].1 = value;
        }
        if doubled < sample.headers.len() {
            let copy = sample.headers[doubled].clone();
            sample.headers.push(copy);
        }
        if dropped < sample.headers.len() {
            sample.headers.remove(dropped);
        }
        let kind = kind(row.write);
        prop_assert_eq!(reference_kind(kind), sample.kind);
        prop_assert_eq!(summarize(&classify_sample(kind, &sample)), summarize_reference(&sample.classify()));
    }

    #[test]
    fn classify_never_panics(
        status in 0u16..1000,
        fields in proptest::collection::vec(("[a-zA-Z-]{1,24}", proptest::collection::vec(any::<u8>(), 0..32)), 0..8),
        body in proptest::collection::vec(any::<u8>(), 0..200),
    ) {
        let answer = classify(WriteKind::Keyed, status, &Headers::new(fields), &body);
        prop_assert_eq!(answer.status, status);
    }
}
