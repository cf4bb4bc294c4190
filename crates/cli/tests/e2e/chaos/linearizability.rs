//! Checks the history of one stream with `porcupine-rs`, against a model of an append-only byte sequence.

use super::clients::{Outcome, Response};
use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};
use std::collections::BTreeMap;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Later than every response.
const END_MS: u64 = i64::MAX as u64;

/// A stream's bytes, as their length and their FNV-1a hash. The checker keeps a copy for each step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Content {
    length: usize,
    hash: u64,
}

impl Content {
    const EMPTY: Self = Self { length: 0, hash: 0xcbf2_9ce4_8422_2325 };

    fn append(self, bytes: &[u8]) -> Self {
        let hash = bytes.iter().fold(self.hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3));
        Self { length: self.length + bytes.len(), hash }
    }
}

#[derive(Debug, Clone)]
enum Call {
    Append { line: String, end: usize },
    Read(Content),
}

impl Model for Call {
    type State = Content;
    type Op = Self;
    type Metadata = ();

    fn init() -> Content {
        Content::EMPTY
    }

    fn step(content: &Content, call: &Self) -> (bool, Content) {
        match call {
            Self::Append { line, end } => (content.length + line.len() == *end, content.append(line.as_bytes())),
            Self::Read(seen) => (seen == content, *content),
        }
    }
}

fn operation(began: u64, ended: u64, op: Call) -> Operation<Call> {
    Operation { client_id: None, call_time: began as i64, return_time: ended as i64, op, metadata: None }
}

/// The operations on one stream.
#[derive(Clone)]
pub struct StreamHistory {
    operations: Vec<Operation<Call>>,
    /// Each prefix of the final content, by its length.
    prefixes: Vec<Content>,
}

impl StreamHistory {
    /// `content` was read after all clients had stopped. `attempts` with the same line are one idempotent append.
    /// `reads` are linearizable, and ended at the end of the stream.
    pub fn new<'a>(
        content: &str,
        attempts: impl Iterator<Item = (&'a str, &'a Response)>,
        reads: impl Iterator<Item = &'a Response>,
    ) -> Self {
        let mut prefixes = vec![Content::EMPTY];
        for (length, byte) in content.bytes().enumerate() {
            prefixes.push(prefixes[length].append(&[byte]));
        }
        let mut operations = appends(content, attempts);
        for read in reads {
            // A read says nothing about the bytes before its body.
            let before = read.next_offset.checked_sub(read.body.len()).and_then(|start| prefixes.get(start));
            let hash = before.map_or(0, |before| before.append(read.body.as_bytes()).hash);
            operations.push(operation(read.began, read.ended, Call::Read(Content { length: read.next_offset, hash })));
        }
        operations.push(operation(END_MS, END_MS, Call::Read(prefixes[content.len()])));
        Self { operations, prefixes }
    }

    pub fn operations(&self) -> usize {
        self.operations.len()
    }

    pub fn verdict(&self) -> CheckResult {
        check_operations_timeout(&self.operations, TIMEOUT)
    }

    pub fn violation(&self) -> Option<String> {
        self.violation_within(TIMEOUT)
    }

    fn violation_within(&self, timeout: Duration) -> Option<String> {
        match check_operations_timeout(&self.operations, timeout) {
            CheckResult::Ok => None,
            CheckResult::Illegal => Some(format!("not linearizable: {:?}", self.first_conflict())),
            CheckResult::Unknown => Some(format!("no verdict on linearizability within {timeout:?}")),
        }
    }

    /// The last operations of the shortest part of the stream that is not linearizable.
    fn first_conflict(&self) -> Vec<Operation<Call>> {
        let mut sorted = self.operations.clone();
        sorted.sort_by_key(|operation| match operation.op {
            Call::Append { end, .. } => (end, None),
            Call::Read(seen) => (seen.length, Some(operation.call_time)),
        });
        let is_legal = |count: &usize| check_operations_timeout(&sorted[..*count], TIMEOUT) == CheckResult::Ok;
        let count = Vec::from_iter(0..sorted.len()).partition_point(is_legal);
        sorted[count.saturating_sub(5)..count].to_vec()
    }

    /// This history with one read that misses the last append acknowledged before it began. `None` without such a read.
    pub fn with_stale_read(mut self) -> Option<Self> {
        let is_read = |read: &Operation<Call>| matches!(read.op, Call::Read(_)) && read.call_time < END_MS as i64;
        let index = self.operations.iter().rposition(is_read)?;
        let earlier = self.operations.iter().filter(|other| other.return_time < self.operations[index].call_time);
        let starts = earlier.filter_map(|other| match &other.op {
            Call::Append { line, end } => end.checked_sub(line.len()),
            Call::Read(_) => None,
        });
        self.operations[index].op = Call::Read(*self.prefixes.get(starts.max()?)?);
        Some(self)
    }
}

