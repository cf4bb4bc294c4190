//! Tests the guarantees of `docs/queues/replication.md` on a real cluster.
//!
//! A spool is a replicated store for queues. It has `numReplicas` copies (replicas), of which one is the primary, and
//! `numSync` other copies confirm each write. Each test spool holds a queue of the same name.

use super::{Api, Reply, column, string};
use crate::cluster::corrupt;
use crate::fixture::{folder, highwater, program, text, wait_for};
use crate::lab::Lab;
use highwater_client::queue::NewMessage;
use highwater_client::{Client, Options, Queues};
use serde_json::{Value, json};
use std::thread;

/// `numReplicas` and `numSync`.
pub(super) const PAIRS: [(usize, usize); 7] = [(1, 0), (2, 0), (2, 1), (3, 0), (3, 1), (3, 2), (5, 2)];

pub(super) struct Spool {
    api: Api,
    pub name: String,
    sync: usize,
    /// The nodes that hold a replica, starting with the initial primary.
    nodes: Vec<u64>,
}

impl Spool {
    /// Creates a spool and stores the message "first". Then moves its replicas to the first `replicas` of `nodes`,
    /// which must lose nothing.
    pub fn new(api: &Api, (replicas, sync): (usize, usize), nodes: &[u64]) -> Self {
        let (name, nodes) = (format!("r{replicas}-s{sync}-on{}", nodes[0]), &nodes[..replicas]);
        api.retried("POST spools", json!({"name": name, "numReplicas": replicas, "numSync": sync})).is(201);
        api.retried(&format!("PUT queues/{name}"), json!({"spool": name, "dedupWindowSeconds": 600})).is(201);
        let spool = Self { api: api.clone(), name, sync, nodes: nodes.to_vec() };
        spool.confirmed(&spool.send("first", 30));
        let holders =
            |status: &Value| Vec::from_iter(column(&status["copies"], "node").iter().filter_map(Value::as_u64));
        let held = holders(&spool.caught_up());
        for (from, to) in
            held.iter().filter(|node| !nodes.contains(node)).zip(nodes.iter().filter(|node| !held.contains(node)))
        {
            spool.operate(&format!("copies/{from}/replace"), json!({"to": to}));
            spool.until(|status| !holders(status).contains(from));
        }
        spool.hand_over(nodes[0]);
        assert!(!spool.reports_loss() && spool.bodies() == ["first"]);
        spool
    }

    fn operate(&self, action: &str, body: Value) {
        self.api.retried(&format!("POST admin/spools/{}/{action}", self.name), body).is(202);
    }

    fn hand_over(&self, to: u64) {
        self.caught_up();
        self.operate("handover", json!({"to": to}));
        self.until(|status| status["primary"] == to);
        self.caught_up();
    }

    pub fn until(&self, holds: impl Fn(&Value) -> bool) -> Value {
        self.api.until(&format!("spools/{}", self.name), holds)
    }

    fn caught_up(&self) -> Value {
        let all =
            |status: &Value, field, value: Value| column(&status["copies"], field) == vec![value; self.nodes.len()];
        self.until(|status| {
            status["writable"] == true && all(status, "state", "active".into()) && all(status, "lag", 0.into())
        })
    }

    pub fn reports_loss(&self) -> bool {
        column(&self.until(|_| true)["history"], "possibleLoss").contains(&true.into())
    }

    /// The body is also the dedup key.
    pub fn send(&self, body: &str, wait: u32) -> Reply {
        self.api.with("prefer", &format!("wait={wait}")).with("idempotency-key", body).send(&self.name, body)
    }

    pub fn bodies(&self) -> Vec<Value> {
        self.api.bodies(&self.name)
    }

    #[track_caller]
    pub fn confirmed(&self, reply: &Reply) {
        let of = self.nodes.len();
        assert!(matches!(reply.status, 201 | 204), "{reply:?}");
        assert!(
            (self.sync + 1..=of)
                .any(|synced| reply.headers["highwater-durability"] == format!("synced={synced}, of={of}")),
            "{reply:?}"
        );
    }
}

