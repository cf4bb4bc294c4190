//! Tests the outbox table: which rows it accepts, what reaches the queue, and when rows are held back or pruned. The
//! *relay* is the SQLite extension's thread that sends the rows.

use super::proxy::Link;
use super::{Shop, column, drained, held, jobs, messages, order, order_many, outbox_until};
use crate::content::{SHELL, assert_integrity, stock};
use crate::fixture::{
    ProcessOutput, Server, WAIT_TIMEOUT, copy_folder, extension, folder, highwater, program, text, wait_for,
};
use crate::queues::Api;
use crate::session::{PYTHON, Session, bound, uri};
use serde_json::json;
use std::path::Path;
use std::time::{Duration, Instant};

#[test]
#[first_tier(JobsFollowTransactions)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_job_follows_its_transaction_and_its_savepoint() {
    let (shop, mut session) = Shop::start();
    for statement in ["BEGIN", "rolled back", "ROLLBACK", "BEGIN", "kept", "SAVEPOINT s", "undone", "ROLLBACK TO s"] {
        if statement.starts_with(char::is_uppercase) {
            session.all(&[statement]);
        } else {
            order(&mut session, "jobs", statement);
        }
    }
    order(&mut session, "jobs", "also kept");
    session.all(&["COMMIT"]);
    session.finish();
    assert_eq!(jobs(&shop.api, "jobs"), ["kept", "also kept"], "the exit waits for the relay");
    shop.assert_matches("jobs", &["kept", "also kept"]);
    assert_integrity(&shop.file);
    let stock_insert = ["INSERT INTO highwater_outbox (queue, body) VALUES ('jobs', 'x')"];
    let ran = ProcessOutput::of(program(SHELL).arg(&shop.file).args(stock_insert), b"");
    assert!(ran.status != 0 && ran.stderr.contains("highwater_"), "{}", ran.stderr);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn every_option_reaches_the_queue() {
    let (shop, mut session) = Shop::start();
    shop.api.call("PUT queues/keyed", json!({"dedupWindowSeconds": 600})).is(201);
    session.all(&[
        "PRAGMA trusted_schema = OFF",
        r#"INSERT INTO highwater_outbox (queue, body, "key", "group", priority, attributes, ttl_seconds)
           VALUES ('keyed', 'tëxt' || char(0, 10), 'k', 'g', 7, '{"a": "b"}', 600)"#,
        "INSERT INTO highwater_outbox (queue, body, delay_seconds) VALUES ('keyed', x'00ff', 599.5)",
        "INSERT INTO highwater_outbox (queue, body, not_before) VALUES ('keyed', 42, datetime('now', '+1 day'))",
        "INSERT INTO highwater_outbox (queue, body, not_before) VALUES ('keyed', '', unixepoch() + 600.5)",
        "INSERT INTO highwater_outbox (queue, body, not_before) VALUES ('keyed', x'', '1969-01-01T00:00:00+01:00')",
        "INSERT INTO highwater_outbox (queue, body) VALUES ('jobs', zeroblob(1048576)), ('jobs', printf('%.*c', 1048576, char(1)))",
    ]);
    drained(&mut session, &shop.file);
    let found = json!(messages(&shop.api, "keyed"));
    assert_eq!(column(&found, "body"), ["tëxt\0\n", "AP8=", "42", "", ""]);
    assert_eq!(column(&found, "encoding"), ["text", "base64", "text", "text", "base64"]);
    assert_eq!(column(&found, "state"), ["ready", "delayed", "delayed", "delayed", "ready"]);
    let first = &found[0];
    assert_eq!(
        json!([first["key"], first["group"], first["priority"], first["attributes"]]),
        json!(["k", "g", 7, {"a": "b"}])
    );
    assert_eq!(first["origin"]["sequence"][1], 1);
    assert_eq!(jobs(&shop.api, "jobs").len(), 2);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_bad_message_fails_its_own_statement() {
    let (shop, mut session) = Shop::start();
    session.all(&["BEGIN"]);
    order(&mut session, "jobs", "before");
    let many_attributes = json!(serde_json::Map::from_iter((0..17).map(|n| (n.to_string(), json!("")))));
    let many_attributes = format!("'{many_attributes}'");
    for (name, value, reason) in [
        ("queue", "NULL", "queue must"),
        ("queue", "'a/b'", "queue must"),
        ("body", "NULL", "body must"),
        ("body", "CAST(x'ff' AS TEXT)", "body must"),
        ("body", "zeroblob(1048577)", "at most 1048576 bytes, not 1048577"),
        ("key", "''", "key must"),
        ("group", "printf('%.129c', 'g')", "group must"),
        ("priority", "10", "priority must"),
        ("delay_seconds", "-1", "delay_seconds must"),
        ("not_before", "'tomorrow'", "not_before must"),
        ("not_before", "datetime('now', '+15 days')", "14 days"),
        ("ttl_seconds", "0", "ttl_seconds must"),
        ("attributes", r#"'{"a": 1}'"#, "JSON object of strings"),
        ("attributes", &many_attributes, "at most 16"),
        ("stamp", "printf('%032d:99', 1)", "stamp must"),
        ("id", "-5", "id must"),
    ] {
        let mut columns = std::collections::BTreeMap::from([("queue", "'jobs'"), ("body", "'bad'")]);
        columns.insert(name, value);
        let names = Vec::from_iter(columns.keys().map(|name| format!("\"{name}\""))).join(", ");
        let values = Vec::from_iter(columns.into_values()).join(", ");
        let failed = session.run(&format!("INSERT OR IGNORE INTO highwater_outbox ({names}) VALUES ({values})"));
        let failed = failed.expect_err(value);
        assert!(failed.name == "SQLITE_CONSTRAINT" && failed.message.contains(reason), "{value}: {failed:?}");
    }
    let failed = session.run("UPDATE highwater_outbox SET body = 'changed'").expect_err("rows are fixed");
    assert!(failed.message.contains("cannot be changed"), "{failed:?}");
    order(&mut session, "jobs", "after");
    session.all(&["COMMIT"]);
    drained(&mut session, &shop.file);
    shop.assert_matches("jobs", &["before", "after"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn only_a_bound_main_database_takes_rows() {
    let (shop, mut session) = Shop::start();
    let other = shop.folder.path().join("other.db");
    highwater(["db", "bind", text(&other), &shop.server.url("shops/other")]).ok();
    let mut attaching = Session::on(&other);
    attaching.all(&[
        "CREATE TABLE t (n)",
        &format!("ATTACH '{}' AS shop", uri(&shop.file)),
        "BEGIN",
        "INSERT INTO t VALUES (1)",
    ]);
    let failed = attaching.run("INSERT INTO shop.orders VALUES ('jobs', 'attached')").expect_err("not main");
    assert!(failed.message.contains("only the main database"), "{failed:?}");

    session.open("main", ":memory:").expect("it opens");
    let failed = session.run("SELECT highwater_create_outbox()").expect_err("not bound");
    assert!(failed.message.starts_with("not_bound"), "{failed:?}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_held_queue_holds_only_its_own_rows_and_sent_rows_are_pruned() {
    let (shop, mut session) = Shop::start();
    shop.api.call("PUT queues/small", json!({"maxMessages": 3})).is(201);
    shop.api.call("PUT queues/deleted", "{}").is(201);
    shop.api.call("DELETE queues/deleted", "").is(204);
    order_many(&mut session, "deleted", "d", 600);
    order_many(&mut session, "small", "s", 5);
    for round in 0..4 {
        order_many(&mut session, "jobs", &format!("{round}-"), 1_000);
        session.synced(&shop.file);
        outbox_until(&shop.file, "the other rows to be sent", |outbox| outbox["pending"] == 602);
    }
    assert_eq!(super::matching_jobs(&shop.api, &shop.url, "jobs").len(), 4_000);
    order_until_pruned(&shop, &mut session, "queue = 'jobs' AND body != 'later'");

    // `jobs` is listed too while its last row is in flight.
    let outbox = outbox_until(&shop.file, "only the held queues", |outbox| {
        outbox.is_object() && column(&outbox["queues"], "condition") == ["queue_not_found", "queue_full"]
    });
    assert_eq!(column(&outbox["queues"], "pending"), [600, 2]);
    assert_eq!(column(&outbox["queues"], "oldest_id"), [1, 604]);
    assert!(outbox["oldest_age_ms"].is_u64(), "{outbox}");
    let shown = highwater(["db", "status", text(&shop.file)]).ok();
    assert!(shown.contains("deleted: 600 pending, the oldest for") && shown.contains("queue_not_found"), "{shown}");
    wait_for("a notice", || {
        let notices = session.value("SELECT highwater_notices(0)").to_string();
        notices.contains("outbox messages for the queue deleted are held (queue_not_found").then_some(())
    });

    shop.api.call("PUT queues/deleted", "{}").is(201);
    shop.api.call("PATCH queues/small", json!({"maxMessages": 10})).is(200);
    assert_eq!(super::matching_jobs(&shop.api, &shop.url, "deleted").len(), 600);
    shop.assert_matches("small", &["s1", "s2", "s3", "s4", "s5"]);
    order_until_pruned(&shop, &mut session, "body != 'later'");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_row_above_max_bytes_is_delivered_in_its_turn() {
    let (shop, mut session) = Shop::start();
    shop.api.call("PUT queues/small", json!({"maxBytes": 1_000})).is(201);
    let large = "x".repeat(5_000);
    for name in ["before", &large, "after"] {
        order(&mut session, "small", name);
    }
    outbox_until(&shop.file, "only the last row to wait", |outbox| outbox["queues"][0]["oldest_id"] == 3);
    assert_eq!(jobs(&shop.api, "small"), ["before", &large]);
    highwater(["queue", "purge", "--yes", "small", "--url", &format!(":{}", shop.server.port)]).ok();
    wait_for("the last row", || (jobs(&shop.api, "small") == ["after"]).then_some(()));
}

/// Sent rows stay for up to 20 s, and then each insert deletes some.
fn order_until_pruned(shop: &Shop, session: &mut Session, condition: &str) {
    let started = Instant::now();
    while session.value(&format!("SELECT count(*) FROM highwater_outbox WHERE {condition}")) != 0 {
        assert!(started.elapsed() < 4 * WAIT_TIMEOUT, "rows with {condition} are left");
        order(session, "jobs", "later");
        session.synced(&shop.file);
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_backup_under_load_has_a_job_for_each_order() {
    let (shop, mut session) = Shop::start();
    let backup = shop.folder.path().join("backup");
    let server_url = format!("http://127.0.0.1:{}", shop.server.port);
    std::thread::scope(|scope| {
        let backing_up = scope.spawn(|| highwater(["backup", &server_url, text(&backup)]).ok());
        for number in (0..).take_while(|_| !backing_up.is_finished()) {
            order(&mut session, "jobs", &number.to_string());
            session.synced(&shop.file);
        }
    });

    let elsewhere = folder();
    let mut server = Server::new(elsewhere.path());
    highwater(["restore", text(&backup), "--data", text(&server.data)]).ok();
    server.restart();
    let (url, file) = (server.url("shops/one"), elsewhere.path().join("app.db"));
    highwater(["db", "restore", &url, text(&file)]).ok();
    let mut restored = Session::on(&file);
    order(&mut restored, "jobs", "after the restore");
    drained(&mut restored, &file);
    super::matching_jobs(&Api::of(&server), &url, "jobs");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_key_without_the_send_scope_holds_the_rows_until_it_is_replaced() {
    let folder = folder();
    let mut server = Server::new(folder.path());
    let new_key = |scopes: &str| {
        highwater(["key", "create", "--data", text(&server.data), "--scopes", scopes]).ok().trim().to_owned()
    };
    let (admin, without_send) = (new_key("admin"), new_key("create,append,read"));
    let with_send = new_key("create,append,read,send");
    server.restart();
    let api = Api::of(&server).with("authorization", &format!("Bearer {admin}"));
    api.retried("PUT queues/jobs", "{}").is(201);
    let (token, file) = (folder.path().join("token"), folder.path().join("app.db"));
    std::fs::write(&token, without_send).expect("written");
    let mut bind = program(env!("CARGO_BIN_EXE_highwater"));
    ProcessOutput::of(
        bind.env("HIGHWATER_TOKEN", &admin).args(["db", "bind", text(&file), &server.url("shops/one")]),
        b"",
    )
    .ok();
    let mut session = Session::start(PYTHON, "sqlite3", &[("HIGHWATER_TOKEN_FILE", text(&token))]);
    session.open("main", &uri(&file)).expect("it opens");
    super::create_tables(&mut session);
    order(&mut session, "jobs", "waits");
    held(&file, "forbidden");
    std::fs::write(&token, with_send).expect("written");
    wait_for("the job", || (jobs(&api, "jobs") == ["waits"]).then_some(()));
}

/// The next rows reuse the IDs of the deleted ones.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn deleting_rows_cancels_them_and_no_others() {
    let (shop, mut session) = Shop::start();
    order_many(&mut session, "jobs", "first ", 3);
    drained(&mut session, &shop.file);
    shop.proxy.set_queues(Link::Cut);
    order_many(&mut session, "jobs", "cancelled ", 3);
    held(&shop.file, "unconfirmed");
    session.all(&["BEGIN", "DELETE FROM highwater_outbox", "DELETE FROM orders WHERE name LIKE 'cancelled%'"]);
    order_many(&mut session, "jobs", "second ", 8);
    session.all(&["COMMIT", "VACUUM"]);
    outbox_until(&shop.file, "a new scan", |outbox| outbox["pending"] == 8);
    shop.proxy.set_queues(Link::Up);
    drained(&mut session, &shop.file);
    assert_eq!(super::matching_jobs(&shop.api, &shop.url, "jobs").len(), 11);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_database_that_never_enqueues_has_no_relay_and_no_table() {
    let folder = folder();
    let server = Server::start(folder.path());
    let file = bound(folder.path(), &server.url("shops/one"));
    let mut session = Session::on(&file);
    // Enough tables for a schema of several levels.
    for table in 0..300 {
        session.all(&[&format!("CREATE TABLE table_with_a_rather_long_name_{table} (first_column, second_column)")]);
    }
    session.finish();
    let threads = |session: &Session| {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", session.pid())).expect("it runs").flatten();
        String::from_iter(tasks.filter_map(|task| std::fs::read_to_string(task.path().join("comm")).ok()))
    };
    let mut session = Session::on(&file);
    session.all(&["INSERT INTO table_with_a_rather_long_name_0 VALUES (1, 2)"]);
    session.synced(&file);
    // As an exit does, this starts the relay if there is anything to scan.
    assert_eq!(session.value("SELECT highwater_notices(1)"), "[]");
    assert!(!threads(&session).contains("highwater-relay"));
    assert_eq!(session.status(&file)["outbox"], json!(null));
    assert_eq!(session.value("SELECT count(*) FROM sqlite_schema WHERE name LIKE 'highwater%'"), 0);

    session
        .all(&["SELECT highwater_create_outbox()", "INSERT INTO highwater_outbox (queue, body) VALUES ('late', 'x')"]);
    wait_for("the thread", || threads(&session).contains("highwater-relay").then_some(()));
    session.finish();
    let api = Api::of(&server);
    api.retried("PUT queues/late", "{}").is(201);
    let load = format!(".load {}", text(&extension()));
    ProcessOutput::of(program(SHELL).args([":memory:", &load, &format!(".open {}", uri(&file))]), b"").ok();
    assert_eq!(jobs(&api, "late"), ["x"], "opening the database is enough");
}

/// `HIGHWATER_GOLDEN=write` creates the files of a new version. Existing files are never rewritten.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_released_table_and_state_still_work() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sqlite/golden/outbox-1");
    let (shop, mut session) = Shop::start();
    if std::env::var_os("HIGHWATER_GOLDEN").is_some() && !golden.exists() {
        order(&mut session, "jobs", "sent");
        order(&mut session, "missing", "held");
        held(&shop.file, "queue_not_found");
        session.finish();
        std::fs::create_dir_all(&golden).expect("made");
        std::fs::copy(&shop.file, golden.join("app.db")).expect("copied");
        std::fs::copy(shop.folder.path().join("app.db-highwater/outbox"), golden.join("outbox")).expect("copied");
    }
    let copy = shop.folder.path().join("golden");
    copy_folder(&golden, &copy);
    let file = copy.join("app.db");
    let source = stock(&file, "SELECT substr(stamp, 1, 32) FROM highwater_outbox LIMIT 1");
    let state = std::fs::read(copy.join("outbox")).expect("readable");
    let machine = highwater_sqlite::outbox::state::decode(source.trim(), &state).expect("version 1");
    assert_eq!(machine.backlogs()["missing"].rows, 1);

    let url = shop.server.url("shops/golden");
    highwater(["db", "bind", text(&file), &url]).ok();
    shop.api.call("PUT queues/missing", "{}").is(201);
    let mut session = Session::on(&file);
    order(&mut session, "missing", "new");
    drained(&mut session, &file);
    assert_eq!(super::matching_jobs(&shop.api, &url, "missing"), ["held", "new"]);
}
