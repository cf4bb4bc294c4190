//! `highwater db status` for a directory.

use super::{error_json, inventory};
use crate::db::status;
use crate::exit::{self, Status};
use crate::output;
use anyhow::Result;
use highwater_protect::inventory::Inventory;
use highwater_protect::{Uncovered, verdict};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// Uncovered paths that are listed as text, and as JSON.
const LINES_MAX: usize = 20;
const ENTRIES_MAX: usize = 10_000;

/// One database.
struct Row {
    file: PathBuf,
    page: Value,
    unprotected_reason: Option<String>,
    is_unreadable: bool,
}

impl Row {
    fn of(file: &Path) -> Self {
        let file = file.to_owned();
        match status::read(&file) {
            Ok(report) => {
                let unprotected_reason = report.unprotected_reason.clone();
                Self { file, page: report.page(), unprotected_reason, is_unreadable: false }
            }
            Err(error) => {
                let page = error_json(&file, &error);
                Self { file, page, unprotected_reason: Some(format!("{error:#}")), is_unreadable: true }
            }
        }
    }

    /// `None` unless capture is running for the file.
    fn before_upload(file: &Path) -> Option<Self> {
        let mut capture = highwater_sqlite::capture::status(file).ok().filter(|capture| capture["running"] == true)?;
        let reason = capture["condition"].as_str().unwrap_or("its first upload has not begun").to_owned();
        capture["condition"] = reason.as_str().into();
        let path = file.display().to_string();
        let page = json!({ "path": path, "protected": false, "unprotected_reason": reason, "capture": capture });
        Some(Self { file: file.to_owned(), page, unprotected_reason: Some(reason), is_unreadable: false })
    }
}

/// Prints a line for each database. Without `check`, it fails only if a status cannot be read.
pub fn status(directory: &Path, check: bool, json: bool) -> Result<()> {
    let mut inventory = inventory(directory)?;
    let mut rows = Vec::from_iter(inventory.replicated.difference(&inventory.excluded).map(|file| Row::of(file)));
    rows.extend(inventory.without_stream().filter_map(|file| Row::before_upload(file)));
    for row in &rows {
        inventory.uncovered.remove(&row.file);
        inventory.gaps.remove(&row.file);
    }
    let reason = unprotected_reason(&rows, &inventory);
    // A key beside the database must not be lost among the uploads.
    let mut uncovered = Vec::from_iter(inventory.uncovered.iter().map(|(path, reason)| (path.as_path(), *reason)));
    uncovered.sort_by_cached_key(|(path, _)| (!inventory.gaps.contains(*path), path.iter().count()));
    if json {
        let entry = |(path, reason): &(&Path, Uncovered)| json!({ "path": path.display().to_string(), "reason": reason, "fails_check": inventory.gaps.contains(*path) });
        output::json(&json!({
            "databases": Vec::from_iter(rows.iter().map(|row| &row.page)),
            "files": inventory.files,
            "protected": reason.is_none(),
            "unprotected_reason": reason,
            "uncovered": Vec::from_iter(uncovered.iter().take(ENTRIES_MAX).map(entry)),
            "uncovered_count": uncovered.len(),
        }))?;
    } else {
        let has_others = uncovered.iter().any(|(_, reason)| reason.is_gap() || *reason == Uncovered::NotNamed);
        let protected =
            if has_others { "every database that has a stream is protected" } else { "every database is protected" };
        println!("{}", reason.as_deref().unwrap_or(protected));
        print_databases(&rows)?;
        if let Some(files) = &inventory.files {
            print_files(files);
        }
        print_uncovered(&uncovered);
    }
    match (rows.iter().filter(|row| row.is_unreadable).count(), reason) {
        (0, Some(reason)) if check => Err(exit::with(Status::Later, reason)),
        (0, _) => Ok(()),
        (failed, _) => Err(exit::with(Status::Failed, format!("cannot read the status of {failed} database(s)"))),
    }
}

fn unprotected_reason(rows: &[Row], inventory: &Inventory) -> Option<String> {
    let unprotected = Vec::from_iter(rows.iter().filter_map(|row| Some((&row.file, row.unprotected_reason.as_ref()?))));
    if let Some((file, reason)) = unprotected.first() {
        let (count, all) = (unprotected.len(), rows.len());
        return Some(format!("{count} of {all} database(s) are not protected, such as {}: {reason}", file.display()));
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
    for Row { page, .. } in rows {
        let problems = problems(page);
        troubled += usize::from(!problems.is_empty());
        let state = if problems.is_empty() {
            format!("sent up to commit {}", page["commits"]["logged"])
        } else {
            problems.join("; ")
        };
        let writer = page["writer"].as_str().map(|host| format!("; the writer is {host}")).unwrap_or_default();
        lines.push((page["path"].as_str().unwrap_or_default(), state + &writer));
    }
    output::table(&lines)?;
    println!("{} database(s), {troubled} with unsent work or an error", rows.len());
    Ok(())
}

fn print_files(files: &highwater_protect::files::Status) {
    println!("{} other path(s) are stored, and {} are pending", files.paths, files.pending_count);
    for name in &files.pending {
        println!("  {name} is pending");
    }
    if let Some(lost) = &files.lost {
        println!("a start has set files aside in {lost}");
    }
}

fn print_uncovered(uncovered: &[(&Path, Uncovered)]) {
    if uncovered.is_empty() {
        return;
    }
    println!("{} other file(s) are not replicated:", uncovered.len());
    for (path, reason) in uncovered.iter().take(LINES_MAX) {
        println!("  {} {}", path.display(), reason.describe());
    }
    if uncovered.len() > LINES_MAX {
        println!("  and {} more; --json lists up to {ENTRIES_MAX}", uncovered.len() - LINES_MAX);
    }
}

/// What a status shows as unsent or wrong.
fn problems(page: &Value) -> Vec<String> {
    let mut problems = Vec::new();
    if let Some(commits @ 1..) = page["commits"]["pending"].as_u64() {
        problems.push(format!("{commits} commit(s) pending"));
        problems.extend(page["replication"]["condition"].as_str().map(str::to_owned));
    }
    if let Some(condition @ ("stale" | "wrong_cluster")) = page["replication"]["condition"].as_str()
        && problems.is_empty()
    {
        problems.push(format!("{condition}: the file no longer follows its stream"));
    }
    if page["standby"] == true && page["owner_lives"] == true && problems.is_empty() {
        problems.extend(page["replication"]["last_error"].as_str().map(|error| format!("cannot follow: {error}")));
    }
    if let Some(messages @ 1..) = page["outbox"]["pending"].as_u64().filter(|_| page["outbox"]["enabled"] == true) {
        problems.push(format!("{messages} outbox message(s) pending"));
        let queues = page["outbox"]["queues"].as_array().into_iter().flatten();
        problems.extend(queues.filter_map(|queue| queue["condition"].as_str()).take(1).map(str::to_owned));
    }
    if page["outbox_unread"] == true {
        problems.push("outbox not read since the last commits".to_owned());
    }
    problems.extend(page["ownership"]["reason"].as_str().map(|reason| format!("stopped: {reason}")));
    if let Some(lost) = page["lost"].as_array().filter(|lost| !lost.is_empty()) {
        problems.push(format!("{} file(s) in lost/", lost.len()));
    }
    for error in [&page["outbox"]["last_error"], &page["disk_error"], &page["capture"]["condition"], &page["error"]] {
        problems.extend(error.as_str().map(str::to_owned));
    }
    problems
}
