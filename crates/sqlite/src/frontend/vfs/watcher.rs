//! Watches all of a process's databases with a role, with one thread and one long poll for each server and key.

use crate::frontend::vfs::watched::Watched;
use crate::remote::handover::copies;
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use crate::sys::guard::lock;
use crate::sys::spawn::spawn;
use highwater_api::copies::{Cursor, Exchange, Intent, REPORTS_MAX, Report, Update, WAIT_MS_MAX};
use highwater_base::Random;
use highwater_disk::SystemRandom;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The pause after a failure. A new leader waits three seconds for the writers to report.
const RETRY: Duration = Duration::from_millis(500);
/// The time between attempts with a server that does not track copies.
const UNSUPPORTED_RETRY: Duration = Duration::from_secs(10);
/// How long an exit waits for the server.
const EXIT_TIMEOUT: Duration = Duration::from_millis(300);

pub(super) struct Watcher {
    id: u64,
    pub remote: RemoteStream,
    /// `None` once its thread has ended.
    databases: Mutex<Option<Vec<Arc<Watched>>>>,
}

impl Watcher {
    pub fn start(remote: RemoteStream, first: Arc<Watched>) -> Option<Arc<Self>> {
        let watcher = Arc::new(Self { id: SystemRandom.next_u64(), remote, databases: Mutex::new(Some(vec![first])) });
        let this = watcher.clone();
        let run = move || {
            drop(catch_unwind(AssertUnwindSafe(|| this.run())));
            this.close();
            this.remote.stream.client().rest();
        };
        spawn("highwater-watch", run).ok().map(|_| watcher)
    }

    pub fn is_running(&self) -> bool {
        lock(&self.databases).is_some()
    }

    /// Returns `false` if the watcher has ended.
    pub fn add(&self, database: &Arc<Watched>) -> bool {
        lock(&self.databases).as_mut().map(|databases| databases.push(database.clone())).is_some()
    }

    /// Tells the server that this process ends, so that the next writer need not wait for it.
    pub fn close(&self) {
        let databases = lock(&self.databases).take().unwrap_or_default();
        highwater_client::with_deadline(Instant::now() + EXIT_TIMEOUT, || {
            for databases in databases.chunks(REPORTS_MAX) {
                let reports = databases.iter().map(|database| database.leave()).collect();
                drop(copies::exchange(&self.remote, &self.request(reports, Vec::new(), 0)));
            }
        });
    }

    fn request(&self, reports: Vec<Report>, cursors: Vec<Cursor>, wait_ms: u64) -> Exchange {
        Exchange { host: copies::host_name(), watcher: Some(self.id), cursors, reports, wait_ms }
    }

    fn open_databases(&self) -> Option<Vec<Arc<Watched>>> {
        let mut databases = lock(&self.databases);
        databases.as_mut()?.retain(|database| !database.has_left());
        databases.take_if(|databases| databases.is_empty());
        databases.clone()
    }

    fn run(&self) {
        let mut cursors = Vec::new();
        let mut supported_at = Instant::now();
        // A last report that is lost would leave its copy listed as live.
        let mut last_reports = Vec::new();
        while let Some(databases) = self.open_databases() {
            let started = Instant::now();
            let mut reports = std::mem::take(&mut last_reports);
            reports.extend(databases.iter().filter_map(|database| database.next_report()));
            let result =
                if started < supported_at { Ok(None) } else { self.exchange(&reports, std::mem::take(&mut cursors)) };
            if !matches!(result, Ok(Some(_))) {
                databases.iter().for_each(|database| database.reset(result.as_ref().err()));
            }
            let is_prompt = match result {
                Ok(Some(update)) => {
                    let views: BTreeMap<_, _> = update.databases.iter().map(|view| (&view.path, view)).collect();
                    for database in &databases {
                        database.update(views.get(&database.identity.path).copied(), &update.lost);
                    }
                    cursors = update.cursors;
                    update.urgent && (update.lost.is_empty() || reports.is_empty())
                }
                Ok(None) => {
                    if started >= supported_at {
                        supported_at = started + UNSUPPORTED_RETRY;
                    }
                    databases.iter().for_each(|database| database.update(None, &[]));
                    false
                }
                Err(_) => {
                    last_reports.extend(
                        reports.into_iter().filter(|report| report.intent != Intent::Stay).rev().take(REPORTS_MAX),
                    );
                    false
                }
            };
            if !is_prompt {
                std::thread::sleep(RETRY.saturating_sub(started.elapsed()).max(self.remote.requested_pause()));
            }
        }
    }

    /// Sends the reports in as many requests as they need. Only the last one waits.
    fn exchange(&self, mut reports: &[Report], cursors: Vec<Cursor>) -> Result<Option<Update>, StreamError> {
        let mut all = Update { cursors, ..Update::default() };
        loop {
            let (first, rest) = reports.split_at(reports.len().min(REPORTS_MAX));
            let wait_ms = if rest.is_empty() && !all.urgent { WAIT_MS_MAX } else { 0 };
            let Some(update) = copies::exchange(&self.remote, &self.request(first.to_vec(), all.cursors, wait_ms))?
            else {
                return Ok(None);
            };
            all.cursors = update.cursors;
            all.urgent |= update.urgent;
            all.lost.extend(update.lost);
            all.databases.extend(update.databases);
            if rest.is_empty() {
                return Ok(Some(all));
            }
            reports = rest;
        }
    }
}
