//! Benchmarks the outbox: what a job adds to a commit, how soon it is delivered, and how fast a backlog drains.
//!
//! The outbox is a table in a replicated SQLite database. A relay thread sends its rows (jobs) to a queue.

use crate::cell::Row;
use crate::daemon::retry;
use crate::database::bind;
use crate::nodes::{Nodes, Setup, Workload};
use crate::process::Usage;
use crate::quantiles::Quantiles;
use anyhow::{Result, ensure};
use highwater_client::queue::{self, Method, NewMessage, Receive, Settle};
use highwater_client::{Client, Options, Queues};
use rusqlite::{Connection, OpenFlags};
use serde_json::json;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const QUEUE: &str = "jobs";
const BODY_BYTES: usize = 100;
const BACKLOG_JOBS: usize = 100_000;
/// Each side of a comparison runs this many times, in turns.
const ROUNDS: u32 = 5;

const TABLES: &str = "CREATE TABLE orders (id INTEGER PRIMARY KEY, item TEXT);
    CREATE TABLE receipts (id INTEGER PRIMARY KEY, queue TEXT, body TEXT)";
const ORDER: &str = "INSERT INTO orders (item) VALUES (?1)";
const PLAIN_ROW: &str = "INSERT INTO receipts (queue, body) VALUES ('jobs', ?1)";
const JOB: &str = "INSERT INTO highwater_outbox (queue, body) VALUES ('jobs', ?1)";

pub const TABLE: [Workload; 5] = [
    // This runs first, because the relay threads of the other benchmarks outlive them for a moment.
    ("a database that never enqueues", "synchronous=NORMAL on both sides", never_enqueues),
    ("commit with a job, NORMAL", "synchronous=NORMAL on both sides", |setup| commits(setup, "normal")),
    ("commit with a job, FULL", "synchronous=FULL on both sides", |setup| commits(setup, "full")),
    ("commit to delivery", "synchronous=NORMAL; the server syncs before every response", delivery),
    ("draining 100,000 jobs of 100 B", "the server syncs before every response", drain),
];

/// One node, and a database with an outbox.
struct Fixture<'a> {
    connection: Connection,
    path: PathBuf,
    queues: Queues,
    _nodes: Nodes<'a>,
}

impl<'a> Fixture<'a> {
    fn start(setup: Setup<'a>, synchronous: &str) -> Result<Self> {
        let fixture = Self::without_outbox(setup, synchronous)?;
        fixture.connection.query_row("SELECT highwater_create_outbox()", [], |_| Ok(()))?;
        Ok(fixture)
    }

    fn without_outbox(setup: Setup<'a>, synchronous: &str) -> Result<Self> {
        let nodes = Nodes::start(setup, 1)?;
        let server = format!("http://{}", nodes.all[0].address);
        let path = setup.directory.join("shop.db");
        let connection = bind(&path, &format!("{server}/v1/stream/bench/shop"))?;
        connection.pragma_update(None, "synchronous", synchronous)?;
        connection.execute_batch(TABLES)?;
        let queues = Queues::new(Client::new(Options::default())?, &server);
        Ok(Self { connection, path, queues, _nodes: nodes })
    }

    fn create_queue(&self) -> Result<()> {
        retry(|| Ok(self.queues.request(Method::PUT, &queue::path(QUEUE, ""), &json!({}))?)).map(drop)
    }

    fn commit(&self, second_insert: &str, body: &str) -> Result<()> {
        commit(&self.connection, second_insert, body)
    }

    fn synced(&self) -> Result<()> {
        let mut query = self.connection.prepare_cached("SELECT highwater_synced(?1, 60000)")?;
        Ok(query.query_row([self.path.to_string_lossy()], |_| Ok(()))?)
    }

    fn stored(&self) -> Result<u64> {
        Ok(self.queues.get(&queue::path(QUEUE, "/stats"))?["ready"].as_u64().unwrap_or(0))
    }

