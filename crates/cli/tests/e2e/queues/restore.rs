//! `highwater restore --queue` returns what was stored, whichever API wrote it.

use super::sqs::sqs;
use super::{Api, string};
use crate::fixture::{ProcessOutput, Server, folder, highwater, text};
use crate::offsite::recovery::flip_bit_in_largest;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

/// The fields of a message that `--into` is documented to drop.
const DROPPED: [&str; 4] = ["id", "sequence", "key", "uniqueKey"];

fn restore(api: &Api, backup: &Path, flags: &[&str]) -> ProcessOutput {
    highwater([&["restore", text(backup), "--url", &api.url, "--json", "--queue"], flags].concat())
}

fn browse(api: &Api, queue: &str) -> Vec<Value> {
    let mut messages = Vec::new();
    let mut cursor = json!("0");
    while !cursor.is_null() {
        let mut page = api.get(&format!("queues/{queue}/messages?cursor={}", string(&cursor)));
        messages.append(page["messages"].as_array_mut().expect("messages"));
        cursor = page["cursor"].take();
    }
    messages
}

/// Removes fields, and the due time, which is exact only to a request's duration.
fn without(messages: &[Value], fields: &[&str]) -> Vec<Value> {
    let mut messages = messages.to_vec();
    for message in messages.iter_mut().filter_map(Value::as_object_mut) {
        message.retain(|name, _| name != "dueAt" && !fields.contains(&name.as_str()));
    }
    messages
}

fn finish(api: &Api, line: &str, body: Value) {
    let task = api.retried(line, body).is(202);
    api.until(&format!("tasks/{}", string(&task["id"])), |task| task["state"] == "done");
}

