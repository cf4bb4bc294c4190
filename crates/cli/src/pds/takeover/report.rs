//! The progress and the result of a takeover.

use crate::output;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Progress {
    what: &'static str,
    total: u64,
    shown: Instant,
}

impl Progress {
    pub fn new(what: &'static str, total: u64) -> Self {
        Self { what, total, shown: Instant::now() }
    }

    pub fn show(&mut self, done: u64) {
        if self.shown.elapsed() >= PROGRESS_INTERVAL {
            eprintln!("{}: {done} of {}", self.what, self.total);
            self.shown = Instant::now();
        }
    }
}

#[derive(Default, Serialize)]
pub(super) struct Report {
    pub dry_run: bool,
    pub accounts: u64,
    pub records: u64,
    pub blobs: u64,
    pub missing_blobs: u64,
    pub sessions: u64,
    pub invites: u64,
    pub seq: u64,
    pub config: PathBuf,
    pub dropped_settings: BTreeMap<String, String>,
    pub warnings: Vec<String>,
}

impl Report {
    pub fn print(&self) {
        for (name, reason) in &self.dropped_settings {
            println!("not carried over: {}: {reason}", output::escape(name));
        }
        for warning in &self.warnings {
            println!("warning: {warning}");
        }
        let Self { accounts, records, blobs, sessions, invites, seq, .. } = self;
        println!(
            "{accounts} accounts, {records} records, {blobs} blobs, {sessions} sessions and {invites} invite codes"
        );
        println!("The firehose continues after sequence number {seq}.");
        if self.dry_run {
            println!("This was a dry run, and nothing was kept.");
        } else {
            println!("Start the server with: highwater serve --config {}", self.config.display());
        }
    }
}
