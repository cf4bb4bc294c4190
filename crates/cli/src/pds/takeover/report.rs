//! The progress and the result of a takeover.

use crate::exit::{self, Status};
use crate::output;
use crate::pds::arguments::SkipArguments;
use anyhow::Result;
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

/// What only the takeover of a whole server has.
#[derive(Serialize)]
pub(super) struct NewServer {
    pub seq: u64,
    pub config: PathBuf,
}

#[derive(Default, Serialize)]
pub(super) struct Report {
    pub dry_run: bool,
    pub accounts: u64,
    pub records: u64,
    pub bad_records: u64,
    pub blobs: u64,
    pub missing_blobs: u64,
    pub sessions: u64,
    pub invites: u64,
    #[serde(flatten)]
    pub server: Option<NewServer>,
    pub dropped_settings: BTreeMap<String, String>,
    pub warnings: Vec<String>,
}

impl Report {
    /// Counts defects and returns them as warnings, or fails unless the operator accepts their loss.
    pub fn accept(&mut self, defects: Vec<String>, skip: SkipArguments) -> Result<Vec<String>> {
        if !defects.is_empty() && !skip.skip_bad_records {
            let message = format!("{}; --skip-bad-records takes the rest", defects.join("; "));
            return Err(exit::with(Status::Differs, message));
        }
        self.bad_records += defects.len() as u64;
        Ok(defects)
    }

    pub fn print(&self) {
        for (name, reason) in &self.dropped_settings {
            println!("not carried over: {}: {reason}", output::escape(name));
        }
        for warning in &self.warnings {
            println!("warning: {warning}");
        }
        let Self { accounts, records, blobs, sessions, invites, .. } = self;
        println!(
            "{accounts} accounts, {records} records, {blobs} blobs, {sessions} sessions and {invites} invite codes"
        );
        let Some(NewServer { seq, config }) = &self.server else { return };
        println!("The firehose continues after sequence number {seq}.");
        if self.dry_run {
            println!("This was a dry run, and nothing was kept.");
        } else {
            println!("Start the server with: highwater serve --config {}", config.display());
        }
    }
}
