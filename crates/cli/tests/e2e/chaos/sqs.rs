//! Chaos workload and checker for one FIFO queue, used through the SQS endpoint. Each sender has its own message group.

use super::clients::{Clients, Outcome, Response, below, tally};
use crate::fixture::wait_for;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

const QUEUE: &str = "chaos.fifo";
const VISIBILITY_SECONDS: u64 = 2;

#[derive(Debug)]
struct Delivery {
    message_id: Value,
    receive: Response,
    delete: Option<Response>,
}

/// Everything that happened to one message. Its sender repeats it until it is acknowledged.
#[derive(Debug, Default)]
struct Message {
    sends: Vec<Response>,
    deliveries: Vec<Delivery>,
}

/// Every message, keyed by its message group and its position in that group.
#[derive(Default)]
pub struct History(BTreeMap<(usize, usize), Message>);

fn call(clients: &Clients, client: usize, action: &str, mut input: Value) -> Response {
    if action != "CreateQueue" {
        input["QueueUrl"] = format!("{}/000000000000/{QUEUE}", clients.urls[0]).into();
    }
    let target = format!("AmazonSQS.{action}");
    let headers = [("Content-Type", "application/x-amz-json-1.0"), ("X-Amz-Target", target.as_str())];
    clients.send(client, "POST", "/", &headers, &input.to_string())
}

pub fn create(clients: &Clients) {
    let attributes = json!({"FifoQueue": "true", "VisibilityTimeout": VISIBILITY_SECONDS.to_string()});
    let input = json!({"QueueName": QUEUE, "Attributes": attributes});
    wait_for("the SQS queue", || call(clients, 0, "CreateQueue", input.clone()).ok().then_some(()));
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
    wait_for("the SQS queue to drain", || {
        work(clients, 0, false, &shared);
        let attributes = call(clients, 0, "GetQueueAttributes", json!({"AttributeNames": ["All"]})).json();
        let counts = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"];
        counts.iter().all(|count| attributes["Attributes"][count] == "0").then_some(())
    });
    shared.into_inner().expect("not poisoned")
}

fn send(clients: &Clients, group: usize, history: &Mutex<History>) {
    let mut position = 0;
    while clients.proceed() {
        let body = json!([group, position]).to_string();
        let input = json!({"MessageBody": body, "MessageGroupId": group.to_string(), "MessageDeduplicationId": body});
        let response = call(clients, group, "SendMessage", input);
        let acknowledged = response.ok();
        history.lock().expect("not poisoned").0.entry((group, position)).or_default().sends.push(response);
        if acknowledged {
            position += 1;
        }
    }
}

/// A slow worker deletes its messages after their visibility timeout.
fn work(clients: &Clients, client: usize, slow: bool, history: &Mutex<History>) {
    let receive = call(clients, client, "ReceiveMessage", json!({"MaxNumberOfMessages": 10, "WaitTimeSeconds": 1}));
    if slow {
        std::thread::sleep(Duration::from_millis(VISIBILITY_SECONDS * 1_000 + 500));
    }
    let mut failed = false;
    for message in receive.json()["Messages"].as_array().into_iter().flatten() {
        // After a failed delete, a worker leaves the rest, as it must to keep their order.
        let input = json!({"ReceiptHandle": message["ReceiptHandle"]});
        let delete = (!failed).then(|| call(clients, client, "DeleteMessage", input));
        failed = !delete.as_ref().is_some_and(Response::ok);
        let position = serde_json::from_str(message["Body"].as_str().expect("a body")).expect("a group and a position");
        let receive = Response { body: String::new(), ..receive };
        let delivery = Delivery { message_id: message["MessageId"].clone(), receive, delete };
        history.lock().expect("not poisoned").0.entry(position).or_default().deliveries.push(delivery);
    }
}

impl Message {
    fn deletes(&self) -> impl Iterator<Item = &Response> {
        self.deliveries.iter().flat_map(|delivery| &delivery.delete)
    }

    /// `previous` is the message before it in its group. The queue is empty by now.
    fn violation(&self, previous: Option<&Self>) -> Option<&'static str> {
        let rejected = |response: &Response| response.outcome() == Outcome::Rejected;
        let receives = || self.deliveries.iter().map(|delivery| &delivery.receive);
        let sent = self.sends.iter().filter(|send| send.ok()).map(|send| send.json()["MessageId"].to_string());
        let ids =
            BTreeSet::from_iter(sent.chain(self.deliveries.iter().map(|delivery| delivery.message_id.to_string())));
        let deleted_at = self.deletes().filter(|delete| delete.ok()).map(|delete| delete.ended).min();
        let previous_from = previous.and_then(|previous| previous.deliveries.iter().map(|one| one.receive.began).min());
        [
            ("lost", self.sends.iter().any(Response::ok) && self.deletes().all(rejected)),
            ("rejected or never sent", !self.deliveries.is_empty() && self.sends.iter().all(rejected)),
            ("duplicated", ids.len() > 1),
            ("delivered after a delete", deleted_at.is_some_and(|at| receives().any(|receive| at < receive.began))),
            ("out of order", previous_from.is_some_and(|from| receives().any(|receive| receive.ended < from))),
            ("valid send refused", self.sends.iter().any(|send| (400..500).contains(&send.status))),
        ]
        .into_iter()
        .find_map(|(name, violated)| violated.then_some(name))
    }
}

impl History {
    pub fn summary(&self) -> String {
        let sends = tally(self.0.values().flat_map(|message| &message.sends));
        format!("sqs: sends {sends}, deletes {}", tally(self.0.values().flat_map(Message::deletes)))
    }

    pub fn check(&self) -> Vec<String> {
        let mut violations = Vec::new();
        for (&(group, position), message) in &self.0 {
            let previous = position.checked_sub(1).and_then(|previous| self.0.get(&(group, previous)));
            if let Some(violation) = message.violation(previous) {
                violations.push(format!("sqs: {violation}: message {position} of group {group}: {message:?}"));
            }
        }
        if !self.0.values().flat_map(Message::deletes).any(Response::ok) {
            violations.push("no progress: no SQS message was deleted".to_owned());
        }
        violations
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_checker_rejects_bad_histories() {
    let delivery = |id: &str, at, status| Delivery {
        message_id: id.into(),
        receive: Response::at(at, 200, ""),
        delete: Some(Response::at(at + 5, status, "")),
    };
    let previous = Message { sends: Vec::new(), deliveries: vec![delivery("p", 10, 200)] };
    for (status, deliveries, expected) in [
        (200, vec![delivery("a", 20, 500), delivery("a", 40, 200)], None),
        (500, vec![], None),
        (200, vec![delivery("a", 20, 400)], Some("lost")),
        (503, vec![delivery("a", 20, 200)], Some("rejected or never sent")),
        (200, vec![delivery("b", 20, 200)], Some("duplicated")),
        (200, vec![delivery("a", 20, 200), delivery("a", 40, 200)], Some("delivered after a delete")),
        (200, vec![delivery("a", 1, 200)], Some("out of order")),
    ] {
        let message = Message { sends: vec![Response::at(0, status, r#"{"MessageId":"a"}"#)], deliveries };
        assert_eq!(message.violation(Some(&previous)), expected, "{message:?}");
    }
}
