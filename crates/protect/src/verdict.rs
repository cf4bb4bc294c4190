//! Decides whether a database is protected, for `db status`, `/healthz` and the metrics alike.
//!
//! "Protected" means that a restore would work now, and that the writer knows of nothing that would keep a commit from
//! its stream. Each function returns why not.

use crate::platform;
use crate::tree::Uncovered;
use highwater_base::Millis;
use highwater_client::code::Code;
use highwater_sqlite::capture::{Condition, Health};
use highwater_sqlite::engine::StatusRead;
use serde::Deserialize;
use std::path::Path;

/// What a running capture and a published status both show.
struct Facts {
    trouble: Option<Condition>,
    is_missing: bool,
    is_restorable: bool,
}

fn decide(facts: Facts) -> Option<Condition> {
    match facts {
        Facts { trouble: Some(trouble), .. } => Some(trouble),
        Facts { is_missing: true, .. } => {
            Some(Condition::coded(Code::DatabaseMissing, "the program has not created it yet"))
        }
        Facts { is_restorable: false, .. } => {
            Some(Condition::coded(Code::FirstUpload, "nothing can be restored until its first upload ends"))
        }
        Facts { .. } => None,
    }
}

pub(crate) fn of_running(health: Health) -> Option<Condition> {
    decide(Facts {
        trouble: health.cause,
        is_missing: health.is_missing,
        is_restorable: health.acknowledged_commit > 0,
    })
}

/// For a path of a directory that [is a gap](Uncovered::is_gap).
#[must_use]
pub fn of_gap(path: &Path, reason: Uncovered) -> Condition {
    Condition::coded(
        Code::Uncovered,
        format!("{} {}; protect it, or leave it out with --exclude", path.display(), reason.describe()),
    )
}

/// The fields of a database's status that the verdict needs. A status that lacks a section is an error.
#[derive(Debug, Deserialize)]
struct Published {
    commits: Commits,
    replication: Replication,
    ownership: Ownership,
    disk_error: Option<String>,
    /// `None` under the extension.
    capture: Option<Capture>,
}

#[derive(Debug, Deserialize)]
struct Commits {
    acknowledged: u64,
    pending: u64,
}

#[derive(Debug, Deserialize)]
struct Replication {
    condition: Option<String>,
    last_error: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Ownership {
    reason: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Capture {
    running: bool,
    gate_open_since_ms: Option<u64>,
    condition: Option<String>,
}

/// For a database that another process replicates, or none.
/// # Errors
/// The status lacks a field.
pub fn of_published(read: &StatusRead) -> serde_json::Result<Option<String>> {
    let status = Published::deserialize(&read.status)?;
    // It cannot say so itself, and the program goes on committing.
    if read.owner_lives && status.capture.is_some() && platform::is_suspended(read.pid) {
        return Ok(Some(format!("capture's process {} is suspended", read.pid)));
    }
    if let Some(since_ms) = status.capture.as_ref().and_then(|capture| capture.gate_open_since_ms) {
        let cause = status.trouble(read.owner_lives);
        return Ok(Some(Condition::of_open_gate(Millis(since_ms), status.commits.pending, cause).message));
    }
    // The extension binds a new database before it has a commit, and then nothing is missing from the stream.
    let is_restorable = status.commits.acknowledged > 0 || (status.capture.is_none() && status.commits.pending == 0);
    // The status keeps only the messages.
    let trouble = status.trouble(read.owner_lives).map(|message| Condition::with_message("other", message));
    Ok(decide(Facts { trouble, is_missing: false, is_restorable }).map(|condition| condition.message))
}

impl Published {
    fn trouble(&self, is_open: bool) -> Option<String> {
        if let Some(reason) = &self.ownership.reason {
            return Some(format!("stopped: {reason}"));
        }
        match &self.capture {
            Some(Capture { running: false, .. }) => return Some("capture is not running".to_owned()),
            Some(Capture { condition: Some(condition), .. }) => return Some(condition.clone()),
            _ => {}
        }
        if let Some(error) = &self.disk_error {
            return Some(error.clone());
        }
        let pending = self.commits.pending;
        match (&self.replication.condition, &self.replication.last_error) {
            _ if !is_open => {
                (pending > 0).then(|| format!("{pending} commit(s) are unsent, and no process is sending them"))
            }
            (Some(condition), Some(error)) => Some(format!("{condition}: {error}")),
            (condition, error) => condition.as_ref().or(error.as_ref()).cloned(),
        }
    }
}
