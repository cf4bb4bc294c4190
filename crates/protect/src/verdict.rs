//! Decides whether a database is protected, for `db status`, `/healthz` and the metrics alike.
//!
//! "Protected" means that a restore would work now, and that the writer knows of nothing that would keep a commit from
//! its stream. Each function returns why not.

use crate::member::Database;
use crate::platform;
use crate::tree::Uncovered;
use highwater_base::Millis;
use highwater_client::code::Code;
use highwater_sqlite::capture::{Condition, Health};
use highwater_sqlite::engine::StatusRead;
use highwater_sqlite::engine::status_page::Status;
use serde::Deserialize as _;
use std::path::Path;

pub(crate) fn of_health(health: Health) -> Option<Condition> {
    if health.cause.is_some() {
        health.cause
    } else if health.is_missing {
        Some(Condition::coded(Code::DatabaseMissing, "the program has not created it yet"))
    } else if !health.is_restorable() {
        Some(Condition::coded(Code::FirstUpload, "nothing can be restored until its first upload ends"))
    } else {
        None
    }
}

/// For a path of a directory that [is a gap](Uncovered::is_gap).
#[must_use]
pub fn of_gap(path: &Path, reason: Uncovered) -> Condition {
    Condition::coded(
        Code::Uncovered,
        format!("{} {}; protect it, or leave it out with --exclude", path.display(), reason.describe()),
    )
}

/// For a database that another process replicates, or none. `is_open` says which.
#[must_use]
pub fn of_status(status: &Status, is_open: bool) -> Option<Condition> {
    let health = Health::of(status, is_open);
    let Some(capture) = &status.capture else { return of_health(health) };
    // A suspended process cannot report itself, and the program goes on committing.
    if is_open
        && let Some(pid) = status.pid
        && platform::is_suspended(pid)
    {
        return Some(Condition::verbatim(Code::NotCaptured, format!("capture's process {pid} is suspended")));
    }
    match capture.gate_open_since_ms {
        Some(since_ms) => Some(Condition::of_open_gate(Millis(since_ms), health.pending_commits, health.condition)),
        None => of_health(health),
    }
}

/// Like [`of_status`], for the status as JSON.
/// # Errors
/// The status lacks a field.
pub fn of_published(read: &StatusRead) -> serde_json::Result<Option<String>> {
    let mut status = Status::deserialize(&read.status)?;
    status.pid = Some(read.pid);
    Ok(of_status(&status, read.owner_lives).map(|condition| condition.message))
}

pub(crate) fn of_replacement(name: &str) -> Condition {
    Condition::coded(Code::FirstUpload, format!("the file that has replaced {name} is not replicated yet"))
}

/// A restore would bring such a database back, because its deletion may yet turn out to be a mistake.
pub(crate) fn of_lingering(database: &Database, has_catalog: bool) -> Condition {
    // A stop closes the database, and a catalog then records its deletion.
    let remedy = if has_catalog {
        format!("`{}` gives a copy", database.restore_command(database.capture.logged_commit()))
    } else {
        "start again, which restores it".to_owned()
    };
    let text = format!(
        "{} was deleted or renamed while it was open. That takes effect once the program closes it, and a commit to \
         it stops the program. If it was a mistake, {remedy}",
        database.name.file.display()
    );
    Condition::coded(Code::FileReplaced, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_client::code::Coded as _;
    use serde_json::json;

    #[test]
    fn each_reason_in_a_status_ends_protection() {
        let healthy = json!({
            "commits": { "acknowledged": 1, "pending": 0 },
            "replication": { "condition": null, "last_error": null },
            "ownership": { "reason": null },
            "disk_error": null,
            "capture": { "running": true, "condition": null, "gate_open_since_ms": null },
        });
        let reasons = [
            ("/commits/pending", json!(1), None),
            ("/commits/acknowledged", json!(0), Some(Code::FirstUpload)),
            ("/replication/condition", json!("retrying"), Some(Code::Retrying)),
            ("/replication/condition", json!("of_a_later_release"), Some(Code::Other)),
            ("/replication/last_error", json!("text"), Some(Code::Local)),
            ("/ownership/reason", json!("fenced"), Some(Code::Fenced)),
            ("/disk_error", json!("disk_full: text"), Some(Code::DiskFull)),
            ("/capture/running", json!(false), Some(Code::NotCaptured)),
            ("/capture/condition", json!("wal_elsewhere: text"), Some(Code::WalElsewhere)),
            ("/capture/gate_open_since_ms", json!(0), Some(Code::GateOpen)),
        ];
        for (field, value, expected) in reasons {
            let mut page = healthy.clone();
            *page.pointer_mut(field).unwrap() = value;
            let verdict = of_status(&Status::deserialize(page).unwrap(), true);
            assert_eq!(verdict.map(|condition| condition.kind()), expected, "{field}");
        }
    }
}
