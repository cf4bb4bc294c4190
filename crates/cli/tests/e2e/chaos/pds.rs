//! Chaos workload and checker for the PDS. Clients write records and blobs through every node, and a firehose reader on
//! each node must see every commit once and in order.

use super::clients::{Clients, Outcome, Response, below, tally};
use crate::fixture::wait_for;
use crate::pds::consumer::Fetcher;
use crate::pds::{Account, NOTES};
use bytes::Bytes;
use highwater_base::Millis;
use highwater_client::websocket::{Message, WebSocket, WebSocketOptions};
use highwater_consumer::follower::{Follower, Input, Options, Output};
use highwater_consumer::frame::Frame;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

const JSON: (&str, &str) = ("Content-Type", "application/json");

/// The only attempt to create or delete a record. Each record has a key of its own.
#[derive(Debug, Clone)]
pub struct Write {
    account: usize,
    key: String,
    deletes: bool,
    pub response: Response,
}

/// A read of a record that was acknowledged before it began, and that no client deletes.
#[derive(Debug)]
struct Read {
    key: String,
    response: Response,
}

/// What a firehose reader got after the accounts were created.
#[derive(Debug, Default, Clone, PartialEq)]
struct Events {
    /// The type and number of each message.
    messages: Vec<(&'static str, Option<u64>)>,
    /// The verifier's findings, other than valid commits.
    findings: Vec<String>,
    /// The keys of each account at the end.
    keys: Vec<BTreeSet<String>>,
}

#[derive(Default)]
pub struct History {
    pub writes: Vec<Write>,
    reads: Vec<Read>,
    /// The last event before the workload.
    first_seq: u64,
    /// The final keys of each account.
    keys: Vec<BTreeSet<String>>,
    /// Final records whose blob some node did not return.
    broken_blobs: Vec<String>,
    readers: Vec<Events>,
}

/// The accounts, one for each client, and a verifier that knows them.
pub struct Accounts {
    all: Vec<Account>,
    follower: Follower,
}

fn now() -> Millis {
    Millis(SystemTime::UNIX_EPOCH.elapsed().expect("a clock").as_millis() as u64)
}

fn newest_seq(clients: &Clients) -> u64 {
    clients.send_until_ok(0, "GET", "/v1/pds/status", &[], "").json()["stream"]["newest"].as_u64().expect("a number")
}

pub fn create(clients: &Clients) -> Accounts {
    let create = |client| Account::of(&clients.send_until_ok(client, "POST", "/v1/pds/accounts", &[JSON], "{}").json());
    let all = Vec::from_iter((0..3).map(create));
    for account in &all {
        // So that the verifier resolves its key now.
        let response = put(clients, 0, account, "first", &Value::Null);
        assert!(response.ok(), "{response:?}");
    }
    let mut follower = Follower::new(Options::default());
    let mut fetcher = Fetcher(clients.urls[0].clone());
    follower.follow(now(), Input::Connected { cursor: Some(0) }, &mut fetcher);
    let last = newest_seq(clients);
    for message in subscribe(&clients.urls[0], 0, || Some(last)) {
        follower.follow(now(), Input::Message(message), &mut fetcher);
    }
    Accounts { all, follower }
}

pub fn run(clients: &Clients, accounts: &Accounts) -> History {
    let first_seq = accounts.follower.cursor().expect("the accounts were announced");
    let shared = Mutex::new(History { first_seq, ..History::default() });
    let last_seq = AtomicU64::new(0);
    let known_end = || Some(last_seq.load(Relaxed)).filter(|seq| *seq > 0);
    let messages = std::thread::scope(|scope| {
        let readers =
            Vec::from_iter(clients.urls.iter().map(|url| scope.spawn(|| subscribe(url, first_seq, known_end))));
        std::thread::scope(|scope| {
            for (client, history) in (0..3).map(|client| (client, &shared)) {
                scope.spawn(move || write(clients, client, &accounts.all[client], history));
                scope.spawn(move || read(clients, client, &accounts.all, history));
            }
        });
        // A write whose response was lost may still be committed. Another write of its account comes after it.
        for account in &accounts.all {
            wait_for("a last write", || put(clients, 0, account, "first", &"last".into()).ok().then_some(()));
        }
        last_seq.store(newest_seq(clients), Relaxed);
        Vec::from_iter(readers.into_iter().map(|reader| reader.join().expect("no panic")))
    });
    let mut history = shared.into_inner().expect("not poisoned");
    history.readers = messages.into_iter().map(|messages| verify(clients, accounts, messages)).collect();
    for account in &accounts.all {
        let records = list_records(clients, account);
        for (key, record) in &records {
            let Some(cid) = record["file"]["ref"]["$link"].as_str() else { continue };
            let path = format!("/xrpc/com.atproto.sync.getBlob?did={}&cid={cid}", account.query());
            if clients.send_until_ok(below(3), "GET", &path, &[], "").body != blob(key) {
                history.broken_blobs.push(key.clone());
            }
        }
        history.keys.push(records.into_keys().collect());
    }
    history
}

fn call(clients: &Clients, client: usize, account: &Account, method: &str, media_type: &str, body: &str) -> Response {
    let authorization = format!("Bearer {}", account.access);
    let headers = [("Content-Type", media_type), ("Authorization", &authorization)];
    clients.send(client, "POST", &format!("/xrpc/com.atproto.repo.{method}"), &headers, body)
}

fn put(clients: &Clients, client: usize, account: &Account, key: &str, file: &Value) -> Response {
    let body = json!({ "repo": account.did, "collection": NOTES, "rkey": key, "record": { "file": file } });
    call(clients, client, account, "putRecord", JSON.1, &body.to_string())
}

/// The blob of a record. Some need several log entries.
fn blob(key: &str) -> String {
    key.repeat(if key.ends_with("20") { 1_200_000 / key.len() } else { 200 })
}

/// Every fifth record has a blob, and every seventh is deleted again.
fn write(clients: &Clients, client: usize, account: &Account, history: &Mutex<History>) {
    let record = |write| history.lock().expect("not poisoned").writes.push(write);
    for number in (1..).take_while(|_| clients.proceed()) {
        let is_temporary = number % 7 == 0;
        let key = format!("{}{client}-{number}", if is_temporary { "temporary" } else { "kept" });
        let mut file = Value::Null;
        if number % 5 == 0 {
            let uploaded = call(clients, client, account, "uploadBlob", "text/plain", &blob(&key));
            file = uploaded.json()["blob"].take();
        }
        let response = put(clients, client, account, &key, &file);
        let is_stored = response.ok();
        record(Write { account: client, key: key.clone(), deletes: false, response });
        if is_temporary && is_stored {
            let body = json!({ "repo": account.did, "collection": NOTES, "rkey": key });
            let response = call(clients, client, account, "deleteRecord", JSON.1, &body.to_string());
            record(Write { account: client, key, deletes: true, response });
        }
    }
}

fn read(clients: &Clients, client: usize, accounts: &[Account], history: &Mutex<History>) {
    while clients.proceed() {
        let is_kept = |write: &&Write| write.response.ok() && write.key.starts_with("kept");
        let last = history.lock().expect("not poisoned").writes.iter().rfind(is_kept).cloned();
        let Some(Write { account, key, .. }) = last else { continue };
        let repo = accounts[account].query();
        let path = format!("/xrpc/com.atproto.repo.getRecord?repo={repo}&collection={NOTES}&rkey={key}");
        let response = clients.send(client, "GET", &path, &[], "");
        history.lock().expect("not poisoned").reads.push(Read { key, response });
    }
}

/// Reads from one node as a relay does, reconnecting with its cursor, until `end` names an event that it has.
fn subscribe(url: &str, mut cursor: u64, end: impl Fn() -> Option<u64>) -> Vec<Bytes> {
    let mut messages = Vec::new();
    let mut socket = None;
    let mut attempts_left = 200;
    while attempts_left > 0 && end().is_none_or(|end| cursor < end) {
        let Some(open) = &mut socket else {
            let url = format!("{url}/xrpc/com.atproto.sync.subscribeRepos?cursor={cursor}");
            socket = WebSocket::connect(&url, &WebSocketOptions::default()).ok();
            attempts_left -= u32::from(end().is_some());
            std::thread::sleep(Duration::from_millis(100));
            continue;
        };
        match open.read(Duration::from_millis(100)) {
            Ok(Some(Message::Binary(message))) => {
                cursor = Frame::decode(message.clone()).ok().and_then(|frame| frame.sequence()).unwrap_or(cursor);
                messages.push(message);
            }
            Ok(None) => attempts_left -= u32::from(end().is_some()),
            Ok(Some(_)) | Err(_) => socket = None,
        }
    }
    messages
}

fn verify(clients: &Clients, accounts: &Accounts, messages: Vec<Bytes>) -> Events {
    let mut follower = accounts.follower.clone();
    let mut fetcher = Fetcher(clients.urls[0].clone());
    let mut events = Events::default();
    for message in messages {
        let frame = Frame::decode(message.clone());
        events.messages.push(frame.map_or(("invalid", None), |frame| (frame.kind(), frame.sequence())));
        for found in follower.follow(now(), Input::Message(message), &mut fetcher) {
            if !matches!(found, Output::Committed { .. }) {
                events.findings.push(format!("{found:?}"));
            }
        }
    }
    for account in &accounts.all {
        let known = follower.account(&account.did.parse().expect("a DID")).expect("it was announced");
        let paths = known.records().into_iter().flatten().map(|(path, _)| path);
        events.keys.push(paths.map(|path| last_segment(path)).collect());
    }
    events
}

fn last_segment(path: &str) -> String {
    path.rsplit('/').next().unwrap_or_default().to_owned()
}

fn list_records(clients: &Clients, account: &Account) -> BTreeMap<String, Value> {
    let first_page =
        format!("/xrpc/com.atproto.repo.listRecords?repo={}&collection={NOTES}&limit=100", account.query());
    let mut records = BTreeMap::new();
    let mut next_page = Some(first_page.clone());
    while let Some(path) = next_page {
        let page = clients.send_until_ok(0, "GET", &path, &[], "").json();
        for record in page["records"].as_array().expect("records") {
            records.insert(last_segment(record["uri"].as_str().expect("a URI")), record["value"].clone());
        }
        next_page = page["cursor"].as_str().map(|cursor| format!("{first_page}&cursor={cursor}"));
    }
    records
}

impl History {
    pub fn summary(&self) -> String {
        let writes = tally(self.writes.iter().map(|write| &write.response));
        let reads = tally(self.reads.iter().map(|read| &read.response));
        let events = Vec::from_iter(self.readers.iter().map(|reader| reader.messages.len()));
        format!("PDS: writes {writes}, reads {reads}, events {events:?}")
    }

