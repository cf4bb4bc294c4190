//! `highwater db status`: shows a database's replication progress.

use super::local::disk;
use super::{captured, push};
use crate::exit::{self, Status};
use crate::output;
use anyhow::{Context as _, Result};
use highwater_api::copies::CopyStatus;
use highwater_protect::verdict::{self, Published};
use highwater_sqlite::engine::{Engine, StatusRead, StopCode, inspect};
use highwater_sqlite::push::OutboxState;
use serde::Deserialize as _;
use serde_json::Value;
use std::path::Path;

/// Prints the status of `file` without changing anything.
pub fn run(file: &Path, check: bool, json: bool) -> Result<()> {
    let disk = disk();
    if !Engine::is_bound(disk.as_ref(), &captured::bound(file))? {
        let capture = highwater_sqlite::capture::status(file).unwrap_or_default();
        let file = file.display();
        if capture["running"] == true {
            let condition =
                capture["condition"].as_str().unwrap_or("capture is starting, or waits for it to be created");
            return Err(exit::with(Status::NotFound, format!("{file} is not replicated yet: {condition}")));
        }
        let message = format!(
            "{file} is not bound to a stream; bind it with `highwater db bind {file} URL`, or run it under `highwater protect`"
        );
        return Err(exit::with(Status::NotFound, message));
    }
    let report = read(file)?;
    let reason = report.unprotected_reason.clone();
    if json {
        output::json(&report.page())?
    } else {
        print(&report)?
    }
    match reason {
        Some(reason) if check => {
            Err(exit::with(Status::Later, format!("{} is not protected: {reason}", file.display())))
        }
        _ => Ok(()),
    }
}

/// A database's status.
pub struct Report {
    read: StatusRead,
    /// No process has it open, and its last commits may have inserted outbox rows that `outbox` does not count.
    outbox_unread: bool,
    /// Why a commit that is made now, or was made earlier, could not be restored.
    pub unprotected_reason: Option<String>,
}

pub fn read(file: &Path) -> Result<Report> {
    let mut read = inspect(&*disk(), &captured::bound(file), true).context("cannot read the database's status")?;
    if captured::is_captured(file) {
        read.status["path"] = file.display().to_string().into();
        let code = StopCode::ALL.into_iter().find(|code| read.status["ownership"]["reason"] == code.as_str());
        if let Some(what) = code.and_then(highwater_sqlite::capture::describe_stop) {
            read.status["ownership"]["text"] =
                format!("{what}; the next start of capture continues, or names the choices").into();
        }
        read.status["capture"] = highwater_sqlite::capture::status(file)?;
        return Report::new(read, false);
    }
    let outbox_unread = !read.owner_lives && push::outbox_state(file, &read.status)? == OutboxState::Unread;
    Report::new(read, outbox_unread)
}

impl Report {
    fn new(read: StatusRead, outbox_unread: bool) -> Result<Self> {
        let published = Published::deserialize(&read.status).context("cannot read the database's status")?;
        Ok(Self { unprotected_reason: verdict::of_published(&published, read.owner_lives), read, outbox_unread })
    }

    /// The published status page, plus the verdict, its age and whether its process is still running.
    pub fn page(self) -> Value {
        let reason = self.unprotected_reason;
        let mut page = self.read.status;
        if let Some(object) = page.as_object_mut() {
            object.insert("protected".to_owned(), reason.is_none().into());
            object.insert("unprotected_reason".to_owned(), reason.into());
            object.insert("age_ms".to_owned(), self.read.age_ms.into());
            object.insert("owner_lives".to_owned(), self.read.owner_lives.into());
            object.insert("outbox_unread".to_owned(), self.outbox_unread.into());
        }
        page
    }
}

