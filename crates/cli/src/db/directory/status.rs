//! `highwater db status` for a directory.

use super::{error_json, inventory};
use crate::db::status::{self, Report};
use crate::exit::{self, Status};
use crate::output;
use anyhow::Result;
use highwater_client::code::Code;
use highwater_protect::counted;
use highwater_protect::inventory::Inventory;
use highwater_protect::{Uncovered, verdict};
use highwater_sqlite::engine::status_page::CaptureStatus;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// Uncovered paths that are listed as text, and as JSON.
const LINES_MAX: usize = 20;
const ENTRIES_MAX: usize = 10_000;

/// One database.
struct Row {
    file: PathBuf,
    state: State,
}

enum State {
    Replicated(Box<Report>),
    /// Capture is running, but has no mirror yet. Its condition says why.
    BeforeUpload(CaptureStatus),
    Unreadable(anyhow::Error),
}

impl Row {
    fn of(file: &Path) -> Self {
        let state = status::read(file).map_or_else(State::Unreadable, |report| State::Replicated(report.into()));
        Self { file: file.to_owned(), state }
    }

    /// `None` unless capture is running for the file.
    fn before_upload(file: &Path) -> Option<Self> {
        let mut capture = CaptureStatus::of(file).ok().filter(|capture| capture.running)?;
        capture.condition.get_or_insert_with(|| "its first upload has not begun".to_owned());
        Some(Self { file: file.to_owned(), state: State::BeforeUpload(capture) })
    }

    fn unprotected_reason(&self) -> Option<String> {
        match &self.state {
            State::Replicated(report) => report.unprotected_reason.clone(),
            State::BeforeUpload(capture) => capture.condition.clone(),
            State::Unreadable(error) => Some(format!("{error:#}")),
        }
    }

    fn page(&self) -> Value {
        match &self.state {
            State::Replicated(report) => report.page(),
            State::BeforeUpload(capture) => {
                let path = self.file.display().to_string();
                json!({ "path": path, "protected": false, "unprotected_reason": capture.condition, "capture": capture })
            }
            State::Unreadable(error) => error_json(&self.file, error),
        }
    }
}

/// Prints a line for each database. Without `check`, it fails only if a status cannot be read.
pub fn status(directory: &Path, check: bool, json: bool) -> Result<()> {
    // Before the walk, which would otherwise miss what a start has made just before its end.
    let is_starting = highwater_protect::is_starting(directory);
    let mut inventory = if is_starting { Inventory::of(directory)? } else { inventory(directory)? };
    let mut rows = Vec::from_iter(inventory.replicated.difference(&inventory.excluded).map(|file| Row::of(file)));
    rows.retain(|row| !Inventory::is_gone(&row.file));
    // A start follows a link that has a stored database's name.
    let links = inventory.uncovered.iter().filter(|(_, reason)| **reason == Uncovered::LinkOutside);
    rows.extend(
        links.filter(|(link, _)| CaptureStatus::of(link).is_ok_and(|it| it.running)).map(|(link, _)| Row::of(link)),
    );
    rows.extend(inventory.without_stream().filter_map(|file| Row::before_upload(file)));
    for row in &rows {
        inventory.uncovered.remove(&row.file);
        inventory.gaps.remove(&row.file);
    }
    let mut reason = unprotected_reason(&rows, &inventory);
    // An earlier run may still protect the directory while this start waits for it.
    let is_unprotected = reason.is_some() || (rows.is_empty() && inventory.files.is_none());
    let shows_start = (is_starting && is_unprotected) || inventory.files.as_ref().is_some_and(|files| files.starting);
    if shows_start {
        reason = Some("protect is starting, and is still restoring or comparing this directory".to_owned());
    }
    // A key beside the database must not be lost among the uploads.
    let mut uncovered = Vec::from_iter(inventory.uncovered.iter().map(|(path, reason)| (path.as_path(), *reason)));
    uncovered.sort_by_cached_key(|(path, _)| (!inventory.gaps.contains(*path), path.iter().count()));
    if json {
        let entry = |(path, reason): &(&Path, Uncovered)| json!({ "path": path.display().to_string(), "reason": reason, "fails_check": inventory.gaps.contains(*path) });
        output::json(&json!({
            "databases": Vec::from_iter(rows.iter().map(Row::page)),
            "files": inventory.files,
            "protected": reason.is_none(),
            "unprotected_reason": reason,
            "uncovered": Vec::from_iter(uncovered.iter().take(ENTRIES_MAX).map(entry)),
            "uncovered_count": uncovered.len(),
        }))?;
    } else if shows_start {
        // Its counts would look like a loss.
        println!("{}", reason.as_deref().unwrap_or_default());
    } else {
        let has_others = uncovered.iter().any(|(_, reason)| reason.is_gap() || *reason == Uncovered::NotNamed);
        let protected = if has_others {
            "every database that has a stream is protected"
        } else if inventory.has_excluded_database {
            "every database is protected, except those that --exclude leaves out"
        } else if rows.is_empty() && inventory.has_excluded_file {
            "the files are protected, except those that --exclude leaves out, and this directory has no database"
        } else if rows.is_empty() {
            "the files are protected, and this directory has no database"
        } else {
            "every database is protected"
        };
        println!("{}", reason.as_deref().unwrap_or(protected));
        print_databases(&rows)?;
        if let Some(files) = &inventory.files {
            print_files(files);
        }
        print_uncovered(&uncovered);
    }
    match (rows.iter().filter(|row| matches!(row.state, State::Unreadable(_))).count(), reason) {
        (0, Some(reason)) if check => Err(exit::with(Status::Later, reason)),
        (0, _) => Ok(()),
        (failed, _) => {
            Err(exit::with(Status::Failed, format!("cannot read the status of {}", counted(failed, "database"))))
        }
    }
}