    pub fn check(&self) -> Vec<String> {
        let mut violations = Vec::new();
        let deletes = self.writes.iter().filter(|write| write.deletes);
        let may_be_deleted = deletes.filter(|write| write.response.outcome() != Outcome::Rejected);
        let may_be_deleted = BTreeSet::from_iter(may_be_deleted.map(|write| &write.key));
        for write @ Write { account, key, deletes, response } in &self.writes {
            let exists = self.keys[*account].contains(key);
            let violation = match (deletes, response.outcome()) {
                _ if (400..500).contains(&response.status) && response.status != 408 => "valid write refused",
                (false, Outcome::Acknowledged) if !exists && !may_be_deleted.contains(key) => "lost",
                (false, Outcome::Rejected) if exists => "rejected but stored",
                (true, Outcome::Acknowledged) if exists => "deleted but stored",
                _ => continue,
            };
            violations.push(format!("{violation}: {write:?}"));
        }
        for Read { key, response } in &self.reads {
            if (400..500).contains(&response.status) {
                violations.push(format!("stale read of {key}: {response:?}"));
            }
        }
        for key in &self.broken_blobs {
            violations.push(format!("wrong blob in {key}"));
        }
        for (node, reader) in (1..).zip(&self.readers) {
            let expected = (self.first_seq + 1..).map(|seq| ("#commit", Some(seq)));
            if let Some((got, expected)) = reader.messages.iter().zip(expected).find(|(got, expected)| *got != expected)
            {
                violations.push(format!("wrong event on node {node}: {got:?} instead of {expected:?}"));
            }
            if let Some(finding) = reader.findings.first() {
                violations.push(format!("unverified event on node {node}: {finding}"));
            }
            if reader.keys != self.keys {
                violations.push(format!("other records from the firehose of node {node}"));
            }
        }
        if !self.reads.iter().any(|read| read.response.ok()) {
            violations.push("no progress: no record was read".to_owned());
        }
        violations
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_checker_rejects_bad_histories() {
    let keys = |names: &[&str]| vec![BTreeSet::from_iter(names.iter().map(|name| (*name).to_owned()))];
    let check = |change: &dyn Fn(&mut History)| {
        let attempts = [("a", false, 200), ("b", false, 503), ("c", false, 500), ("d", false, 200), ("d", true, 200)];
        let writes = attempts.map(|(key, deletes, status)| Write {
            account: 0,
            key: key.to_owned(),
            deletes,
            response: Response::at(0, status, ""),
        });
        let messages = vec![("#commit", Some(8)), ("#commit", Some(9))];
        let mut history = History {
            writes: writes.into(),
            reads: vec![Read { key: "a".to_owned(), response: Response::at(5, 200, "") }],
            first_seq: 7,
            keys: keys(&["a"]),
            broken_blobs: Vec::new(),
            readers: vec![Events { messages, findings: Vec::new(), keys: keys(&["a"]) }],
        };
        change(&mut history);
        history.check().concat()
    };
    assert_eq!(check(&|_| ()), "");
    for (found, expected) in [
        (check(&|history| history.keys = keys(&[])), "lost"),
        (check(&|history| history.keys = keys(&["a", "b"])), "rejected but stored"),
        (check(&|history| history.keys = keys(&["a", "d"])), "deleted but stored"),
        (check(&|history| history.keys = keys(&["a", "c"])), "other records"),
        (check(&|history| history.reads[0].response.status = 400), "stale read"),
        (check(&|history| history.reads[0].response.status = 503), "no progress"),
        (check(&|history| history.broken_blobs.push("a".to_owned())), "wrong blob"),
        (check(&|history| history.readers[0].messages[1].1 = Some(8)), "wrong event"),
        (check(&|history| history.readers[0].messages[1].1 = Some(10)), "wrong event"),
        (check(&|history| history.readers[0].messages[1].0 = "#sync"), "wrong event"),
        (check(&|history| history.readers[0].messages.push(("error", None))), "wrong event"),
        (check(&|history| history.readers[0].findings.push("old revision".to_owned())), "unverified event"),
    ] {
        assert!(found.starts_with(expected), "{expected}: {found}");
    }
}