fn print(report: &Report) -> Result<()> {
    let Report { read, outbox_unread, .. } = report;
    let at = |pointer: &str| match read.status.pointer(pointer) {
        None | Some(Value::Null) => "-".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    };
    let state = if read.owner_lives { "open in" } else { "not open; last in" };
    let pending = read.status.pointer("/commits/pending_bytes").and_then(Value::as_u64).unwrap_or(0);
    let lost = read.status["lost"].as_array().into_iter().flatten().filter_map(|file| file["path"].as_str());
    let lost = Vec::from_iter(lost).join(", ");
    let mut rows = vec![
        (
            "verdict",
            report.unprotected_reason.clone().map_or("protected".into(), |why| format!("not protected: {why}")),
        ),
        ("path", at("/path")),
        ("stream", at("/url")),
        (
            "process",
            if read.pid == 0 && !read.owner_lives { "not open".into() } else { format!("{state} {}", read.pid) },
        ),
        ("published", format!("{:.1} s ago", read.age_ms as f64 / 1000.0)),
        // The JSON calls the writer `owner`, and repeats this state as `role`.
        ("state", at("/ownership/state").replace("owner", "writer")),
        ("standby", if read.status["standby"] == true { "yes" } else { "no" }.into()),
        ("role", at("/configured_role")),
        ("writer", if read.status["vacant"] == true { "none".into() } else { at("/writer") }),
        ("takeovers", at("/takeovers")),
        (
            "last contact",
            read.status["contact_age_ms"].as_f64().map_or("-".into(), |ms| format!("{:.1} s ago", ms / 1000.0)),
        ),
        ("epoch", at("/epoch")),
        ("commits logged", at("/commits/logged")),
        ("commits acknowledged", at("/commits/acknowledged")),
        ("commits pending", format!("{} ({})", at("/commits/pending"), output::bytes(pending))),
        ("condition", at("/replication/condition")),
        ("last error", at("/replication/last_error")),
        ("disk error", at("/disk_error")),
        ("retention", super::times::show_window(read.status["retention_ms"].as_u64())),
        ("snapshot commit", at("/snapshot/commit")),
        ("snapshot error", at("/snapshot/last_error")),
        ("reason", at("/ownership/reason")),
        ("explanation", at("/ownership/text")),
        ("lost commits in", if lost.is_empty() { "-".into() } else { lost }),
    ];
    if let Some(is_running) = read.status["capture"]["running"].as_bool() {
        rows.push(("capture", if is_running { "running" } else { "not running" }.into()));
        rows.push(("capture condition", at("/capture/condition")));
    }
    let copies: Vec<CopyStatus> = serde_json::from_value(read.status["copies"].clone()).unwrap_or_default();
    rows.extend(copies.iter().map(|copy| ("copy", describe_copy(copy))));
    rows.extend(outbox_rows(&read.status["outbox"]));
    if *outbox_unread {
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

/// A summary, and a row for each queue whose messages are held. Nothing for a database without an outbox.
fn outbox_rows(outbox: &Value) -> Vec<(&'static str, String)> {
    let Some(queues) = outbox["queues"].as_array() else { return Vec::new() };
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let pending = |counts: &Value| match counts["oldest_age_ms"].as_u64() {
        Some(age_ms) => format!("{} pending, the oldest for {} s", counts["pending"], age_ms / 1_000),
        None => "0 pending".to_owned(),
    };
    let off = "; off on this branch until SELECT highwater_enable_outbox()";
    let mut rows = vec![("outbox", pending(outbox) + if outbox["enabled"] == false { off } else { "" })];
    if outbox["last_error"].is_string() {
        rows.push(("outbox error", text(&outbox["last_error"])));
    }
    for queue in queues.iter().filter(|queue| queue["condition"].is_string()) {
        let cause = format!("{}: {}", text(&queue["condition"]), text(&queue["last_error"]));
        let held = format!("{}: {}, from row {}", text(&queue["queue"]), pending(queue), queue["oldest_id"]);
        rows.push(("outbox held", format!("{held} ({cause})")));
    }
    rows
}
