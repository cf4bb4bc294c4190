//! `highwater db status`: shows a database's replication progress.

use super::local::disk;
use super::{captured, held_push, push};
use crate::exit::{self, Status};
use crate::output;
use anyhow::{Context as _, Result};
use highwater_api::copies::CopyStatus;
use highwater_protect::verdict;
use highwater_sqlite::capture::quoted;
use highwater_sqlite::engine::status_page::{CaptureStatus, Status as DatabaseStatus, WriterState};
use highwater_sqlite::engine::{Engine, Inspection};
use highwater_sqlite::outbox::state::OutboxStatus;
use highwater_sqlite::push::OutboxState;
use serde::Serialize;
use serde_json::{Value, json};
use std::fmt::Display;
use std::path::Path;

/// Prints the status of `file` without changing anything.
pub fn run(file: &Path, check: bool, json: bool) -> Result<()> {
    let disk = disk();
    if held_push::root_of(file).is_some_and(|root| held_push::is_excluded(root, file)) {
        eprintln!("highwater: --exclude has left out {} in the last run on its directory", file.display());
    }
    if !Engine::is_bound(disk.as_ref(), &captured::bound(file))? {
        let capture = CaptureStatus::of(file).unwrap_or_default();
        let directory = file.ancestors().find_map(|root| Some((root, highwater_protect::files::Status::of(root)?.url)));
        let missing = if file.exists() { "" } else { " does not exist, so check its path. It" };
        let file = file.display();
        if capture.running {
            let condition =
                capture.condition.as_deref().unwrap_or("capture is starting, or waits for it to be created");
            return Err(exit::with(Status::NotFound, format!("{file} is not replicated yet: {condition}")));
        }
        let message = match directory {
            Some((root, url)) => format!(
                "{file}{missing} is no captured database. `highwater status {}` shows its directory, and `highwater ls {}` \
                 lists what is stored",
                quoted(root.display()),
                quoted(&url)
            ),
            None => format!(
                "{file}{missing} is not bound to a stream; bind it with `highwater db bind {file} URL`, or run it under `highwater protect`"
            ),
        };
        return Err(exit::with(Status::NotFound, message));
    }
    let report = read(file)?;
    if json {
        output::json(&report.page())?
    } else {
        print(&report)?
    }
    match report.unprotected_reason {
        Some(reason) if check => {
            Err(exit::with(Status::Later, format!("{} is not protected: {reason}", file.display())))
        }
        _ => Ok(()),
    }
}

/// A database's status with its verdict.
#[derive(Serialize)]
pub struct Report {
    #[serde(flatten)]
    pub status: DatabaseStatus,
    protected: bool,
    /// Why a commit that is made now, or was made earlier, could not be restored.
    pub unprotected_reason: Option<String>,
    age_ms: u64,
    pub owner_lives: bool,
    /// No process has the database open, and its last commits may have inserted rows that `outbox` does not count.
    pub outbox_unread: bool,
}

pub fn read(file: &Path) -> Result<Report> {
    let Inspection { mut status, age_ms, owner_lives, .. } =
        Inspection::of(&*disk(), &captured::bound(file), true).context("cannot read the database's status")?;
    let mut outbox_unread = false;
    if captured::is_captured(file) {
        status.add_capture(file)?;
    } else if !owner_lives {
        outbox_unread = push::outbox_state(file, &status)? == OutboxState::Unread;
    }
    let unprotected_reason = verdict::of_status(&status, owner_lives).map(|condition| condition.message);
    Ok(Report {
        status,
        protected: unprotected_reason.is_none(),
        unprotected_reason,
        age_ms,
        owner_lives,
        outbox_unread,
    })
}

impl Report {
    pub fn page(&self) -> Value {
        json!(self)
    }
}

fn or_dash(value: Option<impl Display>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}