pub(super) fn parallel<T: Send, R: Send>(items: impl IntoIterator<Item = T>, run: impl Fn(T) -> R + Sync) -> Vec<R> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(items.into_iter().map(|item| scope.spawn(|| run(item))));
        threads.into_iter().map(|thread| thread.join().expect("the case passes")).collect()
    })
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn every_pair_keeps_its_promises_when_its_primary_or_a_copy_is_killed() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &["--nodes", "5"], &[]);
    let api = Api::new(lab.url(1));
    let cases =
        PAIRS.iter().map(|pair| (*pair, [5, 4, 3, 2, 1])).chain(PAIRS[1..].iter().map(|pair| (*pair, [4, 5, 3, 2, 1])));
    let spools = parallel(cases, |(pair, nodes)| Spool::new(&api, pair, &nodes));
    let leases = parallel(&spools, |spool| api.receive(&spool.name));
    parallel(&spools, |spool| spool.confirmed(&spool.send("last", 30)));
    lab.act("kill", 5);

    let waits = |spool: &Spool| spool.nodes.len() < spool.sync + 2;
    parallel(spools.iter().zip(&leases), |(spool, old)| {
        let (name, lost_primary) = (&spool.name, spool.nodes[0] == 5);
        if spool.nodes.len() == 1 {
            spool.until(|status| status["state"] == "waiting_for_copies");
            api.call(&format!("POST queues/{name}/messages"), json!({"body": "never"})).fails(503, "no_primary");
            return assert_eq!(
                api.get(&format!("queues?prefix={name}"))["queues"],
                json!([{"name": name, "spool": name}])
            );
        }
        let status =
            spool.until(|status| status["state"] == "serving" && status["haveCopies"] == spool.nodes.len() - 1);
        assert_eq!(status["writable"], !waits(spool), "{status}");
        assert_eq!(spool.reports_loss(), lost_primary && spool.sync == 0, "{status}");
        api.settle(name, if lost_primary { "ack" } else { "release" }, old).is(if lost_primary { 410 } else { 204 });
        let again = api.receive(name);
        assert!(again["body"] == "first" && again["attempts"] == 1, "{again}");
        if waits(spool) {
            assert_eq!(spool.send("during", 1).fails(504, "operation_unconfirmed")["retry"], "same_key");
            api.with("prefer", "wait=1").settle(name, "ack", &again).fails(504, "operation_unconfirmed");
        } else {
            spool.confirmed(&spool.send("during", 30));
            spool.confirmed(&api.settle(name, "ack", &again));
        }
    });

    thread::scope(|scope| {
        scope.spawn(|| parallel(&spools[1..], |spool| spool.confirmed(&spool.send("waiting", 60))));
        for spool in spools[1..].iter().filter(|spool| waits(spool)) {
            api.until(&format!("queues/{}/stats", spool.name), |stats| stats["waitingWrites"] == 3);
        }
        lab.act("start", 5);
    });
    assert_eq!(spools[0].bodies(), ["first", "last"]);
    parallel(&spools[1..], |spool| {
        spool.caught_up();
        spool.send("during", 30).is(200);
        spool.hand_over(5);
        for bodies in lab.urls.iter().map(|url| Api::new(url).bodies(&spool.name)) {
            assert!(
                bodies == ["last", "during", "waiting"] || spool.reports_loss() && bodies == ["during", "waiting"],
                "{}: {bodies:?}",
                spool.name
            );
        }
    });
}

#[test]
#[first_tier(SendsAreDurable)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_write_is_on_enough_disks_at_its_response_and_survives_losing_num_sync_of_them() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &["--nodes", "5"], &[]);
    let api = Api::new(lab.url(1));
    let spools = parallel(PAIRS, |pair| Spool::new(&api, pair, &[3, 4, 5, 2, 1]));
    let both = |action| parallel([4, 5], |node| lab.act(action, node));
    both("pause");
    parallel(&spools, |spool| {
        let (mark, running) =
            (format!("mark-{}", spool.name), Vec::from_iter((1..=3).filter(|node| spool.nodes.contains(node))));
        if running.len() <= spool.sync {
            return drop(spool.send(&mark, 1).fails(504, "operation_unconfirmed"));
        }
        spool.confirmed(&spool.send(&mark, 30));
        let holds = |node: &u64| {
            program("grep")
                .args(["-rqF", &mark, text(&lab.data(*node).join("wal"))])
                .status()
                .expect("grep runs")
                .success()
        };
        assert_eq!(Vec::from_iter((1..=5).filter(holds)), running, "{mark}");
    });
    both("resume");

    let [.., one_sync, all_sync, five] = &spools[..] else { unreachable!() };
    parallel([one_sync, all_sync, five], |spool| spool.hand_over(4));
    parallel([all_sync, five], |spool| spool.confirmed(&spool.send("last", 30)));
    // Otherwise the second node could still take part in an election.
    lab.act("pause", 5);
    both("wipe");
    parallel([all_sync, five], |spool| assert!(spool.bodies()[2..] == ["last"] && !spool.reports_loss()));
    five.confirmed(&five.send("after", 30));
    // Both copies that confirmed a write may be gone, so only an operator can decide.
    let problem = api.call(&format!("GET queues/{}", one_sync.name), "").fails(503, "no_primary");
    assert!(string(&problem["detail"]).contains("waiting_for_copies: 1 of 2"), "{problem}");
    lab.run(1, &["spool", "promote", &one_sync.name, "--accept-loss"]).ok();
    assert!(one_sync.bodies()[0] == "first" && one_sync.reports_loss());

    both("start");
    parallel(&spools[1..], |spool| {
        let before = spool.bodies();
        spool.hand_over(4);
        assert_eq!(spool.bodies(), before, "the replaced node has everything");
    });
}