fn unprotected_reason(rows: &[Row], inventory: &Inventory) -> Option<String> {
    let unprotected = Vec::from_iter(rows.iter().filter_map(|row| Some((&row.file, row.unprotected_reason()?))));
    if let Some((file, reason)) = unprotected.first() {
        let (count, all) = (unprotected.len(), counted(rows.len(), "database"));
        let are = if count == 1 { "is" } else { "are" };
        return Some(format!("{count} of {all} {are} not protected, such as {}: {reason}", file.display()));
    }
    if let Some(condition) = &inventory.condition {
        return Some(format!("not protected: {condition}"));
    }
    if let Some(condition) = inventory.files.as_ref().and_then(|files| files.condition.as_ref()) {
        return Some(format!("the other files are not protected: {condition}"));
    }
    let gap = inventory.gaps.first()?;
    Some(format!("not protected: {}", verdict::of_gap(gap, inventory.uncovered[gap]).message))
}

fn print_databases(rows: &[Row]) -> Result<()> {
    let mut lines = Vec::new();
    let mut troubled = 0;
    for row in rows {
        let State::Replicated(report) = &row.state else {
            troubled += 1;
            lines.push((row.file.display().to_string(), row.unprotected_reason().unwrap_or_default()));
            continue;
        };
        let mut parts = problems(report);
        if parts.is_empty() {
            parts.push(format!("sent up to commit {}", report.status.commits.logged));
        } else {
            troubled += 1;
        }
        if let Some(host) = &report.status.writer {
            parts.push(format!("the writer is {host}"));
        }
        lines.push((report.status.path.clone(), parts.join("; ")));
    }
    output::table(&Vec::from_iter(lines.iter().map(|(path, state)| (path.as_str(), state.clone()))))?;
    println!("{}, {troubled} with unsent work or an error", counted(rows.len(), "database"));
    Ok(())
}

fn print_files(files: &highwater_protect::files::Status) {
    let stored = counted(files.paths, "other path");
    // Only a run that is keeping up has counted what it has yet to send.
    if files.pending_count > 0 || (files.running && files.condition.is_none()) {
        println!("{stored} stored, {} pending", files.pending_count);
    } else if files.paths > 0 {
        println!("{stored} stored");
    }
    if !files.running && !files.closed {
        println!("the last run did not end in order, so changed files may be unsent. The next start here sends them");
    }
    for name in &files.pending {
        println!("  {name} is pending");
    }
    for (name, lack) in &files.incomplete {
        println!("  {name} {lack}");
    }
    if let Some(advice) = &files.way_back {
        println!("{advice}");
    }
    if files.incomplete.keys().any(|name| !files.pending.contains(name)) {
        println!("to accept these losses, run `highwater db dismiss` on this directory");
    }
    if let Some(lost) = &files.lost {
        println!("a start has set files aside in {lost}");
    }
}

fn print_uncovered(uncovered: &[(&Path, Uncovered)]) {
    if uncovered.is_empty() {
        return;
    }
    println!("{} not replicated:", counted(uncovered.len(), "other file"));
    for (path, reason) in uncovered.iter().take(LINES_MAX) {
        println!("  {} {}", path.display(), reason.describe());
    }
    if uncovered.len() > LINES_MAX {
        println!("  and {} more; --json lists up to {ENTRIES_MAX}", uncovered.len() - LINES_MAX);
    }
}

/// What a status shows as unsent or wrong.
fn problems(report: &Report) -> Vec<String> {
    let status = &report.status;
    let mut problems = Vec::new();
    if status.commits.pending > 0 {
        problems.push(format!("{} pending", counted(status.commits.pending, "commit")));
        problems.extend(status.replication.condition.map(|code| code.to_string()));
    } else if let Some(code @ (Code::Stale | Code::WrongCluster)) = status.replication.condition {
        problems.push(format!("{code}: the file no longer follows its stream"));
    } else if status.standby
        && report.owner_lives
        && let Some(error) = &status.replication.last_error
    {
        problems.push(format!("cannot follow: {error}"));
    }
    if let Some(outbox) = &status.outbox
        && outbox.enabled
        && outbox.pending > 0
    {
        problems.push(format!("{} pending", counted(outbox.pending, "outbox message")));
        problems.extend(outbox.queues.iter().find_map(|queue| queue.condition.clone()));
    }
    if report.outbox_unread {
        problems.push("outbox not read since the last commits".to_owned());
    }
    if let Some(reason) = status.ownership.reason {
        problems.push(format!("stopped: {reason}"));
    }
    if !status.lost.is_empty() {
        problems.push(format!("{} in lost/", counted(status.lost.len(), "file")));
    }
    problems.extend(status.outbox.as_ref().and_then(|outbox| outbox.last_error.clone()));
    problems.extend(status.disk_error.clone());
    problems.extend(status.capture.as_ref().and_then(|capture| capture.condition.clone()));
    problems
}
