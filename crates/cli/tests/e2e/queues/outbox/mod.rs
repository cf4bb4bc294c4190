//! End-to-end tests of the outbox, a SQLite table whose rows become queue messages once their commit is replicated.
//!
//! The fixture is a shop that enqueues one job for each order, so a queue's jobs must equal the orders in a database
//! restored from the server.

mod branches;
mod faults;
mod pending;
mod proxy;
mod rejoin;
mod rollback;
mod table;

use super::{Api, column, string};
use crate::content::stock;
use crate::fixture::{Server, folder, highwater, text, wait_for};
use crate::session::{Session, bound};
use proxy::Proxy;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// A server behind a proxy, with the queue `jobs` and a database.
struct Shop {
    folder: tempfile::TempDir,
    server: Server,
    api: Api,
    proxy: Proxy,
    url: String,
    file: PathBuf,
}

impl Shop {
    fn start() -> (Self, Session) {
        let folder = folder();
        let server = Server::start(folder.path());
        let api = Api::of(&server);
        api.retried("PUT queues/jobs", "{}").is(201);
        let proxy = Proxy::to(server.port);
        let url = format!("http://127.0.0.1:{}/v1/stream/shops/one", proxy.port);
        let file = bound(folder.path(), &url);
        let mut session = Session::on(&file);
        create_tables(&mut session);
        session.synced(&file);
        (Self { folder, server, api, proxy, url, file }, session)
    }

    /// Restores the database as a standby, on a machine of its own.
    fn restore(&self, name: &str) -> PathBuf {
        let file = self.folder.path().join(name);
        highwater(["db", "restore", &self.url, text(&file)]).ok();
        file
    }

    #[track_caller]
    fn assert_matches(&self, queue: &str, expected: &[&str]) {
        assert_eq!(matching_jobs(&self.api, &self.server.url("shops/one"), queue), expected);
    }
}

/// A trigger enqueues the job of each order, as an application in any language could.
fn create_tables(session: &mut Session) {
    session.all(&[
        "SELECT highwater_create_outbox()",
        "CREATE TABLE orders (queue, name)",
        "CREATE TRIGGER receipt AFTER INSERT ON orders
         BEGIN INSERT INTO highwater_outbox (queue, body) VALUES (NEW.queue, NEW.name); END",
    ]);
}

#[track_caller]
fn order(session: &mut Session, queue: &str, name: &str) {
    session.all(&[&format!("INSERT INTO orders VALUES ('{queue}', '{name}')")]);
}

#[track_caller]
fn order_many(session: &mut Session, queue: &str, prefix: &str, count: usize) {
    let numbers = format!("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})");
    session.all(&[&format!("{numbers} INSERT INTO orders SELECT '{queue}', '{prefix}' || i FROM n")]);
}

fn messages(api: &Api, queue: &str) -> Vec<Value> {
    let mut messages = Vec::new();
    let mut cursor = json!("0");
    while let Some(from) = cursor.as_str() {
        let page = api.get(&format!("queues/{queue}/messages?cursor={from}"));
        messages.extend(page["messages"].as_array().expect("an array").iter().cloned());
        cursor = page["cursor"].clone();
    }
    messages
}

fn jobs(api: &Api, queue: &str) -> Vec<String> {
    messages(api, queue).iter().map(|message| string(&message["body"]).to_owned()).collect()
}

/// Waits until the queue has a job for each order in the stream, and checks that it has no other.
#[track_caller]
fn matching_jobs(api: &Api, url: &str, queue: &str) -> Vec<String> {
    let folder = folder();
    let copy = folder.path().join("copy.db");
    highwater(["db", "restore", "--detached", url, text(&copy)]).ok();
    let orders = stock(&copy, &format!("SELECT name FROM orders WHERE queue = '{queue}' ORDER BY rowid"));
    let orders = Vec::from_iter(orders.lines());
    let jobs = wait_for("a job for each order", || Some(jobs(api, queue)).filter(|jobs| jobs.len() >= orders.len()));
    assert_eq!(jobs, orders);
    jobs
}

/// Waits for a status of the outbox, as `db status` reads it from outside.
#[track_caller]
fn outbox_until(file: &Path, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    wait_for(what, || Some(highwater(["db", "status", text(file), "--json"]).json()["outbox"].take()).filter(&holds))
}

/// Waits until the outbox status reports `condition` as the reason why a queue's rows are held back.
#[track_caller]
fn held(file: &Path, condition: &str) -> Value {
    outbox_until(file, condition, |outbox| {
        outbox.is_object() && column(&outbox["queues"], "condition").contains(&condition.into())
    })
}

/// Waits until every row so far is confirmed.
#[track_caller]
fn drained(session: &mut Session, file: &Path) {
    session.synced(file);
    let newest = session.value("SELECT stamp FROM highwater_outbox ORDER BY id DESC LIMIT 1");
    // The status cannot tell an empty outbox from one that is not scanned yet.
    wait_for("the outbox to drain", || {
        let state = std::fs::read_to_string(format!("{}-highwater/outbox", file.display())).ok()?;
        let state: Value = serde_json::from_str(state.lines().next()?.split_once(' ')?.1).ok()?;
        let stamp = &state["machine"]["newest"]["stamp"];
        let is_scanned = newest == format!("{}:{}", stamp["source"].as_str()?, stamp["commit"]);
        (is_scanned && state["machine"]["backlogs"] == json!({})).then_some(())
    });
}