#[test]
#[first_tier(SendsAreDurable)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn lost_asynchronous_writes_can_be_exported_and_the_client_repeats_only_keyed_sends() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &["--nodes", "2", "--witnesses", "1"], &[]);
    let api = Api::new(lab.url(3));
    let [lossy, safe] = [(2, 0), (2, 1)].map(|pair| Spool::new(&api, pair, &[2, 1]));
    lab.act("kill", 1);
    // Returns once the control group has a leader again.
    api.retried("POST plans", json!({"name": "p"}));
    let mut client = Queues::new(Client::new(Options::default()).expect("a client"), lab.url(3));
    // The retries must outlast a slow restart.
    client.retry_for = 2 * crate::fixture::WAIT_TIMEOUT;
    let keyed = NewMessage { key: Some("k".to_owned()), ..NewMessage::new("keyed") };
    thread::scope(|scope| {
        scope.spawn(|| client.send(&safe.name, &[keyed]).expect("a retry succeeds"));
        lab.run(1, &["queue", "send", "--nodes", lab.url(3), &safe.name, "plain"]).fails(1, &["outcome is unknown"]);
        lab.act("start", 1);
    });
    let bodies = safe.bodies();
    assert!(bodies.len() == 3 && bodies.contains(&"plain".into()), "{bodies:?}");

    lab.act("kill", 1);
    lossy.confirmed(&lossy.send("lost", 30));
    lab.act("kill", 2);
    lab.act("start", 1);
    assert!(lossy.bodies() == ["first"] && lossy.reports_loss());
    lab.act("start", 2);
    let kept = wait_for("the diverged copy", || lab.data(2).join("divergent").read_dir().ok()?.next()?.ok()).path();
    lossy.caught_up();
    highwater(["spool", "export-lost", text(&lab.data(2).join("store"))]).fails(1, &["not a diverged copy"]);
    for line in highwater(["spool", "export-lost", text(&kept)]).ok().lines() {
        let line: Value = serde_json::from_str(line).expect("JSON");
        api.retried(&format!("POST queues/{}/messages", string(&line["queue"])), &line["message"]);
    }
    assert_eq!(lossy.bodies(), ["first", "lost"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn lost_writes_before_a_corrupt_wal_record_can_be_exported() {
    assert_eq!(export_after_corrupt_wal(&["lost", "unreadable", "later"]), ["first", "lost"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_copy_is_kept_even_if_its_first_lost_write_is_corrupt() {
    assert_eq!(export_after_corrupt_wal(&["unreadable", "later"]), ["first"]);
}

/// Loses these messages in a failover, corrupts "unreadable" in the old primary's WAL, and returns what it exports.
fn export_after_corrupt_wal(lost: &[&str]) -> Vec<Value> {
    let folder = folder();
    let lab = Lab::with(folder.path(), &["--nodes", "2", "--witnesses", "1"], &["--groups", "1"]);
    let spool = Spool::new(&Api::new(lab.url(3)), (2, 0), &[2, 1]);
    lab.act("kill", 1);
    // Returns once the control group has a leader again.
    spool.api.retried("POST plans", json!({"name": "p"}));
    spool.until(|status| status["writable"] == true);
    for body in lost {
        spool.confirmed(&spool.send(body, 30));
    }
    lab.act("kill", 2);
    lab.act("start", 1);
    assert!(spool.bodies() == ["first"] && spool.reports_loss());

    assert!(corrupt(&lab.data(2).join("wal"), b"unreadable") > 0);
    lab.act("start", 2);
    let kept = wait_for("the diverged copy", || lab.data(2).join("divergent").read_dir().ok()?.next()?.ok()).path();
    spool.caught_up();
    let exported = highwater(["spool", "export-lost", text(&kept)]).ok();
    let body = |line: &str| serde_json::from_str::<Value>(line).expect("JSON")["message"]["body"].clone();
    exported.lines().map(body).collect()
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_moved_spool_is_healthy_only_once_its_old_copy_has_left() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &["--nodes", "3"], &["--groups", "1"]);
    let spool = Spool::new(&Api::new(lab.url(1)), (2, 1), &[1, 2]);
    for (from, to) in [(2, 3), (3, 2), (2, 3)] {
        spool.operate(&format!("copies/{from}/replace"), json!({"to": to}));
        let summary = wait_for("the move", || {
            let status = spool.api.get("admin/cluster");
            let summary = status["spools"].as_array()?.iter().find(|summary| summary["name"] == spool.name)?;
            (summary["healthy"] == true && summary["copies"] != json!([1, from])).then(|| summary.clone())
        });
        assert_eq!(summary["copies"], json!([1, to]));
        assert_eq!(column(&summary["replicas"], "node"), [1, to]);
    }
}

#[test]
#[first_tier(SendsAreDurable)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn corruption_in_an_only_copy_names_the_message_and_ends_with_its_deletion() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &["--nodes", "3"], &["--groups", "1"]);
    let spool = Spool::new(&Api::new(lab.url(1)), (1, 0), &[1]);
    let name = &spool.name;
    // A chunk of messages is freed only once it is full.
    spool.confirmed(&spool.api.send(name, &"x".repeat(64 << 10)));
    // The move puts the messages into a data file.
    spool.operate("copies/1/replace", json!({"to": 2}));
    spool.until(|status| status["primary"] == 2 && column(&status["copies"], "node") == [2]);
    lab.healthy();
    assert!(corrupt(&lab.data(2).join("store"), b"first") > 0);

    let problem = spool.api.call(&format!("POST queues/{name}/receive"), json!({})).fails(500, "data_corrupt");
    assert!(string(&problem["detail"]).ends_with("in message 1"), "{problem}");
    let reported = format!("spool {name} is corrupt on node 2");
    wait_for("the report", || {
        let status = String::from_utf8(lab.run(1, &["cluster", "status"]).stdout).expect("text");
        status.contains(&reported).then_some(())
    });
    for id in ["1", "2"] {
        lab.run(1, &["queue", "delete-message", name, id]).ok();
    }
    lab.healthy();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_last_primary_delivers_without_a_majority_only_where_the_queue_allows_it() {
    let folder = folder();
    // The witness has no vote. It is there to be restarted without current keys.
    let mut lab = Lab::with(folder.path(), &["--nodes", "3", "--witnesses", "1"], &["--groups", "1"]);
    let key = lab.run(1, &["key", "create", "--scopes", "admin"]).ok().trim().to_owned();
    let api = Api::new(lab.url(1)).with("authorization", &format!("Bearer {key}"));
    lab.key = Some(key);
    let spool = Spool::new(&api, (3, 1), &[1, 2, 3]);
    api.retried("PUT queues/open", json!({"spool": spool.name, "receiveWithoutMajority": true})).is(201);
    for body in ["one", "two"] {
        api.send("open", body).is(201);
    }
    let held = api.receive("open");
    lab.healthy();
    parallel([2, 3], |node| lab.act("kill", node));
    spool.until(|status| status["primary"].is_null());

    api.call("POST queues/open/extend", json!({"lease": held["lease"], "leaseSeconds": 900})).is(200);
    let second = api.receive("open");
    assert_eq!(second["body"], "two");
    assert_eq!(api.get("queues/open/stats")["leased"], 2);
    api.settle("open", "release", &second).is(204);

    lab.act("kill", 4);
    lab.act("start", 4);
    let stale = Api { url: lab.url(4).to_owned(), ..api.clone() };
    assert_eq!(stale.receive("open")["body"], "two");
    // A worker creates its queue when it starts.
    parallel([&api, &stale], |api| {
        api.call("PUT queues/open", json!({})).is(200);
        api.call("PUT queues/open", json!({"receiveWithoutMajority": true, "retakeSeconds": 0})).is(200);
        api.call("PUT queues/open", json!({"leaseSeconds": 7})).is(409);
    });
    let strict = format!("POST queues/{}/receive", spool.name);
    let anonymous = Api::new(lab.url(4));
    let rejected = [
        (&api, strict.as_str(), json!({})),
        (&api, "POST queues/open/messages", json!({"body": "never"})),
        (&api, "POST queues/open/ack", json!({"lease": held["lease"]})),
        (&stale, strict.as_str(), json!({})),
        (&stale, "POST queues/open/settle", json!({"operations": [{"op": "ack", "lease": held["lease"]}]})),
        (&anonymous, "POST queues/open/receive", json!({})),
        (&anonymous, "PUT queues/open", json!({})),
        (&stale, "PUT queues/open", json!({"retakeSeconds": 5})),
        (&stale, "PUT queues/new", json!({})),
    ];
    parallel(rejected, |(api, line, body)| api.call(line, body).is(503));

    // The others elect a successor while node 1 is cut off. It stops when it learns of that.
    lab.act("cut", 1);
    parallel([2, 3], |node| lab.act("start", node));
    let majority = Api { url: lab.url(2).to_owned(), ..api.clone() };
    let again = majority.receive("open");
    majority.settle("open", "ack", &again).is(204);
    api.settle("open", "release", &held).is(204);
    let repeated = api.receive("open");
    assert_eq!([&again["body"], &repeated["body"]], ["one", "one"], "an acked message is repeated");
    lab.act("heal", 1);
    wait_for("the old epoch to end", || {
        let extended = api.call("POST queues/open/extend", json!({"lease": repeated["lease"], "leaseSeconds": 900}));
        (extended.status == 410).then_some(())
    });
    assert_eq!(api.bodies("open"), ["two"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn plans_set_the_default_spool_and_a_flipped_bit_in_one_copy_loses_nothing() {
    let folder = folder();
    let lab = Lab::start(folder.path());
    let api = Api::new(lab.url(1));
    for (replicas, sync) in [(1, 0), (2, 0), (3, 1)] {
        api.call("POST plans", json!({"name": replicas.to_string(), "replicas": replicas})).is(201);
        api.call("POST accounts", json!({"name": replicas.to_string(), "plan": replicas.to_string()})).is(201);
        let path = format!("spools?account={replicas}");
        let columns =
            |listed: &Value| json!(["name", "numReplicas", "numSync"].map(|field| column(&listed["spools"], field)));
        assert_eq!(columns(&api.get(&path)), json!([["default"], [replicas], [sync]]));
        api.call(&format!("PATCH plans/{replicas}"), json!({"replicas": 2})).is(200);
        api.call(&format!("POST {path}"), json!({"name": "s", "numReplicas": 3, "numSync": 0}))
            .fails(403, "plan_limit");
        // The default spool follows its plan upwards only.
        api.until(&path, |listed| columns(listed) == json!([["default"], [replicas.max(2)], [sync]]));
    }

    let spool = Spool::new(&api, (3, 1), &[3, 2, 1]);
    ["precious", "last"].iter().for_each(|body| spool.confirmed(&spool.send(body, 30)));
    let log = || std::fs::read_to_string(lab.data(3).with_extension("log")).expect("a log");
    // The first rebuild puts the message into a data file for the second.
    for part in ["wal", "store"] {
        lab.act("kill", 3);
        assert!(corrupt(&lab.data(3).join(part), b"precious") > 0, "{part}");
        let before = log().len();
        lab.act("start", 3);
        wait_for("a rebuild", || {
            let read = api.call(&format!("GET queues/{}/messages", spool.name), "");
            assert!(
                read.status >= 500 || column(&read.body["messages"], "key") == ["first", "precious", "last"],
                "{read:?}"
            );
            log()[before..].contains("replica_installed").then_some(())
        });
        lab.healthy();
        spool.hand_over(3);
        assert!(spool.bodies() == ["first", "precious", "last"] && !spool.reports_loss());
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn long_poll_keeps_its_deadline_across_a_failover() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &["--nodes", "3"], &["--groups", "1"]);
    let api = Api::new(lab.url(2));
    let spool = Spool::new(&api, (3, 1), &[1, 2, 3]);
    api.settle(&spool.name, "ack", &api.receive(&spool.name)).is(204);
    let began = std::time::Instant::now();
    thread::scope(|scope| {
        let poll = scope.spawn(|| api.call(&format!("POST queues/{}/receive", spool.name), json!({"waitSeconds": 14})));
        thread::sleep(std::time::Duration::from_secs(7));
        lab.act("kill", 1);
        assert!([200, 503].contains(&poll.join().expect("a response").status));
    });
    assert!(began.elapsed().as_secs() < 21, "the wait began again at the failover");
}
