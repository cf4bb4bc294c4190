//! Tests the queue HTTP API on one node. A *spool* is a replicated store that holds queues.

use super::{Api, column, string};
use crate::fixture::{Server, folder, highwater, text, wait_for};
use serde_json::json;

#[test]
#[first_tier(MessagesAreDelivered)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_message_is_sent_deduplicated_failed_redriven_and_acked() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server).with("content-type", "application/x-www-form-urlencoded").with("request-id", "mine");
    api.call("PUT queues/dead", "").is(201);
    let settings = json!({"dedupWindowSeconds": 60, "maxAttempts": 1, "deadLetter": "dead"});
    assert_eq!([(); 2].map(|()| api.call("PUT queues/q", &settings).status), [201, 200]);
    let (keyed, message) =
        (api.with("idempotency-key", "k"), json!({"body": "/w\nA=", "encoding": "base64", "attributes": {"a": "<b>"}}));
    let sent = keyed.call("POST queues/q/messages", format!("\u{feff}{message}\r\n"));
    assert_eq!(
        ["highwater-durability", "spool-epoch", "request-id"].map(|name| &sent.headers[name]),
        ["synced=1, of=1", "1", "mine"]
    );
    assert_eq!(keyed.call("POST queues/q/messages", &message).is(200)["id"], sent.is(201)["id"]);
    keyed.send("q", "other").fails(422, "dedup_key_mismatch");

    let first = api.receive("q");
    assert_eq!(json!([first["body"], first["attributes"], first["attempts"]]), json!(["/wA=", {"a": "<b>"}, 1]));
    let extended = api.call("POST queues/q/extend", json!({"lease": first["lease"], "leaseSeconds": 9_000.0}));
    assert!(string(&extended.is(200)["leaseExpiresAt"]) > string(&first["leaseExpiresAt"]));
    assert!(!extended.headers.contains_key("highwater-durability"));
    api.settle("q", "release", &first).is(204);
    for op in ["nack", "dead-letter"] {
        api.settle("q", op, &api.receive("q")).is(204);
        let task = api.call("POST queues/dead/redrive", "").is(202);
        assert_eq!(api.until(&format!("tasks/{}", string(&task["id"])), |task| task["state"] == "done")["moved"], 1);
    }
    let operations = [first, api.receive("q")].map(|message| json!({"op": "ack", "lease": message["lease"]}));
    let settled = api.call("POST queues/q/settle", json!({"operations": operations})).is(200);
    assert_eq!(settled["results"], json!([{"status": 410, "code": "stale_token"}, {"status": 204}]));

    let batch =
        json!({"messages": [{"body": "low"}, {"body": "high", "priority": 9}, {"body": "late", "delaySeconds": 99}]});
    let id = api.call("POST queues/q/messages/batch", batch).is(201)["ids"][0].clone();
    assert_eq!(api.receive("q")["body"], "high");
    assert_eq!(column(&api.get("queues/q/messages")["messages"], "state"), ["ready", "leased", "delayed"]);
    assert_eq!(api.get(&format!("queues/q/messages/{}", string(&id)))["body"], "low");
    api.call(&format!("DELETE queues/q/messages/{}", string(&id)), "").is(204);
    assert_eq!(api.call("POST queues/q/purge", "").is(200)["purged"], 2);
    assert!(api.call("PATCH queues/q", json!({"deadLetter": null})).is(200)["deadLetter"].is_null());
    let second = api.get(&format!("queues?cursor={}", string(&api.get("queues?limit=1")["cursor"])));
    assert!(second["queues"][0]["stats"]["sent"] == 4 && second["cursor"].is_null(), "{second}");

    let metrics = crate::pds::answer(ureq::get(format!("{}/metrics", api.url)).call()).1;
    assert!(string(&metrics).contains("highwater_queue_acked_total{account=\"\",spool=\"default\",queue=\"q\"} 1\n"));
    for name in string(&metrics)
        .split(' ')
        .filter(|word| word.starts_with("highwater_queue_") || word.starts_with("highwater_spool_"))
    {
        assert!(include_str!("../../../../../docs/reference/queues.md").contains(name), "{name} is not documented");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn bad_requests_name_their_field_and_store_nothing() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    api.call("PUT queues/q", "").is(201);
    let (send, batch) = ("POST queues/q/messages", "POST queues/q/messages/batch");
    let large = json!({"body": "x".repeat((1 << 20) + 1)}).to_string();
    let many = json!({"messages": vec![json!({"body": ""}); 101]}).to_string();
    for (line, body, expected) in [
        (send, "{", "400 invalid_request"),
        (send, "[]", "400 invalid_request"),
        (send, "", "400 invalid_request body"),
        (send, r#"{"body":1}"#, "400 invalid_request body"),
        (send, r#"{"body":"","dely":1}"#, "400 invalid_request dely"),
        (send, r#"{"body":"","priority":256}"#, "400 invalid_request priority"),
        (send, r#"{"body":"","notBefore":"soon"}"#, "400 invalid_request notBefore"),
        (send, r#"{"body":"?","encoding":"base64"}"#, "400 invalid_request body"),
        (send, r#"{"body":"","key":"k"}"#, "422 no_dedup_window key"),
        (send, &large, "413 message_too_large body"),
        (batch, &many, "400 invalid_request messages"),
        (batch, r#"{"messages":[{"body":""},{}]}"#, "422 invalid_message messages[1].body"),
        (batch, r#"{"messages":[{"body":""},{"body":"","group":""}]}"#, "422 invalid_message messages[1].group"),
        ("POST queues/q/receive", r#"{"waitSeconds":21}"#, "400 invalid_request waitSeconds"),
        ("POST queues/q/ack", r#"{"lease":"x"}"#, "410 stale_token"),
        ("GET queues/q/messages?state=odd", "", "400 invalid_request state"),
        ("PUT queues/a%20b", "", "400 invalid_request queue"),
        ("PUT queues/q", r#"{"ordered":true}"#, "409 queue_exists"),
        ("PUT queues/r", r#"{"deadLetter":"x"}"#, "422 dead_letter_other_spool deadLetter"),
        ("PUT queues/r", r#"{"spool":"x"}"#, "404 spool_not_found"),
        ("PATCH queues/q", r#"{"spool":"x"}"#, "409 immutable spool"),
        ("GET queues/r", "", "404 queue_not_found"),
        ("GET queues/q/nothing", "", "404 not_found"),
        ("GET queues/q/ack", "", "405 method_not_allowed"),
        ("GET tasks/4294967295-1", "", "404 task_not_found"),
        ("POST spools", r#"{"name":"s","numReplicas":1,"numSync":1}"#, "422 invalid_spool numSync"),
        ("POST spools", r#"{"name":"s","numReplicas":2,"numSync":1}"#, "422 not_enough_nodes numReplicas"),
        ("PATCH spools/default", r#"{"numSync":0}"#, "409 immutable numSync"),
        ("DELETE spools/default", "", "409 immutable"),
    ] {
        let words = Vec::from_iter(expected.split(' '));
        let problem = api.call(line, body).fails(words[0].parse().expect("a status"), words[1]);
        assert_eq!(problem["field"], json!(words.get(2)), "{problem}");
    }
    api.with("content-type", "image/png").send("q", "x").fails(415, "unsupported_media_type");
    for (name, value) in
        [("origin", "https://example.com"), ("origin", "http://localhost:1"), ("sec-fetch-site", "cross-site")]
    {
        api.with(name, value).send("q", "x").fails(403, "forbidden");
    }
    api.with("origin", &api.url).send("q", "own").is(201);
    assert_eq!(api.bodies("q"), ["own"]);
}

#[test]
#[first_tier(KeysAreRestricted)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn scopes_prefixes_accounts_and_plans_restrict_a_key() {
    let folder = folder();
    let server = Server::start(folder.path());
    let admin = Api::of(&server).with_new_key(json!({"scopes": ["admin"]}));
    Api::of(&server).call("GET queues", "").fails(401, "unauthorized");
    admin.call("POST plans", json!({"name": "p", "replicas": 3, "storage_bytes_max": 1_000})).is(201);
    admin.call("POST accounts", json!({"name": "a", "plan": "p", "buckets": ["a"]})).is(201);
    assert_eq!(column(&admin.get("spools?account=a")["spools"], "numReplicas"), [1]);
    let [sender, receiver, manager] = ["send", "receive", "manage"]
        .map(|scope| admin.with_new_key(json!({"scopes": [scope], "account": "a", "prefixes": ["app"]})));
    manager.call("POST spools", json!({"name": "app", "numReplicas": 1, "numSync": 0})).is(201);
    manager.call("PUT queues/app-jobs", "").is(201);
    for (queue, query) in [("apple", "?account=a"), ("app-jobs", "")] {
        admin.call(&format!("PUT queues/{queue}{query}"), "").is(201);
        let task = admin.call(&format!("POST queues/{queue}/redrive{query}"), "").is(202);
        manager.call(&format!("DELETE tasks/{}", string(&task["id"])), "").fails(404, "task_not_found");
    }
    for (key, line, body) in [
        (&sender, "POST queues/app-jobs/receive", ""),
        (&sender, "GET queues/app-jobs/messages", ""),
        (&sender, "POST queues/apple/messages", ""),
        (&receiver, "POST queues/app-jobs/messages", ""),
        (&receiver, "DELETE queues/app-jobs", ""),
        (&receiver, "GET queues?account=b", ""),
        (&manager, "PATCH queues/app-jobs", r#"{"deadLetter":"apple"}"#),
        (&manager, "POST queues/app-jobs/redrive", r#"{"to":"apple"}"#),
        (&manager, "POST admin/spools/app/handover", ""),
    ] {
        key.call(line, body).fails(403, "forbidden");
    }
    assert_eq!(column(&sender.get("queues")["queues"], "name"), ["app-jobs"]);

    let large = "x".repeat(600);
    sender.send("app-jobs", &large).is(201);
    assert!(admin.bodies("app-jobs").is_empty() && sender.get("usage")["queueBytes"].as_u64() > Some(600));
    // Usage is counted with a delay, so poll with an append to a missing stream. It stores nothing, and gets 402 if it
    // would exceed the storage quota and 404 otherwise.
    let probe = |status| {
        wait_for("the count", || {
            (admin.with("content-type", "text/plain").call("POST stream/a/s", &large).status == status).then_some(())
        })
    };
    probe(402);
    sender.send("app-jobs", &large).fails(403, "plan_limit");
    receiver.settle("app-jobs", "ack", &receiver.receive("app-jobs")).is(204);
    probe(404);
    admin.call("PATCH plans/p", json!({"requests_per_second": 1})).is(200);
    let limited =
        wait_for("the rate limit", || Some(sender.call("GET limits", "")).filter(|reply| reply.status != 200));
    assert!(limited.fails(429, "rate_limited")["retryable"] == true && limited.headers.contains_key("ratelimit"));

    for _ in 0..2 {
        admin.call("POST accounts", json!({"name": "b", "plan": "p"})).is(201);
        admin.call("POST spools?account=b", json!({"name": "s", "numReplicas": 1, "numSync": 0})).is(201);
        admin.call("PUT queues/q?account=b", "").is(201);
        admin.call("DELETE accounts/b", "").is(409);
        admin.call("DELETE queues/q?account=b", "").is(204);
        admin.call("DELETE accounts/b", "").is(200);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_moved_queue_keeps_its_dedup_keys_through_a_kill_and_both_kinds_of_backup() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let (api, to) = (Api::of(&server), json!({"spool": "new"}));
    let keyed = api.with("idempotency-key", "k");
    api.call("POST spools", json!({"name": "new", "numReplicas": 1, "numSync": 0})).is(201);
    api.call("PUT queues/q", json!({"dedupWindowSeconds": 600})).is(201);
    keyed.send("q", "acked").is(201);
    let task = format!("tasks/{}", string(&api.call("POST queues/q/move", &to).is(202)["id"]));
    api.send("q", "kept").is(201);
    api.settle("q", "ack", &api.receive("q")).is(204);
    server.kill();
    server.restart();
    api.until(&task, |task| task["state"] == "done");
    api.call("DELETE spools/new", "").fails(409, "spool_not_empty");

    let [online, offline] = ["online", "offline"].map(|name| folder.path().join(name));
    highwater(["backup", &api.url, text(&online)]).ok();
    server.kill();
    highwater(["backup", "--data", text(&server.data), text(&offline)]).ok();
    for backup in [online, offline] {
        server.data = backup.with_extension("restored");
        highwater(["backup", "verify", text(&backup)]).ok();
        highwater(["restore", text(&backup), "--data", text(&server.data)]).ok();
        server.restart();
        keyed.send("q", "acked").is(200);
        assert_eq!(api.bodies("q"), ["kept"]);
        assert_eq!(column(&api.get("spools/new")["history"], "possibleLoss").pop(), Some(true.into()));
        server.kill();
    }
}
