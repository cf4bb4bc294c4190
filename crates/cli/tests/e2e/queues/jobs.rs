//! Tests message expiry, dead letters, pauses, schedules, and moving a queue to another spool while it is in use,
//! through the API and the command line.

use super::{Api, column, string};
use crate::fixture::{Server, folder, highwater};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

#[test]
#[first_tier(MessagesAreDelivered)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn expired_message_is_counted_dead_lettered_and_redriven() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    let queue = |words: &str| highwater(["queue"].into_iter().chain(words.split(' ')).chain(["--url", &api.url]));
    queue("create dead").ok();
    queue("create q --dead-letter dead --dead-letter-expired").ok();
    for body in ["a", "b"] {
        api.call("POST queues/q/messages", json!({"body": body, "ttlSeconds": 1})).is(201);
    }
    api.until("queues/q/stats", |stats| stats["expired"] == 2);
    let metrics =
        ureq::get(format!("{}/metrics", api.url)).call().expect("metrics").body_mut().read_to_string().expect("text");
    assert!(
        metrics.lines().any(|line| line.starts_with("highwater_queue_expired_total") && line.ends_with(" 2")),
        "{metrics}"
    );
    let dead = api.get("queues/dead/messages")["messages"][1].clone();
    assert_eq!(
        [&dead["sourceQueue"], &dead["sourceAttempts"], &dead["reason"]],
        [&json!("q"), &json!(0), &json!("time to live ended")]
    );

    queue("delete q").ok();
    let failed = queue("redrive dead");
    assert!(
        failed.stderr.contains("2 dead letters were not redriven: the queue q is not in this spool"),
        "{}",
        failed.stderr
    );
    queue("create q").ok();
    assert_eq!(queue(&format!("redrive dead --id {} --json", string(&dead["id"]))).json()["moved"], 1);
    assert_eq!(api.bodies("q"), ["b"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn redrive_obeys_the_prefixes_and_the_revocation_of_its_key() {
    let folder = folder();
    let server = Server::start(folder.path());
    let admin = Api::of(&server).with_new_key(json!({"scopes": ["admin"]}));
    admin.call("PUT queues/support-dead", "").is(201);
    admin.call("PUT queues/support-jobs", "").is(201);
    admin.call("PUT queues/payments", json!({"deadLetter": "support-dead", "deadLetterExpired": true})).is(201);
    admin
        .call(
            "POST queues/payments/messages/batch",
            json!({"messages": vec![json!({"body": "", "ttlSeconds": 1}); 100]}),
        )
        .is(201);
    admin.until("queues/support-dead/stats", |stats| stats["ready"] == 100);
    let key = admin.call("POST keys", json!({"scopes": ["manage"], "prefixes": ["support"]})).is(201);
    let support = admin.with("authorization", &format!("Bearer {}", string(&key["key"])));
    let redrive =
        |body| format!("tasks/{}", string(&support.call("POST queues/support-dead/redrive", body).is(202)["id"]));

    let outside = admin.until(&redrive(json!({})), |task| task["state"] == "done");
    assert_eq!([&outside["moved"], &outside["skipped"]], [0, 100]);
    support.call("PUT queues/support-jobs/schedules/s", json!({"cron": "@daily"})).fails(403, "forbidden");
    let slow = redrive(json!({"to": "support-jobs", "ratePerSecond": 1}));
    assert!(admin.call(&format!("DELETE keys/{}", string(&key["id"])), "").status < 300);
    let cancelled = admin.until(&slow, |task| task["state"] == "cancelled");
    assert!(string(&cancelled["reason"]).contains("revoked"));
}

#[test]
#[first_tier(MessagesAreDelivered)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn schedule_sends_each_tick_once_to_a_paused_queue_across_a_kill() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let api = Api::of(&server);
    let queue = |words: &[&str]| highwater(["queue"].iter().chain(words).chain(&["--url", &api.url]));
    queue(&["create", "q"]).ok();
    assert_eq!(queue(&["pause", "q", "--json"]).json()["paused"], true);
    let invalid = api.call("PUT queues/q/schedules/s", json!({"cron": "@daily", "timeZone": "Berlin"}));
    assert_eq!(invalid.fails(400, "invalid_request")["field"], "timeZone");
    queue(&["schedule", "q", "beat", "* * * * * *", "tick", "--time-zone", "Asia/Tokyo"]).ok();
    api.until("queues/q/stats", |stats| stats["ready"].as_u64() >= Some(2));
    server.kill();
    server.restart();
    let before = api.get("queues/q/stats")["ready"].as_u64();
    api.until("queues/q/stats", |stats| stats["ready"].as_u64() > before);
    assert_eq!(queue(&["schedules", "q", "--json"]).json()["schedules"][0]["timeZone"], "Asia/Tokyo");
    queue(&["unschedule", "q", "beat"]).ok();
    api.call("GET queues/q/schedules/beat", "").fails(404, "schedule_not_found");

    assert_eq!(api.call("POST queues/q/receive", "").is(200)["messages"], json!([]));
    queue(&["resume", "q"]).ok();
    let attributes = column(&api.call("POST queues/q/receive", json!({"max": 100})).is(200)["messages"], "attributes");
    let ticks = BTreeSet::from_iter(attributes.iter().map(|attributes| string(&attributes["highwater.tick"])));
    assert!(ticks.len() >= 3 && ticks.len() == attributes.len(), "{attributes:?}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn schedule_waits_at_the_limit_of_its_plan() {
    let folder = folder();
    let server = Server::start(folder.path());
    let admin = Api::of(&server).with_new_key(json!({"scopes": ["admin"]}));
    admin.call("POST plans", json!({"name": "small", "messages_max": 1})).is(201);
    admin.call("POST accounts", json!({"name": "team", "plan": "small", "buckets": ["team"]})).is(201);
    let team = admin.with_new_key(json!({"scopes": ["manage", "send"], "account": "team"}));
    team.call("PUT queues/q", "").is(201);
    team.call("PUT queues/q/schedules/beat", json!({"cron": "* * * * * *"})).is(201);
    // A second schedule, which no plan limits, measures how many ticks have passed.
    admin.call("PUT queues/clock", "").is(201);
    admin.call("PUT queues/clock/schedules/beat", json!({"cron": "* * * * * *"})).is(201);
    admin.until("queues/clock/stats", |stats| stats["sent"].as_u64() >= Some(5));
    assert!((1..=3).contains(&team.get("queues/q/stats")["sent"].as_u64().expect("a count")));
}

#[test]
#[first_tier(SendsAreDurable)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn live_move_fails_no_request_and_repeats_no_message() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    api.call("POST spools", json!({"name": "new", "numReplicas": 1, "numSync": 0})).is(201);
    api.call("PUT queues/dead", "").is(201);
    api.call("PUT queues/q", json!({"deadLetter": "dead"})).is(201);
    for _ in 0..40 {
        let later = json!({"body": "x".repeat(1_000), "delaySeconds": 3_600});
        api.call("POST queues/q/messages/batch", json!({"messages": vec![later; 100]})).is(201);
    }
    api.send("q", "held").is(201);
    let held = api.receive("q");
    api.call("POST queues/q/move", json!({"spool": "new"})).fails(422, "dead_letter_other_spool");

    let moved = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0..).take_while(|_| !moved.load(Ordering::Relaxed)) {
                api.call("POST queues/q/messages", json!({"body": number.to_string()})).is(201);
                let message =
                    api.call("POST queues/q/receive", json!({"leaseSeconds": 600})).is(200)["messages"][0].clone();
                assert_eq!(message["body"], number.to_string());
                api.call("POST queues/q/ack", json!({"lease": message["lease"]})).is(204);
            }
        });
        for spool in ["new", "default", "new"] {
            let result = highwater(["queue", "move", "q", spool, "--linked", "--url", &api.url]);
            moved.store(result.status != 0, Ordering::Relaxed);
            result.ok();
        }
        moved.store(true, Ordering::Relaxed);
    });
    api.call("POST queues/q/ack", json!({"lease": held["lease"]})).is(204);
    assert_eq!(api.get("queues/q/messages/1")["state"], "delayed");
    assert_eq!(highwater(["queue", "tasks", "q", "--json", "--url", &api.url]).json()["tasks"][0]["kind"], "move");
    let queue = api.get("queues/q");
    assert_eq!([&queue["stats"]["delayed"], &queue["stats"]["ready"], &queue["stats"]["leased"]], [4_000, 0, 0]);
    assert_eq!([&queue["spool"], &api.get("queues/dead")["spool"]], ["new", "new"]);
}