fn send_untidy(api: &Api, queue: &str, count: u64, random: &mut SplitMix) {
    for _ in 0..count {
        let number = random.next_u64();
        let bytes = STANDARD.encode(number.to_le_bytes());
        if random.below(3) == 0 {
            let input = json!({
                "MessageBody": format!("<é & {number}>"),
                "MessageAttributes": {
                    "raw": {"DataType": "Binary.png", "BinaryValue": bytes},
                    "price": {"DataType": "Number.float", "StringValue": "1.50"},
                    "n".repeat(200): {"DataType": "String", "StringValue": "longer than a native name"},
                },
                "MessageSystemAttributes": {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=1"}},
            });
            assert_eq!(sqs(&api.url, "SendMessage", queue, input).0, 200);
            continue;
        }
        let mut message = match random.below(4) {
            0 => json!({"body": bytes, "encoding": "base64"}),
            1 => json!({"body": STANDARD.encode("text as bytes"), "encoding": "base64"}),
            2 => json!({"body": ""}),
            _ => json!({"body": format!("\0\n\"{number}").repeat(random.below(500) as usize)}),
        };
        let options = [
            ("priority", json!(random.below(10))),
            ("group", json!(format!("group {}", random.below(3)))),
            ("attributes", json!({"empty": "", "ü": "\t"})),
            ("delaySeconds", json!(3_600 + random.below(1_000))),
            ("ttlSeconds", json!(7_200)),
            ("key", json!(format!("key {number}"))),
            ("uniqueKey", json!(format!("unique {number}"))),
            ("origin", json!({"source": format!("outbox {number}"), "sequence": [random.below(9), 1]})),
        ];
        for (name, value) in options {
            if random.below(4) == 0 {
                message[name] = value;
            }
        }
        api.retried(&format!("POST queues/{queue}/messages"), message).is(201);
    }
}

/// Acks most of the ready messages, which leaves sparse chunks. The others are retried later, or dead.
fn work_off(api: &Api, queue: &str, random: &mut SplitMix) {
    let received = api.retried(&format!("POST queues/{queue}/receive"), json!({"max": 30})).is(200);
    for (index, message) in received["messages"].as_array().expect("messages").iter().enumerate() {
        if index == 1 || random.below(8) == 0 && index > 0 {
            let retry = json!({"lease": message["lease"], "reason": "späte\n", "delaySeconds": 3_600});
            api.retried(&format!("POST queues/{queue}/nack"), retry).is(204);
            continue;
        }
        let op = if index == 0 || random.below(5) == 0 { "dead-letter" } else { "ack" };
        api.settle(queue, op, message).is(204);
    }
}

/// A queue's settings, as both APIs show them.
fn settings(api: &Api, queue: &str) -> Value {
    let mut native = api.get(&format!("queues/{queue}"));
    native.as_object_mut().expect("a queue").retain(|name, _| name != "name" && name != "stats");
    let mut attributes =
        sqs(&api.url, "GetQueueAttributes", queue, json!({"AttributeNames": ["All"]})).1["Attributes"].take();
    let is_setting = |name: &str| !["Approximate", "Timestamp", "QueueArn"].iter().any(|part| name.contains(part));
    attributes.as_object_mut().expect("attributes").retain(|name, _| is_setting(name));
    json!([native, attributes, sqs(&api.url, "ListQueueTags", queue, json!({})).1])
}

fn exported(api: &Api, backup: &Path, queue: &str) -> Vec<Value> {
    let file = backup.with_extension(queue);
    restore(api, backup, &[queue, "--to", text(&file)]).ok();
    fs::read_to_string(file).expect("a file").lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[test]
#[first_tier(RestoresAreComplete)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_restored_queue_equals_its_original() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    api.retried("POST spools", json!({"name": "own", "numReplicas": 1, "numSync": 0})).is(201);
    for seed in 0..std::env::var("HIGHWATER_SEEDS").map_or(2, |seeds| seeds.parse().unwrap()) {
        let random = &mut SplitMix::new(seed);
        let [jobs, mail, dead, back] = ["jobs", "mail", "dead", "back"].map(|name| format!("{name}{seed}"));
        api.retried(&format!("PUT queues/{jobs}"), json!({"dedupWindowSeconds": 60})).is(201);
        api.retried(&format!("PUT queues/{mail}"), json!({"dedupWindowSeconds": 60, "spool": "own"})).is(201);
        api.retried(&format!("PUT queues/{dead}"), json!({"spool": "own"})).is(201);
        for (queue, count) in [(&jobs, 150), (&mail, 40)] {
            send_untidy(&api, queue, count, random);
            work_off(&api, queue, random);
        }
        finish(&api, &format!("POST queues/{jobs}/move"), json!({"spool": "own"}));
        finish(&api, &format!("POST queues/{mail}/redrive"), json!({"to": jobs}));
        send_untidy(&api, &jobs, 10, random);
        // Its messages now exceed its limits.
        let changes = json!({
            "deadLetter": dead, "maxMessages": 5, "maxBytes": 500, "delaySeconds": 9, "receiveWithoutMajority": true,
            "retryDelay": {"min": 1, "max": 2}, "maxInFlight": 3, "maxDeliveriesPerSecond": 0.5, "deadLetterExpired": true,
        });
        api.retried(&format!("PATCH queues/{jobs}"), changes).is(200);
        let attributes =
            json!({"VisibilityTimeout": "0", "ReceiveMessageWaitTimeSeconds": "7", "MaximumMessageSize": "1024"});
        assert_eq!(sqs(&api.url, "SetQueueAttributes", &jobs, json!({"Attributes": attributes})).0, 200);
        assert_eq!(sqs(&api.url, "TagQueue", &jobs, json!({"Tags": {"team": "shop"}})).0, 200);
        api.retried(&format!("PUT queues/{jobs}/schedules/new-year"), json!({"cron": "@yearly"})).is(201);
        api.retried(&format!("POST queues/{jobs}/pause"), "").is(200);

        let original = browse(&api, &jobs);
        let backup = folder.path().join(format!("before{seed}"));
        highwater(["backup", &api.url, text(&backup)]).ok();
        let mut stored = exported(&api, &backup, &jobs);
        assert_eq!(without(&stored, &["sqs"]), without(&original, &[]));
        assert!(stored.iter().any(|message| message["sqs"]["attributes"]["raw"]["dataType"] == "Binary.png"));
        stored.retain(|message| message["state"] != "dead");
        assert!(stored.iter().any(|message| message["attempts"] == 1 && message["reason"].is_string()));
        for (sent, duplicates) in [(stored.len(), 0), (0, stored.len())] {
            let done = restore(&api, &backup, &[&jobs, "--into", &back]);
            done.fails(6, &["dead letters were not sent", "new IDs", "time to live", "new-year"]);
            let result: Value = serde_json::from_slice(&done.stdout).unwrap();
            assert_eq!([&result["sent"], &result["duplicates"]], [sent, duplicates]);
            assert_eq!(result["settings_not_restored"], json!([]));
        }
        assert_eq!(settings(&api, &back), settings(&api, &jobs));
        let backup = folder.path().join(format!("after{seed}"));
        highwater(["backup", &api.url, text(&backup)]).ok();
        let copied = exported(&api, &backup, &back);
        assert_eq!(without(&copied, &DROPPED), without(&stored, &DROPPED));
        for (copy, original) in copied.iter().zip(&stored).filter(|(copy, _)| copy["state"] == "delayed") {
            let [copy, original] =
                [copy, original].map(|message| humantime::parse_rfc3339(string(&message["dueAt"])).unwrap());
            assert!(copy.max(original).duration_since(copy.min(original)).unwrap().as_secs() < 60);
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn damage_costs_a_queue_only_the_messages_that_it_touches() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    api.retried("PUT queues/dead", json!({})).is(201);
    api.retried("PUT queues/jobs", json!({"deadLetter": "dead"})).is(201);
    // A dead letter stays in the chunk of the queue that it came from.
    for number in 0..9 {
        api.send("jobs", &number.to_string().repeat(100_000)).is(201);
        api.settle("jobs", "dead-letter", &api.receive("jobs")).is(204);
    }
    let backup = folder.path().join("backup");
    highwater(["backup", &api.url, text(&backup)]).ok();
    let intact = folder.path().join("intact");
    crate::fixture::copy_folder(&backup, &intact);
    flip_bit_in_largest(&backup);
    restore(&api, &backup, &["jobs", "--into", "empty"]).ok();
    restore(&api, &backup, &["dead", "--into", "back"]).fails(4, &["1 messages", "--except-damaged"]);
    restore(&api, &backup, &["dead", "--into", "back", "--except-damaged"]).fails(6, &["1 messages"]);
    let mut expected = api.bodies("dead");
    let lost = expected.remove(4);
    assert!(api.bodies("back") == expected);
    restore(&api, &intact, &["dead", "--into", "back"]).ok();
    assert!(api.bodies("back").contains(&lost));

    restore(&api, &intact, &["dead", "--into", "whole"]).ok();
    assert!(without(&browse(&api, "whole"), &DROPPED) == without(&browse(&api, "dead"), &DROPPED));
    finish(&api, "POST queues/whole/redrive", json!({}));
    assert!(api.bodies("jobs") == api.bodies("dead"));

    // A key that does not cover the source queue still gets every message.
    let admin = api.with_new_key(json!({"scopes": ["admin"]}));
    admin.retried("PUT queues/narrow", json!({})).is(201);
    let key = admin.call("POST keys", json!({"scopes": ["manage", "send"], "prefixes": ["narrow"]})).is(201);
    let mut command = crate::fixture::program(env!("CARGO_BIN_EXE_highwater"));
    command.args(["restore", text(&intact), "--url", &api.url, "--queue", "dead", "--into", "narrow"]);
    ProcessOutput::of(command.env("HIGHWATER_TOKEN", string(&key["key"])), b"").fails(0, &["9 messages had failed"]);
    assert!(admin.bodies("narrow") == admin.bodies("dead"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_key_that_may_only_send_still_restores_every_message() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    for queue in ["jobs", "back"] {
        api.retried(&format!("PUT queues/{queue}"), json!({})).is(201);
    }
    api.send("jobs", "now").is(201);
    api.retried("POST queues/jobs/messages", json!({"body": "later", "delaySeconds": 3_600, "priority": 2})).is(201);
    let backup = folder.path().join("backup");
    highwater(["backup", &api.url, text(&backup)]).ok();
    let admin = api.with_new_key(json!({"scopes": ["admin"]}));
    let key = admin.call("POST keys", json!({"scopes": ["send"]})).is(201);
    let mut command = crate::fixture::program(env!("CARGO_BIN_EXE_highwater"));
    command.args(["restore", text(&backup), "--url", &api.url, "--queue", "jobs", "--into", "back"]);
    ProcessOutput::of(command.env("HIGHWATER_TOKEN", string(&key["key"])), b"").fails(0, &["lose their send times"]);
    let dropped = [&DROPPED[..], &["sentAt", "origin"]].concat();
    assert_eq!(without(&browse(&admin, "back"), &dropped), without(&browse(&admin, "jobs"), &dropped));

    let message = |position| json!({"position": position, "body": "", "sentAt": "2026-01-01T00:00:00Z"});
    let out_of_order = json!({"source": "by hand", "messages": [message(2), message(1)]});
    admin.call("POST queues/back/messages/restore", out_of_order).fails(400, "invalid_request");
}
