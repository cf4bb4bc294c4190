//! Tests that each outbox row reaches its queue exactly once, across crashes, restores, fencing and failovers. The
//! *relay* is the SQLite extension's thread that sends the rows.

use super::proxy::Link;
use super::{Shop, create_tables, drained, held, jobs, matching_jobs, order, order_many, outbox_until};
use crate::fixture::{folder, highwater, text, wait_for};
use crate::lab::Lab;
use crate::queues::{Api, string};
use crate::session::{Session, bound};
use serde_json::json;

#[test]
#[first_tier(JobsFollowTransactions)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_relay_is_killed_after_each_step() {
    let (shop, mut session) = Shop::start();
    shop.proxy.set_streams(Link::Cut);
    order(&mut session, "jobs", "scanned");
    outbox_until(&shop.file, "a scan", |outbox| outbox["pending"] == 1);
    session.kill();

    shop.proxy.set_streams(Link::Up);
    shop.proxy.set_queues(Link::Cut);
    let mut session = Session::on(&shop.file);
    order(&mut session, "jobs", "replicated");
    session.synced(&shop.file);
    held(&shop.file, "unconfirmed");
    session.kill();
    assert!(jobs(&shop.api, "jobs").is_empty());

    shop.proxy.set_queues(Link::LosesResponses);
    let mut session = Session::on(&shop.file);
    wait_for("the jobs to be stored", || (jobs(&shop.api, "jobs").len() == 2).then_some(()));
    order(&mut session, "jobs", "behind them");
    session.kill();

    shop.proxy.set_queues(Link::Up);
    let mut session = Session::on(&shop.file);
    drained(&mut session, &shop.file);
    session.kill();

    std::fs::write(shop.folder.path().join("app.db-highwater/outbox"), "torn").expect("written");
    let mut session = Session::on(&shop.file);
    order(&mut session, "jobs", "last");
    drained(&mut session, &shop.file);
    shop.assert_matches("jobs", &["scanned", "replicated", "behind them", "last"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn processes_and_a_standby_relay_at_once_while_writers_are_killed() {
    let (shop, mut survivor) = Shop::start();
    let standby_file = shop.restore("standby.db");
    let mut standby = Session::on(&standby_file);
    survivor.all(&["PRAGMA busy_timeout = 20000"]);
    for round in 0..8 {
        let mut victim = Session::on(&shop.file);
        victim.all(&["PRAGMA busy_timeout = 20000"]);
        for step in 0..10 {
            order_many(&mut survivor, "jobs", &format!("s{round}-{step}-"), 15);
            order_many(&mut victim, "jobs", &format!("v{round}-{step}-"), 15);
        }
        victim.kill();
    }
    survivor.synced(&shop.file);
    assert_eq!(matching_jobs(&shop.api, &shop.url, "jobs").len(), 2_400);
    wait_for("the standby", || (standby.value("SELECT count(*) FROM orders") == 2_400).then_some(()));
    drained(&mut standby, &standby_file);
    assert_eq!(jobs(&shop.api, "jobs").len(), 2_400);
}

#[test]
#[first_tier(JobsFollowTransactions)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_commit_that_is_fenced_sends_nothing() {
    let (shop, mut old) = Shop::start();
    order(&mut old, "jobs", "replicated");
    drained(&mut old, &shop.file);
    shop.proxy.set_streams(Link::Cut);
    order(&mut old, "jobs", "discarded");
    outbox_until(&shop.file, "a scan", |outbox| outbox["pending"] == 1);

    let file = shop.folder.path().join("new.db");
    highwater(["db", "restore", &shop.server.url("shops/one"), text(&file)]).ok();
    let mut new = Session::on(&file);
    order(&mut new, "jobs", "new owner");
    drained(&mut new, &file);
    shop.proxy.set_streams(Link::Up);
    wait_for("the fence", || (old.status(&shop.file)["ownership"]["reason"] == "fenced").then_some(()));
    old.finish();
    shop.assert_matches("jobs", &["replicated", "new owner"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restored_copy_sends_unsent_rows_without_fencing() {
    let (shop, mut owner) = Shop::start();
    order(&mut owner, "jobs", "sent");
    drained(&mut owner, &shop.file);
    shop.proxy.set_queues(Link::Cut);
    order(&mut owner, "jobs", "left behind");
    owner.synced(&shop.file);
    let epoch = owner.status(&shop.file)["epoch"].clone();

    // The owner stays cut off from the queue, as if it were lost.
    let file = shop.folder.path().join("new.db");
    highwater(["db", "restore", &shop.server.url("shops/one"), text(&file)]).ok();
    let copy = Session::on(&file);
    shop.assert_matches("jobs", &["sent", "left behind"]);
    copy.finish();

    shop.proxy.set_queues(Link::Up);
    order(&mut owner, "jobs", "still the owner");
    drained(&mut owner, &shop.file);
    assert_eq!(owner.status(&shop.file)["epoch"], epoch);
    shop.assert_matches("jobs", &["sent", "left behind", "still the owner"]);
}

/// The queue has no dedup window, so only its watermark (the last outbox row that it accepted from this database) can
/// identify the retry as a duplicate.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_lost_response_outlasts_a_move_a_restart_and_a_purge() {
    let (mut shop, mut session) = Shop::start();
    shop.api.call("PATCH queues/jobs", json!({"dedupWindowSeconds": 0})).is(200);
    shop.proxy.set_queues(Link::LosesResponses);
    order(&mut session, "jobs", "once");
    wait_for("the job", || (jobs(&shop.api, "jobs") == ["once"]).then_some(()));
    shop.proxy.set_queues(Link::Cut);

    shop.api.call("POST spools", json!({"name": "new", "numReplicas": 1, "numSync": 0})).is(201);
    let task = shop.api.call("POST queues/jobs/move", json!({"spool": "new"})).is(202);
    shop.api.until(&format!("tasks/{}", string(&task["id"])), |task| task["state"] == "done");
    shop.server.kill();
    shop.server.restart();
    shop.assert_matches("jobs", &["once"]);
    shop.api.retried("POST queues/jobs/purge", json!({"clearDedup": true})).is(200);

    shop.proxy.set_queues(Link::Up);
    order(&mut session, "jobs", "next");
    drained(&mut session, &shop.file);
    assert_eq!(jobs(&shop.api, "jobs"), ["next"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn going_back_in_time_resends_nothing_and_sends_new_rows() {
    let (shop, mut session) = Shop::start();
    order(&mut session, "jobs", "early");
    drained(&mut session, &shop.file);
    let commit = session.status(&shop.file)["commits"]["logged"].to_string();
    order_many(&mut session, "jobs", "undone ", 2);
    session.finish();

    let earlier = shop.folder.path().join("earlier.db");
    highwater(["db", "restore", "--commit", &commit, &shop.url, text(&earlier)]).ok();
    std::fs::copy(&earlier, &shop.file).expect("copied");
    highwater(["db", "adopt", text(&shop.file)]).ok();
    let mut session = Session::on(&shop.file);
    order(&mut session, "jobs", "reuses a row ID");
    drained(&mut session, &shop.file);
    assert_eq!(jobs(&shop.api, "jobs"), ["early", "undone 1", "undone 2", "reuses a row ID"]);

    // The same file on a new stream starts its commit numbers again.
    highwater(["db", "bind", text(&earlier), &shop.server.url("shops/two")]).ok();
    let mut copy = Session::on(&earlier);
    order(&mut copy, "jobs", "from the copy");
    drained(&mut copy, &earlier);
    assert_eq!(jobs(&shop.api, "jobs")[4..], ["from the copy"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_streams_leader_and_the_spools_primary_fail_during_a_drain() {
    let folder = folder();
    let lab = Lab::start(folder.path());
    let api = Api::new(lab.url(1));
    api.retried("POST spools", json!({"name": "three", "numReplicas": 3, "numSync": 1})).is(201);
    api.retried("PUT queues/jobs", json!({"spool": "three"})).is(201);
    let file = bound(folder.path(), &lab.stream(1, "shops/one"));
    let mut session = Session::start(crate::session::PYTHON, "sqlite3", &[("HIGHWATER_NODES", &lab.urls.join(","))]);
    session.open("main", &crate::session::uri(&file)).expect("it opens");
    create_tables(&mut session);
    for victim in ["leader", "primary"] {
        let node = match victim {
            "leader" => lab.leader("shops/one"),
            _ => api.until("spools/three", |spool| spool["primary"].is_u64())["primary"].as_u64().expect("a node"),
        };
        order_many(&mut session, "jobs", &format!("before the {victim} "), 1_500);
        session.synced(&file);
        lab.act("kill", node);
        order_many(&mut session, "jobs", &format!("after the {victim} "), 500);
        drained(&mut session, &file);
        lab.act("start", node);
        lab.healthy();
    }
    assert_eq!(matching_jobs(&api, &lab.stream(1, "shops/one"), "jobs").len(), 4_000);
}
