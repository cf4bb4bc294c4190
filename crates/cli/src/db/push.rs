//! `highwater db push`: sends a database's pending commits to its stream.

use super::disk;
use crate::exit::{self, Status};
use crate::output::{self, Progress};
use anyhow::Result;
use highwater_sqlite::push::{self, PushError, PushProgress, Pushed};
use highwater_sqlite::replicator::ConnectOptions;
use highwater_sqlite::replicator::SyncedError;
use serde_json::json;
use std::path::Path;
use std::time::Duration;

/// Sends the pending commits of `file`, and waits until the stream has them.
pub fn send(file: &Path, timeout_s: Option<u64>, client: ConnectOptions) -> Result<Pushed> {
    let mut progress = Progress::new("sending");
    let mut most = 0;
    let mut report = |at: &PushProgress| {
        most = most.max(at.pending_bytes);
        progress.set(most - at.pending_bytes, most);
    };
    let timeout = timeout_s.map(Duration::from_secs);
    let result = push::push_with(disk(), file, client, timeout, &mut report);
    drop(progress);
    match result {
        Err(PushError::Synced(SyncedError::Timeout { commits, waited_ms, trouble })) => {
            Err(exit::with(Status::Later, timeout_message(commits, waited_ms, &trouble)))
        }
        result => result.map_err(exit::of(PushError::code)),
    }
}

pub fn run(file: &Path, timeout_s: Option<u64>, client: ConnectOptions, json: bool) -> Result<()> {
    let pushed = send(file, timeout_s, client)?;
    if json {
        return output::json(&json!({
            "path": file, "commits": pushed.commits, "bytes": pushed.bytes, "commit": pushed.lsn,
            "followed": pushed.followed,
        }));
    }
    let sent = output::bytes(pushed.bytes);
    println!("{} commits ({sent}) sent; the stream holds commit {}", pushed.commits, pushed.lsn);
    if pushed.followed {
        println!("the stream has later data that this database did not write; another owner may have taken over");
    }
    Ok(())
}

/// The timeout message. Replication does not continue, because this process exits.
fn timeout_message(commits: u64, waited_ms: u64, trouble: &str) -> String {
    let why = if trouble.is_empty() { "no response yet" } else { trouble };
    format!(
        "synced_timeout: {commits} pending after {waited_ms} ms: {why}. They stay in the log; fix the cause and run \
         `highwater db push`"
    )
}
