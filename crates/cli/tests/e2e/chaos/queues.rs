//! Chaos workload and checker for one queue with several senders and workers.
//!
//! The queue's spool (the replicated store that holds it) has three replicas. The primary and one other confirm each
//! write.

use super::clients::{Clients, Outcome, Response, below, tally};
use crate::fixture::wait_for;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

const QUEUE: &str = "/v1/queues/chaos";
/// Holds one message that nobody receives, and that only a wrong clock can expire.
const IDLE_QUEUE: &str = "/v1/queues/idle";
const JSON: (&str, &str) = ("Content-Type", "application/json");
const LEASE_MS: u64 = 2_000;
/// The server reads its clock once per batch of requests, so a lease may begin slightly before its request.
const CLOCK_SLACK_MS: u64 = 100;

#[derive(Debug)]
struct Delivery {
    id: Value,
    receive: Response,
    ack: Option<Response>,
}

/// Everything that happened to one body. Only a body with a dedup key is sent more than once.
#[derive(Debug, Default)]
struct Message {
    sends: Vec<Response>,
    deliveries: Vec<Delivery>,
}

#[derive(Default)]
pub struct History(BTreeMap<String, Message>);

pub fn create(clients: &Clients) {
    let spool = json!({ "name": "chaos", "numReplicas": 3, "numSync": 1 });
    clients.send_until_ok(0, "POST", "/v1/spools", &[JSON], &spool.to_string());
    let queue =
        json!({ "spool": "chaos", "leaseSeconds": LEASE_MS / 1000, "dedupWindowSeconds": 3600, "maxAttempts": 100 });
    clients.send_until_ok(0, "PUT", QUEUE, &[JSON], &queue.to_string());
    clients.send_until_ok(0, "PUT", IDLE_QUEUE, &[JSON], r#"{"spool":"chaos"}"#);
    clients.send_until_ok(0, "POST", &format!("{IDLE_QUEUE}/messages"), &[JSON], r#"{"body":"kept"}"#);
}

fn post(clients: &Clients, client: usize, operation: &str, body: &Value) -> Response {
    clients.send(client, "POST", &format!("{QUEUE}/{operation}"), &[JSON], &body.to_string())
}

pub fn run(clients: &Clients) -> History {
    let shared = Mutex::new(History::default());
    std::thread::scope(|scope| {
        for (client, history) in (0..3).map(|client| (client, &shared)) {
            scope.spawn(move || send(clients, client, history));
            scope.spawn(move || {
                while clients.proceed() {
                    work(clients, client, below(30) == 0, history);
                }
            });
        }
    });
    wait_for("the queue to drain", || {
        work(clients, 0, false, &shared);
        let stats = clients.send_until_ok(0, "GET", &format!("{QUEUE}/stats"), &[], "").json();
        ["ready", "leased", "delayed"].iter().all(|state| stats[state] == 0).then_some(())
    });
    let idle = clients.send_until_ok(0, "GET", &format!("{IDLE_QUEUE}/stats"), &[], "").json();
    assert_ne!(idle["ready"], 0, "a message expired early");
    shared.into_inner().expect("not poisoned")
}

fn send(clients: &Clients, client: usize, history: &Mutex<History>) {
    for number in (0..).take_while(|_| clients.proceed()) {
        // All senders use the same keys, at different times and through different nodes.
        let keyed = number % 2 == 0;
        let body = if keyed { format!("key-{number}") } else { format!("plain-{client}-{number}") };
        let message = if keyed { json!({ "body": body, "key": body }) } else { json!({ "body": body }) };
        let response = post(clients, client, "messages", &message);
        history.lock().expect("not poisoned").0.entry(body).or_default().sends.push(response);
    }
}

/// A slow worker outlives its leases, and then abandons them or acks too late.
fn work(clients: &Clients, client: usize, slow: bool, history: &Mutex<History>) {
    let receive = post(clients, client, "receive", &json!({ "max": 10, "waitSeconds": 1 }));
    if slow {
        std::thread::sleep(std::time::Duration::from_millis(LEASE_MS + 500));
    }
    for message in receive.json()["messages"].as_array().into_iter().flatten() {
        let ack = (!slow || below(2) == 0).then(|| post(clients, client, "ack", &json!({ "lease": message["lease"] })));
        let delivery =
            Delivery { id: message["id"].clone(), receive: Response { body: String::new(), ..receive }, ack };
        let body = message["body"].as_str().expect("a text body").to_owned();
        history.lock().expect("not poisoned").0.entry(body).or_default().deliveries.push(delivery);
    }
}

impl Message {
    fn acks(&self) -> impl Iterator<Item = &Response> {
        self.deliveries.iter().flat_map(|delivery| &delivery.ack)
    }

    /// The guarantee that this message's history breaks, if any. The queue is empty by now, so a stored message must
    /// have been acked.
    fn violation(&self) -> Option<&'static str> {
        let rejected = |response: &Response| response.outcome() == Outcome::Rejected;
        let sent = self.sends.iter().filter(|send| send.ok()).map(|send| send.json()["id"].to_string());
        let ids = BTreeSet::from_iter(sent.chain(self.deliveries.iter().map(|delivery| delivery.id.to_string())));
        let any_pair = |wrong: fn(&Delivery, &Delivery) -> bool| {
            self.deliveries.iter().any(|a| self.deliveries.iter().any(|b| !std::ptr::eq(a, b) && wrong(a, b)))
        };
        [
            ("lost", self.sends.iter().any(Response::ok) && self.acks().all(rejected)),
            ("rejected or never sent", !self.deliveries.is_empty() && self.sends.iter().all(rejected)),
            ("duplicated", ids.len() > 1 || self.sends.iter().filter(|send| send.status == 201).count() > 1),
            ("delivered after an ack", any_pair(|a, b| a.acked().is_some_and(|ack| ack.ended < b.receive.began))),
            ("two live leases", any_pair(Delivery::overlaps)),
            ("superseded lease accepted", any_pair(Delivery::outlived)),
            ("valid send refused", self.sends.iter().any(|send| (400..500).contains(&send.status))),
        ]
        .into_iter()
        .find_map(|(name, violated)| violated.then_some(name))
    }
}

impl Delivery {
    fn acked(&self) -> Option<&Response> {
        self.ack.as_ref().filter(|ack| ack.ok())
    }

    /// Whether one primary granted both leases within one lease period. A new primary revokes all leases.
    fn overlaps(&self, other: &Self) -> bool {
        let (a, b) = (&self.receive, &other.receive);
        a.epoch == b.epoch && a.ended.max(b.ended) + CLOCK_SLACK_MS < a.began.min(b.began) + LEASE_MS
    }

    /// Whether this lease still worked although a later one was granted.
    fn outlived(&self, later: &Self) -> bool {
        let superseded = self.receive.ended < later.receive.began;
        superseded && self.acked().is_some_and(|ack| later.receive.ended < ack.began)
    }
}

impl History {
    /// All sends, and the acks whose lease was not stale.
    pub fn writes(&self) -> impl Iterator<Item = &Response> {
        self.0.values().flat_map(|message| message.sends.iter().chain(message.acks().filter(|ack| ack.status != 410)))
    }

    pub fn summary(&self) -> String {
        let sends = tally(self.0.values().flat_map(|message| &message.sends));
        let deliveries: usize = self.0.values().map(|message| message.deliveries.len()).sum();
        format!(
            "queues: sends {sends}, {deliveries} deliveries, acks {}",
            tally(self.0.values().flat_map(Message::acks))
        )
    }

    pub fn check(&self) -> Vec<String> {
        let found = self.0.iter().filter_map(|(body, all)| Some(format!("{}: {body}: {all:?}", all.violation()?)));
        let idle = !self.0.values().flat_map(Message::acks).any(Response::ok);
        found.chain(idle.then(|| "no progress: no message was acked".to_owned())).collect()
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_checker_rejects_bad_histories() {
    let delivery = |id: u64, epoch, at, ack: Option<(u64, u16)>| Delivery {
        id: id.into(),
        receive: Response { epoch, ..Response::at(at, 200, "") },
        ack: ack.map(|(at, status)| Response::at(at, status, "")),
    };
    let done = |id, epoch, at| delivery(id, epoch, at, Some((at + 5, 204)));
    for (statuses, deliveries, expected) in [
        (&[201, 200][..], vec![delivery(1, 1, 10, Some((4_000, 410))), done(1, 1, 3_000)], None),
        (&[504], vec![delivery(1, 1, 10, Some((15, 504))), done(1, 2, 20)], None),
        (&[504], vec![], None),
        (&[201], vec![], Some("lost")),
        (&[201], vec![delivery(1, 1, 10, Some((15, 503)))], Some("lost")),
        (&[503], vec![done(1, 1, 10)], Some("rejected or never sent")),
        (&[504, 201], vec![done(1, 1, 10), done(2, 1, 10)], Some("duplicated")),
        (&[201], vec![done(1, 1, 10), done(1, 2, 5_000)], Some("delivered after an ack")),
        (&[201], vec![delivery(1, 1, 10, None), done(1, 1, 500)], Some("two live leases")),
        (&[201], vec![delivery(1, 1, 10, Some((90, 204))), done(1, 2, 50)], Some("superseded lease accepted")),
    ] {
        let sends = statuses.iter().map(|status| Response::at(0, *status, r#"{"id":1}"#)).collect();
        let message = Message { sends, deliveries };
        assert_eq!(message.violation(), expected, "{message:?}");
    }
    assert!(History::default().check().concat().starts_with("no progress"));
}