    /// Waits until the queue has this many messages, and calls `sample` meanwhile.
    fn await_stored(&self, count: u64, mut sample: impl FnMut() -> Result<()>) -> Result<()> {
        let started = Instant::now();
        while self.stored()? < count {
            ensure!(started.elapsed() < Duration::from_secs(120), "the outbox does not drain");
            sample()?;
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    fn receive_and_ack(&self) -> Result<Instant> {
        let messages = self.queues.receive(QUEUE, &Receive { wait_seconds: 10, ..Receive::default() })?;
        let received = Instant::now();
        ensure!(messages.len() == 1, "the job did not arrive");
        self.queues.settle(QUEUE, &[&messages[0].lease], &Settle::Ack)?;
        Ok(received)
    }
}

/// Commits an order and one more row.
fn commit(connection: &Connection, second_insert: &str, body: &str) -> Result<()> {
    for (sql, parameter) in [("BEGIN", None), (ORDER, Some(body)), (second_insert, Some(body)), ("COMMIT", None)] {
        connection.prepare_cached(sql)?.execute(rusqlite::params_from_iter(parameter))?;
    }
    Ok(())
}

/// The number of commits in one round.
fn run_round(setup: Setup, connection: &Connection, second_insert: &str) -> Result<u64> {
    let body = "x".repeat(BODY_BYTES);
    let started = Instant::now();
    let mut count = 0;
    while started.elapsed() < setup.duration / ROUNDS {
        commit(connection, second_insert, &body)?;
        count += 1;
    }
    Ok(count)
}

fn relay_threads() -> Result<usize> {
    let is_relay = |task: &std::fs::DirEntry| {
        std::fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name.starts_with("highwater-relay"))
    };
    Ok(std::fs::read_dir("/proc/self/task")?.flatten().filter(is_relay).count())
}

/// Measures a database that does not use the outbox. The feature cannot be compiled out, so the commit rate is compared
/// with stock SQLite's, against the target for all commits.
fn never_enqueues(setup: Setup) -> Result<Vec<Row>> {
    let fixture = Fixture::without_outbox(setup, "normal")?;
    let stock = Connection::open_with_flags_and_vfs(setup.directory.join("stock.db"), OpenFlags::default(), c"unix")?;
    stock.execute_batch(&format!("PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; {TABLES}"))?;
    let mut stock_commits = 0;
    let mut commits = 0;
    let mut threads = 0;
    for _ in 0..ROUNDS {
        stock_commits += run_round(setup, &stock, PLAIN_ROW)?;
        commits += run_round(setup, &fixture.connection, PLAIN_ROW)?;
        fixture.synced()?;
        threads = relay_threads()?.max(threads);
    }
    let added = "SELECT count(*) FROM sqlite_schema WHERE name NOT IN ('orders', 'receipts')";
    let added: i64 = fixture.connection.query_row(added, [], |row| row.get(0))?;
    Ok(vec![
        Row::at_most("relay threads", threads as f64, 0.0, "0"),
        Row::at_most("added tables and triggers", added as f64, 0.0, "0"),
        Row::measured("commits", commits as f64 / setup.duration.as_secs_f64(), "/s"),
        Row::at_least("rate / stock SQLite's", commits as f64 / stock_commits as f64, 0.9, "≥ 0.9"),
    ])
}

/// Compares commits that add a job with commits that add a plain row. The relay sends the jobs meanwhile, on the same
/// cores.
fn commits(setup: Setup, synchronous: &str) -> Result<Vec<Row>> {
    let fixture = Fixture::start(setup, synchronous)?;
    fixture.create_queue()?;
    let run = |second_insert: &str| {
        let count = run_round(setup, &fixture.connection, second_insert)?;
        fixture.synced().map(|()| count)
    };
    let mut plain = 0;
    let mut with_job = 0;
    for _ in 0..ROUNDS {
        plain += run(PLAIN_ROW)?;
        with_job += run(JOB)?;
        fixture.await_stored(with_job, || Ok(()))?;
    }
    let rows: i64 = fixture.connection.query_row("SELECT count(*) FROM highwater_outbox", [], |row| row.get(0))?;
    let seconds = setup.duration.as_secs_f64();
    Ok(vec![
        Row::measured("with a second plain insert", plain as f64 / seconds, "/s"),
        Row::measured("with a job", with_job as f64 / seconds, "/s"),
        Row::at_least("job / plain", with_job as f64 / plain as f64, 0.8, "≥ 0.8"),
        Row::measured("rows left in the outbox", rows as f64, ""),
    ])
}

/// Compares the outbox with what an application would do by hand: commit, wait for replication, and send.
fn delivery(setup: Setup) -> Result<Vec<Row>> {
    let fixture = Fixture::start(setup, "normal")?;
    fixture.create_queue()?;
    let body = "x".repeat(BODY_BYTES);
    let mut by_hand = Quantiles::recorder();
    let mut outbox = Quantiles::recorder();
    let started = Instant::now();
    while started.elapsed() < setup.duration {
        let begun = Instant::now();
        fixture.commit(PLAIN_ROW, &body)?;
        fixture.synced()?;
        fixture.queues.send(QUEUE, &[NewMessage::new(body.as_str())])?;
        by_hand.record(begun.elapsed());
        fixture.receive_and_ack()?;

        let begun = Instant::now();
        fixture.commit(JOB, &body)?;
        outbox.record(fixture.receive_and_ack()? - begun);
    }
    let by_hand = by_hand.finish();
    let outbox = outbox.finish();
    Ok(vec![
        Row::measured("commit, synced() and a send, p50", by_hand.p50, "µs"),
        Row::measured("commit to delivery, p50", outbox.p50, "µs"),
        Row::measured("commit to delivery, p99", outbox.p99, "µs"),
        Row::at_most("p50 / that of commit, synced() and a send", outbox.p50 / by_hand.p50, 2.0, "≤ 2"),
    ])
}

/// Builds a backlog of jobs while their queue does not exist, then creates the queue. Measures from reopening the
/// database until the queue has them all.
fn drain(setup: Setup) -> Result<Vec<Row>> {
    let mut fixture = Fixture::start(setup, "normal")?;
    let jobs = setup.scaled(BACKLOG_JOBS);
    let body = "x".repeat(BODY_BYTES);
    for _ in 0..jobs {
        fixture.commit(JOB, &body)?;
    }
    fixture.synced()?;
    fixture.connection = Connection::open_in_memory()?;
    let path = fixture.path.to_string_lossy();
    let detached: bool = fixture.connection.query_row("SELECT highwater_detach(?1)", [path], |row| row.get(0))?;
    ensure!(detached, "the database is still open");
    fixture.create_queue()?;

    let started = Instant::now();
    fixture.connection = Connection::open_with_flags_and_vfs(&fixture.path, OpenFlags::default(), c"highwater")?;
    let mut peak_bytes = 0;
    fixture.await_stored(jobs as u64, || {
        peak_bytes = Usage::of(std::process::id())?.memory_bytes.max(peak_bytes);
        Ok(())
    })?;
    let rate = jobs as f64 / started.elapsed().as_secs_f64();
    Ok(vec![
        Row::at_least("jobs per second", rate, 20_000.0, "≥ 20,000"),
        Row::at_most("anonymous memory of the process, MiB", peak_bytes as f64 / f64::from(1 << 20), 64.0, "< 64"),
    ])
}
