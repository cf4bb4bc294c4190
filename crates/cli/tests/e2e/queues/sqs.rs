//! Tests the SQS Query protocol, and SQS requests on a node that must forward them to the primary.

use super::{Api, string};
use crate::fixture::{Server, folder, wait_for};
use crate::lab::Lab;
use serde_json::{Value, json};

/// Runs an action on a queue, and returns the status and the output.
pub(super) fn sqs(url: &str, action: &str, queue: &str, mut input: Value) -> (u16, Value) {
    input["QueueUrl"] = format!("{url}/000000000000/{queue}").into();
    input["SourceArn"] = arn(queue).into();
    let agent = ureq::Agent::config_builder().http_status_as_error(false).build().new_agent();
    wait_for(action, || {
        let request = agent.post(url).header("content-type", "application/x-amz-json-1.0");
        let request = request.header("x-amz-target", format!("AmazonSQS.{action}"));
        let mut response = request.send(input.to_string()).expect(action);
        let output = serde_json::from_slice(&response.body_mut().read_to_vec().expect("a body")).expect("JSON");
        (response.status() != 503).then_some((response.status().as_u16(), output))
    })
}

fn arn(queue: &str) -> String {
    format!("arn:aws:sqs:us-east-1:000000000000:{queue}")
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn forwarded_deletes_visibility_changes_and_move_tasks_have_their_effect() {
    let folder = folder();
    let lab = Lab::start(folder.path());
    let api = Api::new(lab.url(1));
    api.retried("PUT queues/dead", json!({})).is(201);
    api.retried("PUT queues/jobs", json!({"deadLetter": "dead", "maxAttempts": 2})).is(201);
    let primary = api.until("spools/default", |spool| spool["primary"].is_u64())["primary"].as_u64();
    let url = lab.url(if primary == Some(1) { 2 } else { 1 });
    let receive = |queue| {
        let input = json!({"WaitTimeSeconds": 5, "VisibilityTimeout": 0});
        wait_for("a message", || sqs(url, "ReceiveMessage", queue, input.clone()).1["Messages"].get(0).cloned())
    };
    let settle = |action, message: &Value| {
        sqs(url, action, "jobs", json!({"ReceiptHandle": message["ReceiptHandle"], "VisibilityTimeout": 0})).0
    };
    let until_dead = |count: u64| api.until("queues/dead/stats", |stats| stats["ready"] == count);

    api.send("jobs", "done late").is(201);
    let first = receive("jobs");
    let second = api.receive("jobs");
    assert_eq!(settle("ChangeMessageVisibility", &first), 200);
    until_dead(1);
    api.settle("jobs", "ack", &second).fails(410, "stale_token");
    assert_eq!(settle("DeleteMessage", &first), 200);
    assert_eq!(settle("DeleteMessage", &first), 200);
    assert!(api.bodies("dead").is_empty());

    api.send("jobs", "taken over").is(201);
    receive("jobs");
    let last = receive("jobs");
    let in_dead = receive("dead");
    assert_eq!(settle("DeleteMessage", &last), 400, "a consumer of the dead-letter queue has received it");
    assert_eq!(settle("DeleteMessage", &in_dead), 400, "the handle is that of another queue");

    api.send("dead", "sent directly").is(201);
    assert_eq!(sqs(url, "StartMessageMoveTask", "jobs", json!({"DestinationArn": arn("dead")})).0, 400);
    assert_eq!(sqs(url, "StartMessageMoveTask", "dead", json!({"DestinationArn": arn("jobs")})).0, 200);
    let task = wait_for("the move task", || {
        let (_, listed) = sqs(url, "ListMessageMoveTasks", "dead", json!({}));
        Some(listed["Results"][0].clone()).filter(|task| task["Status"] != "RUNNING")
    });
    assert_eq!((string(&task["Status"]), &task["ApproximateNumberOfMessagesMoved"]), ("COMPLETED", &json!(2)));
    assert_eq!(sqs(url, "DeleteMessage", "dead", json!({"ReceiptHandle": in_dead["ReceiptHandle"]})).0, 200);
    assert_eq!(api.bodies("jobs"), ["sent directly"]);
}

#[test]
#[first_tier(MessagesAreDelivered)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_query_client_creates_a_queue_sends_and_receives() {
    let folder = folder();
    let server = Server::start(folder.path());
    let query = |path: &str, form: &[(&str, &str)]| {
        let request = ureq::post(format!("{}{path}", Api::of(&server).url)).header("x-amz-date", "20260101T000000Z");
        request.send_form(form.iter().copied()).expect("a success").body_mut().read_to_string().expect("XML")
    };
    let path = "/000000000000/jobs";
    assert!(query("/", &[("Action", "CreateQueue"), ("QueueName", "jobs")]).contains(&format!("{path}</QueueUrl>")));
    query(path, &[("Action", "SendMessage"), ("MessageBody", "a < b & c")]);
    let received = query(path, &[("Action", "ReceiveMessage")]);
    assert!(received.contains("<Body>a &lt; b &amp; c</Body>"), "{received}");
}