/// One operation for each line that was appended. It lasts from the first attempt that was not rejected to the first
/// acknowledgement, or for ever.
///
/// Lines are unique, so the final read allows one place for an append of unknown outcome: its offset there, or else
/// after that read, where it affects nothing. Stating this changes no verdict, and avoids an exponential search.
fn appends<'a>(content: &str, attempts: impl Iterator<Item = (&'a str, &'a Response)>) -> Vec<Operation<Call>> {
    let mut ends = BTreeMap::new();
    let mut end = 0;
    for line in content.split_inclusive('\n') {
        end += line.len();
        ends.insert(line, end);
    }
    let mut by_line = BTreeMap::<_, Vec<_>>::new();
    for (line, response) in attempts.filter(|(_, response)| response.outcome() != Outcome::Rejected) {
        by_line.entry(line).or_default().push(response);
    }
    let operations = by_line.into_iter().filter_map(|(line, responses)| {
        let began = responses.iter().map(|response| response.began).min()?;
        let (ended, end) = match responses.iter().filter(|response| response.ok()).min_by_key(|response| response.ended)
        {
            Some(acknowledged) => (acknowledged.ended, acknowledged.next_offset),
            None => (END_MS, *ends.get(line)?),
        };
        Some(operation(began, ended, Call::Append { line: line.to_owned(), end }))
    });
    operations.collect()
}

fn response(began: u64, status: u16, body: &str, next_offset: usize) -> Response {
    Response { next_offset, ..Response::at(began, status, body) }
}

/// `a` is acknowledged at 11 ms. The append of `b` times out at 21 ms, and that of `c` is rejected.
fn small_history(content: &str, reads: &[(u64, &str)]) -> StreamHistory {
    let attempts = [response(10, 204, "", 2), response(20, 0, "", 0), response(30, 503, "NO_LEADER", 0)];
    let reads = Vec::from_iter(reads.iter().map(|(began, body)| response(*began, 200, body, body.len())));
    StreamHistory::new(content, ["a\n", "b\n", "c\n"].into_iter().zip(&attempts), reads.iter())
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn stale_read_is_rejected() {
    assert_eq!(small_history("a\n", &[(11, ""), (12, "a\n")]).violation(), None);
    let violation = small_history("a\n", &[(12, "")]).violation().expect("a violation");
    assert!(violation.starts_with("not linearizable") && violation.contains("call_time: 12"), "{violation}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn unknown_append_takes_effect_once_at_any_later_time_or_never() {
    use CheckResult::{Illegal, Ok};
    for (content, reads, expected) in [
        ("a\n", &[(50, "a\n")][..], Ok),
        ("a\nb\n", &[(50, "a\n"), (60, "a\nb\n")], Ok),
        ("a\nb\n", &[(50, "a\nb\n"), (60, "a\n")], Illegal),
        ("a\nb\n", &[(15, "a\nb\n")], Illegal),
        ("a\nb\n", &[(50, "a\nx\n")], Illegal),
        ("a\n", &[(50, "a\nb\n")], Illegal),
        ("a\nb\nb\n", &[], Illegal),
        ("a\nc\n", &[], Illegal),
        ("", &[], Illegal),
    ] {
        assert_eq!(small_history(content, reads).verdict(), expected, "{content:?} after {reads:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn timeout_is_a_violation() {
    // The checker tries every subset of the concurrent reads before it rejects the stale one.
    let history = small_history("a\n", &[vec![(12, "a\n"); 60], vec![(50, "")]].concat());
    assert!(history.violation_within(Duration::from_millis(10)).is_some_and(|text| text.starts_with("no verdict")));
}

/// More operations than one stream gets in 20 minutes. They overlap, and one append in ten has an unknown outcome.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn long_history_gets_a_verdict() {
    let mut content = String::new();
    let (mut attempts, mut reads) = (Vec::new(), Vec::new());
    for number in 0..15_000 {
        let line = format!("{number}\n");
        if number % 20 > 0 {
            content += &line;
        }
        let overlapping = |status| Response { ended: number + 3, ..response(number, status, "", content.len()) };
        attempts.push((line, overlapping(if number % 10 > 0 { 204 } else { 0 })));
        if number % 2 == 0 {
            reads.push(overlapping(200));
        }
    }
    let history = StreamHistory::new(&content, attempts.iter().map(|(line, sent)| (&**line, sent)), reads.iter());
    assert_eq!(history.verdict(), CheckResult::Ok);
    assert_eq!(history.with_stale_read().expect("it has reads").verdict(), CheckResult::Illegal);
}
