//! Chaos workload and checker for streams. Clients append unique lines and read at acknowledged offsets. No
//! acknowledged line may be lost, no line may be stored twice, and each stream's history must be linearizable.

use super::clients::{Clients, Outcome, Response, TEXT, below, tally};
use super::linearizability::StreamHistory;
use porcupine_rs::CheckResult;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

const STREAMS: usize = 4;

/// One attempt to append. A producer's retries have the same line.
#[derive(Debug)]
pub struct Append {
    stream: usize,
    line: String,
    pub response: Response,
}

/// A read at an offset that was acknowledged before it began.
#[derive(Debug)]
struct Read {
    stream: usize,
    offset: usize,
    /// Whether it promises the stream's current end. A read with the default consistency may be stale.
    is_linearizable: bool,
    response: Response,
}

#[derive(Default)]
pub struct History {
    pub appends: Vec<Append>,
    reads: Vec<Read>,
    /// The final content of each stream, through each node.
    contents: Vec<[String; 3]>,
}

fn path(stream: usize) -> String {
    format!("/v1/stream/chaos/{stream}")
}

pub fn create(clients: &Clients) {
    // Only a wrong clock can make them expire.
    let headers = [TEXT, ("Stream-TTL", "86400")];
    (0..STREAMS).for_each(|stream| drop(clients.send_until_ok(0, "PUT", &path(stream), &headers, "")));
}

pub fn run(clients: &Clients) -> History {
    let shared = Mutex::new(History::default());
    std::thread::scope(|scope| {
        for (client, history) in (0..3).map(|client| (client, &shared)) {
            scope.spawn(move || write(clients, client, history));
            scope.spawn(move || produce(clients, client, history));
            scope.spawn(move || read(clients, client, history));
        }
    });
    let contents = (0..STREAMS).map(|stream| [0, 1, 2].map(|client| content(clients, client, stream))).collect();
    History { contents, ..shared.into_inner().expect("not poisoned") }
}

fn write(clients: &Clients, client: usize, history: &Mutex<History>) {
    for number in (0..).take_while(|_| clients.proceed()) {
        let (stream, line) = (below(STREAMS), format!("writer {client} {number}\n"));
        let response = clients.send(client, "POST", &path(stream), &[TEXT], &line);
        history.lock().expect("not poisoned").appends.push(Append { stream, line, response });
    }
}

/// Retries through any node until an append is acknowledged, and sometimes after that.
fn produce(clients: &Clients, stream: usize, history: &Mutex<History>) {
    let mut number = 0;
    while clients.proceed() {
        let (line, sequence) = (format!("producer {number}\n"), number.to_string());
        let headers = [TEXT, ("Producer-Id", "p"), ("Producer-Epoch", "0"), ("Producer-Seq", &sequence)];
        let response = clients.send(below(3), "POST", &path(stream), &headers, &line);
        number += u64::from(response.ok() && below(5) > 0);
        history.lock().expect("not poisoned").appends.push(Append { stream, line, response });
    }
}

fn read(clients: &Clients, client: usize, history: &Mutex<History>) {
    while clients.proceed() {
        let edge = |last: &Append| (last.stream, last.response.next_offset - below(2) * last.line.len());
        let last = history.lock().expect("not poisoned").appends.iter().rfind(|last| last.response.ok()).map(edge);
        let Some((stream, offset)) = last else { continue };
        let local = format!("?offset={offset:020}");
        let send = |method, query: &str| clients.send(client, method, &(path(stream) + query), &[], "");
        let (is_linearizable, response) = match below(4) {
            0 => (true, send("HEAD", "")),
            1 => {
                let response = send("GET", &format!("{local}&consistency=leader"));
                (response.is_up_to_date, response)
            }
            _ => (false, send("GET", &local)),
        };
        history.lock().expect("not poisoned").reads.push(Read { stream, offset, is_linearizable, response });
    }
}

fn content(clients: &Clients, client: usize, stream: usize) -> String {
    let (mut content, end) = (String::new(), clients.send_until_ok(client, "HEAD", &path(stream), &[], "").next_offset);
    crate::fixture::wait_for("the end of the stream", || {
        content += &clients
            .send_until_ok(client, "GET", &format!("{}?offset={:020}", path(stream), content.len()), &[], "")
            .body;
        (content.len() >= end).then_some(())
    });
    content
}

impl History {
    pub fn summary(&self) -> String {
        let appends = tally(self.appends.iter().map(|append| &append.response));
        format!("streams: appends {appends}, reads {}", tally(self.reads.iter().map(|read| &read.response)))
    }

