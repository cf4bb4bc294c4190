//! `--metrics`: serves `/metrics` and `/healthz` for a running capture.

use crate::captures::Captures;
use crate::error::{Error, Result};
use crate::files::Running;
use crate::verdict;
use axum::Router;
use axum::http::{StatusCode, header};
use axum::routing::get;
use highwater_base::{Lock as _, Millis};
use highwater_client::code::{Code, Coded as _};
use highwater_sqlite::capture::{Condition, Health};
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// What the gates have held.
#[derive(Default)]
pub(crate) struct Waits {
    running: AtomicU64,
    ended: AtomicU64,
    failed: AtomicU64,
    microseconds: AtomicU64,
    /// Since when responses have passed whose commits may not be replicated.
    pub open_since: Mutex<Option<Millis>>,
}

/// One hold, which is counted when it is dropped.
pub(crate) struct Wait<'a> {
    waits: &'a Waits,
    started: Instant,
    pub is_reset: bool,
}

impl Waits {
    pub fn begin(&self) -> Wait<'_> {
        self.running.fetch_add(1, Relaxed);
        Wait { waits: self, started: Instant::now(), is_reset: false }
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.waits.running.fetch_sub(1, Relaxed);
        self.waits.ended.fetch_add(1, Relaxed);
        self.waits.failed.fetch_add(u64::from(self.is_reset), Relaxed);
        self.waits.microseconds.fetch_add(self.started.elapsed().as_micros() as u64, Relaxed);
    }
}

pub(crate) fn bind(address: SocketAddr) -> Result<TcpListener> {
    TcpListener::bind(address).map_err(Error::io(format!("--metrics cannot listen on {address}")))
}

pub(crate) fn serve(listener: TcpListener, captures: Arc<Captures>, waits: Arc<Waits>) -> Result<()> {
    let (checked, checked_waits) = (captures.clone(), waits.clone());
    let health = async move || match Summary::of(&checked, &checked_waits).first_problem {
        None => (StatusCode::OK, "protected\n".to_owned()),
        Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, format!("not protected: {problem}\n")),
    };
    let metrics = async move || {
        ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], Summary::of(&captures, &waits).render(&waits))
    };
    let router = Router::new().route("/healthz", get(health)).route("/metrics", get(metrics));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    listener.set_nonblocking(true)?;
    let listener = runtime.block_on(async { tokio::net::TcpListener::from_std(listener) })?;
    let serve = move || drop(runtime.block_on(axum::serve(listener, router).into_future()));
    std::thread::Builder::new().name("metrics".into()).spawn(serve).map_err(Error::no_thread)?;
    Ok(())
}

/// Sums over all databases, so that the number of series does not grow with them.
#[derive(Default)]
struct Summary {
    databases: usize,
    asleep: usize,
    files: u64,
    pending_files: u64,
    pending_commits: u64,
    oldest_pending_s: f64,
    /// The number of databases with each condition.
    conditions: BTreeMap<Code, u64>,
    first_problem: Option<String>,
}

impl Summary {
    fn of(captures: &Captures, waits: &Waits) -> Self {
        let (mut list, view) = (captures.list(), captures.view());
        let mut summary = Self { databases: list.len(), asleep: view.asleep, ..Self::default() };
        let overtaken = captures.overtaken_replacement(&list);
        // Like an empty file of the directory, it is not a database yet.
        list.retain(|it| {
            !(it.name.is_in_directory() && it.capture.has_no_commit() && it.capture.health().cause.is_none())
        });
        (summary.files, summary.pending_files) = captures.files.as_ref().map(Running::counts).unwrap_or_default();
        if let Some(failure) = view.failure.or(view.postponed) {
            summary.add(Condition::of(&failure));
        } else if list.is_empty() && summary.files == 0 {
            summary.add(Condition::coded(Code::DatabaseMissing, "the directory has no database"));
        }
        // The condition of a database that has left explains why its successor waits.
        for database in captures.list_left() {
            let health = database.capture.health();
            if health.pending_commits > 0 {
                summary.add_database(&database.name.file, &health, health.cause.clone());
            }
        }
        for database in list {
            let health = database.capture.health();
            summary.add_database(&database.name.file, &health, verdict::of_health(health.clone()));
        }
        for condition in
            [captures.links.check(), view.gap, overtaken, captures.files.as_ref().and_then(Running::condition)]
                .into_iter()
                .flatten()
        {
            summary.add(condition);
        }
        if let Some(since) = *waits.open_since.locked() {
            let cause = summary.first_problem.take();
            summary.add(Condition::of_open_gate(since, summary.pending_commits, cause));
        }
        summary
    }

    fn add_database(&mut self, file: &Path, health: &Health, condition: Option<Condition>) {
        self.pending_commits += health.pending_commits;
        self.oldest_pending_s = self.oldest_pending_s.max(health.oldest_pending.as_secs_f64());
        if let Some(mut condition) = condition {
            condition.message = format!("{}: {}", file.display(), condition.message);
            self.add(condition);
        }
    }

    fn add(&mut self, condition: Condition) {
        *self.conditions.entry(condition.kind()).or_default() += 1;
        // A file's name must not begin a line of the response.
        self.first_problem.get_or_insert_with(|| condition.message.replace(char::is_control, " "));
    }

    fn render(&self, waits: &Waits) -> String {
        let count = |counter: &AtomicU64| counter.load(Relaxed) as f64;
        let open_since_s = waits.open_since.locked().map_or(0, |since| since.0 / 1_000);
        let series = [
            ("protected", "1 while every database is protected", f64::from(self.conditions.is_empty())),
            ("databases", "Databases that are captured", self.databases as f64),
            ("idle_databases", "Those that sleep until one of their files changes", self.asleep as f64),
            ("pending_commits", "Captured commits that the stream lacks", self.pending_commits as f64),
            ("oldest_pending_seconds", "The age of the oldest of them", self.oldest_pending_s),
            (
                "full_comparisons_total",
                "Reads of a whole database, because no log named its changes",
                highwater_sqlite::capture::full_comparisons() as f64,
            ),
            ("files", "Other paths that are stored, with --files", self.files as f64),
            ("pending_files", "Paths whose latest contents are not", self.pending_files as f64),
            ("gate_held", "Responses that the gate holds now", count(&waits.running)),
            (
                "gate_open_since_seconds",
                "The Unix time since which it has let responses pass, or 0",
                open_since_s as f64,
            ),
            ("gate_waits_total", "Waits of the gate that have ended", count(&waits.ended)),
            ("gate_wait_seconds_total", "Their total time", count(&waits.microseconds) / 1e6),
            ("gate_resets_total", "Those that ended with a reset", count(&waits.failed)),
        ];
        let heading = |name: &str, help: &str| {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            format!("# HELP highwater_capture_{name} {help}.\n# TYPE highwater_capture_{name} {kind}\n")
        };
        let mut text = String::new();
        for (name, help, value) in series {
            text += &format!("{}highwater_capture_{name} {value}\n", heading(name, help));
        }
        text += &heading("conditions", "Databases that are not being replicated, by cause");
        for (code, databases) in &self.conditions {
            text += &format!("highwater_capture_conditions{{condition=\"{code}\"}} {databases}\n");
        }
        text
    }
}