fn print(report: &Report) -> Result<()> {
    let status = &report.status;
    let DatabaseStatus { commits, replication, ownership, snapshot, .. } = status;
    let ago = |ms: u64| format!("{:.1} s ago", ms as f64 / 1000.0);
    let process = match (report.owner_lives, status.pid.unwrap_or(0)) {
        (true, pid) => format!("open in {pid}"),
        (false, 0) => "not open".to_owned(),
        (false, pid) => format!("not open; last in {pid}"),
    };
    let lost = Vec::from_iter(status.lost.iter().map(|file| file.path.to_string_lossy())).join(", ");
    let mut rows = vec![
        (
            "verdict",
            report.unprotected_reason.as_ref().map_or("protected".into(), |why| format!("not protected: {why}")),
        ),
        ("path", status.path.clone()),
        ("stream", status.url.clone()),
        ("process", process),
        ("published", ago(report.age_ms)),
        // The JSON calls the writer `owner`, and repeats this state as `role`.
        ("state", if ownership.state == WriterState::Owner { "writer".into() } else { ownership.state.to_string() }),
        ("standby", if status.standby { "yes" } else { "no" }.into()),
        ("role", crate::manage::text(&status.configured_role)),
        ("writer", if status.vacant { "none".into() } else { or_dash(status.writer.as_ref()) }),
        ("takeovers", status.takeovers.to_string()),
        ("last contact", or_dash(status.contact_age_ms.map(ago))),
        ("epoch", status.epoch.to_string()),
        ("commits logged", commits.logged.to_string()),
        ("commits acknowledged", commits.acknowledged.to_string()),
        ("commits pending", format!("{} ({})", commits.pending, output::bytes(commits.pending_bytes))),
        ("condition", or_dash(replication.condition)),
        ("last error", or_dash(replication.last_error.as_ref())),
        ("disk error", or_dash(status.disk_error.as_ref())),
        ("retention", super::times::show_window(status.retention_ms)),
        ("snapshot commit", or_dash(snapshot.as_ref().map(|snapshot| snapshot.commit))),
        ("snapshot error", or_dash(snapshot.as_ref().and_then(|snapshot| snapshot.last_error.as_ref()))),
        ("reason", or_dash(ownership.reason)),
        ("explanation", or_dash(ownership.text.as_ref())),
        ("lost commits in", if lost.is_empty() { "-".into() } else { lost }),
    ];
    if let Some(capture) = &status.capture {
        rows.push(("capture", if capture.running { "running" } else { "not running" }.into()));
        rows.push(("capture condition", or_dash(capture.condition.as_ref())));
    }
    rows.extend(status.copies.iter().map(|copy| ("copy", describe_copy(copy))));
    if let Some(outbox) = &status.outbox {
        rows.extend(outbox_rows(outbox));
    }
    if report.outbox_unread {
        rows.push(("outbox unread", "the last commits may hold messages; `highwater db push` sends them".to_owned()));
    }
    output::table(&rows)
}

/// One machine's copy: its role, and its lag or why it is stuck.
pub fn describe_copy(copy: &CopyStatus) -> String {
    let state = match (copy.live, copy.writer, copy.lag_bytes) {
        (false, ..) => "not running or not connected".to_owned(),
        (true, true, _) => "the writer".to_owned(),
        (true, false, 0) => "current".to_owned(),
        (true, false, lag) => format!("{} behind", output::bytes(lag)),
    };
    let error = copy.error.as_ref().map(|error| format!("; {error}")).unwrap_or_default();
    format!("{} ({}): commit {}, {state}{error}", copy.host, crate::manage::text(&copy.role), copy.commit)
}

/// A summary, and a row for each queue whose messages are held.
fn outbox_rows(outbox: &OutboxStatus) -> Vec<(&'static str, String)> {
    let pending = |count: u64, age_ms: u64| format!("{count} pending, the oldest for {} s", age_ms / 1_000);
    let mut summary = outbox.oldest_age_ms.map_or("0 pending".to_owned(), |age_ms| pending(outbox.pending, age_ms));
    if !outbox.enabled {
        summary += "; off on this branch until SELECT highwater_enable_outbox()";
    }
    let mut rows = vec![("outbox", summary)];
    if let Some(error) = &outbox.last_error {
        rows.push(("outbox error", error.clone()));
    }
    for queue in &outbox.queues {
        if let (Some(condition), Some(error)) = (&queue.condition, &queue.last_error) {
            let held = pending(queue.pending, queue.oldest_age_ms);
            let text = format!("{}: {held}, from row {} ({condition}: {error})", queue.queue, queue.oldest_id);
            rows.push(("outbox held", text));
        }
    }
    rows
}