    /// Checks each stream as it was recorded, and then with one read made stale, which the checker must reject.
    pub fn check_linearizable(&self) -> Vec<String> {
        let mut violations = Vec::new();
        let (mut operations, mut rejected) = (0, 0);
        let reads = self.reads.iter().filter(|read| read.is_linearizable && read.response.ok());
        for (stream, [content, ..]) in self.contents.iter().enumerate() {
            let appends = self.appends.iter().filter(|append| append.stream == stream);
            let attempts = appends.map(|append| (append.line.as_str(), &append.response));
            let responses = reads.clone().filter(|read| read.stream == stream).map(|read| &read.response);
            let history = StreamHistory::new(content, attempts, responses);
            operations += history.operations();
            violations.extend(history.violation().map(|violation| format!("stream {stream}: {violation}")));
            match history.with_stale_read().map(|stale| stale.verdict()) {
                Some(CheckResult::Illegal) => rejected += 1,
                Some(verdict) => violations.push(format!("stream {stream}: a stale read got the verdict {verdict:?}")),
                None => {}
            }
        }
        if rejected == 0 {
            violations.push("no progress: no linearizable read followed an append".to_owned());
        }
        println!(
            "porcupine: {operations} operations with {} reads; {rejected} reads made stale and rejected",
            reads.count()
        );
        violations
    }

    pub fn check(&self) -> Vec<String> {
        let mut violations = Vec::new();
        let mut may_exist = BTreeMap::new();
        for append @ Append { stream, line, response } in &self.appends {
            *may_exist.entry((*stream, line.as_str())).or_default() |= response.outcome() != Outcome::Rejected;
            let before = self.contents[*stream][0].get(..response.next_offset).unwrap_or_default();
            if response.ok() && !before.ends_with(line) {
                violations.push(format!("lost: {append:?}"));
            } else if (400..500).contains(&response.status) {
                violations.push(format!("valid append refused: {append:?}"));
            }
        }
        for (stream, [content, others @ ..]) in self.contents.iter().enumerate() {
            if others.iter().any(|other| other != content) {
                violations.push(format!("nodes disagree: stream {stream}"));
            }
            let mut seen = BTreeSet::new();
            for line in content.split_inclusive('\n') {
                if !seen.insert(line) {
                    violations.push(format!("duplicated: {line:?} in stream {stream}"));
                } else if may_exist.get(&(stream, line)) != Some(&true) {
                    violations.push(format!("rejected or never sent: {line:?} in stream {stream}"));
                }
            }
        }
        for read @ Read { stream, offset, response, .. } in &self.reads {
            let rest = self.contents[*stream][0].get(*offset..).unwrap_or_default();
            if (400..500).contains(&response.status) {
                violations.push(format!("acknowledged offset refused: {read:?}"));
            } else if response.ok() && !rest.starts_with(&response.body) {
                violations.push(format!("read of uncommitted data: {read:?}"));
            }
        }
        if !self.reads.iter().any(|read| read.response.ok()) {
            violations.push("no progress: no append was read".to_owned());
        }
        violations
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_checker_rejects_bad_histories() {
    let check = |contents: [&str; 3], status, body| {
        let attempts = [("a\n", 204, ""), ("b\n", 503, "NO_LEADER"), ("c\n", 503, "OUTCOME_UNKNOWN")];
        let appends = attempts.map(|(line, status, body)| {
            let response = Response { next_offset: 2, ..Response::at(0, status, body) };
            Append { stream: 0, line: line.to_owned(), response }
        });
        let reads =
            vec![Read { stream: 0, offset: 2, is_linearizable: false, response: Response::at(5, status, body) }];
        History { appends: appends.into(), reads, contents: vec![contents.map(str::to_owned)] }.check().concat()
    };
    assert_eq!(check(["a\n"; 3], 200, "") + &check(["a\nc\n"; 3], 200, "c\n"), "");
    for (found, expected) in [
        (check([""; 3], 200, ""), "lost"),
        (check(["c\na\n"; 3], 200, ""), "lost"),
        (check(["a\na\n"; 3], 200, ""), "duplicated"),
        (check(["a\nb\n"; 3], 200, ""), "rejected"),
        (check(["a\nz\n"; 3], 200, ""), "rejected"),
        (check(["a\n", "a\n", "a\nc\n"], 200, ""), "nodes disagree"),
        (check(["a\n"; 3], 404, ""), "acknowledged offset"),
        (check(["a\n"; 3], 416, ""), "acknowledged offset"),
        (check(["a\n"; 3], 200, "c\n"), "read of uncommitted"),
        (check(["a\n"; 3], 503, ""), "no progress"),
    ] {
        assert!(found.starts_with(expected), "{expected}: {found}");
    }
}
