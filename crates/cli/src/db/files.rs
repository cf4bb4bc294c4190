//! The part of each `db` command that covers a directory's other files.

use super::capture::report;
use super::each::Page;
use super::failure::failure;
use super::held_push;
use super::subject::Subject;
use super::times::{Window, show, show_window};
use super::whole;
use crate::exit::{self, Status};
use crate::output;
use anyhow::Result;
use highwater_base::{Clock as _, Millis};
use highwater_client::Nodes;
use highwater_client::code::Code;
use highwater_disk::SystemClock;
use highwater_protect::files::{Report, Status as FilesStatus, Stored, set_retention_in};
use highwater_protect::record::FILES;
use highwater_protect::{counted, warn_if_shortened};
use highwater_sqlite::capture::{Options, Retention};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// Names in a line of the history. `--json` has all of them.
const NAMES_MAX: usize = 3;
/// How long a running `protect` may take to serve a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// A deletion is stored only after the commits before it, and so can miss a flush.
const SETTLING_MS: u64 = 2_000;

pub(crate) fn options(nodes: Option<&Nodes>) -> Options {
    Options { nodes: nodes.cloned(), ..report::options() }
}

pub(super) fn open(url: &str, nodes: Option<&Nodes>) -> Result<Stored> {
    Stored::open(url, &options(nodes)).map_err(failure)?.ok_or_else(|| no_files(url))
}

/// Like [`open`], but gives what is left of a damaged catalog.
pub(super) fn salvage(url: &str, nodes: Option<&Nodes>) -> Result<Stored> {
    Stored::salvage(url, &options(nodes)).map_err(failure)?.ok_or_else(|| no_files(url))
}

fn no_files(url: &str) -> anyhow::Error {
    exit::coded(Code::NotFound, format!("there are no files at {url}"))
}

/// Even an empty directory's first upload records something.
pub(super) fn is_unfinished(stored: &Stored) -> bool {
    stored.is_new() && stored.damage().is_none()
}

fn time(time_ms: u64) -> String {
    show(Some(Millis(time_ms))).unwrap_or_default()
}

pub(super) fn status(url: &str, nodes: Option<&Nodes>, page: &mut Page) -> Result<()> {
    let stored = open(url, nodes)?;
    let contents = stored.contents();
    if page.is_json {
        return page.set(&contents);
    }
    if is_unfinished(&stored) {
        return output::table(&[("stored", "nothing, because the first upload has not finished".to_owned())]);
    }
    let mut rows = vec![
        ("stored", format!("{}, {}", counted(contents.paths, "path"), output::bytes(contents.bytes))),
        ("last change", time(contents.time_ms)),
        ("retention", show_window(contents.retention_ms)),
    ];
    rows.extend(contents.pending.into_iter().map(|name| ("pending", name)));
    rows.extend(contents.incomplete.into_iter().map(|(name, lack)| ("incomplete", format!("{name} {lack}"))));
    rows.extend(contents.whole_time_ms.map(|time_ms| ("last whole state", time(time_ms))));
    rows.extend(contents.deleted_databases.into_iter().map(|name| ("deleted database", name)));
    output::table(&rows)
}

pub(super) fn history(
    url: &str,
    limit: usize,
    until: Option<Millis>,
    nodes: Option<&Nodes>,
    page: &mut Page,
) -> Result<()> {
    let (oldest_ms, revisions) =
        salvage(url, nodes)?.history(limit, until.map_or(u64::MAX, |time| time.0)).map_err(failure)?;
    if page.is_json {
        let changes = revisions
            .iter()
            .map(|it| json!({ "time": time(it.time_ms), "written": it.written, "deleted": it.deleted }));
        return page.set(&json!({ "oldest": oldest_ms.map(time), "changes": Vec::from_iter(changes) }));
    }
    println!("oldest  {}", oldest_ms.map_or("-".to_owned(), time));
    for revision in revisions {
        for (verb, names) in [("wrote", &revision.written), ("deleted", &revision.deleted)] {
            let Some(named) = names.chunks(NAMES_MAX).next() else { continue };
            let more =
                if names.len() > NAMES_MAX { format!(" and {} more", names.len() - NAMES_MAX) } else { String::new() };
            println!("{}  {verb} {}{more}", time(revision.time_ms), named.join(", "));
        }
    }
    Ok(())
}

/// Shows the window of a directory without a database, after changing it with `set`.
pub(super) fn retention(
    stored: &Stored,
    wanted: Option<Window>,
    set: impl Fn(Retention) -> Result<()>,
    json: bool,
) -> Result<()> {
    let before = Retention(stored.contents().retention_ms);
    let window = wanted.map_or(before, |wanted| Retention(wanted.0));
    if window != before {
        set(window)?;
        warn_if_shortened(before, window);
    }
    if json {
        return output::json(&json!({ "databases": [], "files": { "retention_ms": window.0 } }));
    }
    output::table(&[("retention", show_window(window.0))])
}

pub(super) fn set_retention(root: &Path, window: Retention, nodes: Option<&Nodes>) -> Result<()> {
    match set_retention_in(root, window, &options(nodes)).map_err(failure)? {
        Some(request) => held_push::wait(root, Some(REQUEST_TIMEOUT), |_| Ok(!request.exists())),
        None => Ok(()),
    }
}

/// Has a running `protect` store its changes, and returns the time until which it has. `None` if it is not known to.
fn flush(root: &Path) -> Option<u64> {
    FilesStatus::of(root).filter(|status| status.running)?;
    let asked_ms = SystemClock::new().wall().0;
    let request = FilesStatus::request_flush(root).ok()?;
    held_push::wait(root, Some(REQUEST_TIMEOUT), |_| Ok(!request.exists())).ok()?;
    Some(asked_ms.saturating_sub(SETTLING_MS))
}

/// For a path, it also compares the directory.
pub(super) fn verify(subject: &Subject, url: &str, nodes: Option<&Nodes>, page: &mut Page) -> Result<()> {
    let databases = Vec::from_iter(subject.members.iter().map(|member| member.name.as_str()));
    let root = subject.path.as_deref();
    let until_ms = if url == subject.url { root.and_then(flush) } else { None };
    let stored = salvage(url, nodes)?;
    if is_unfinished(&stored) {
        whole::warn_of_first_upload(FILES);
    }
    let report = stored.verify_until(root, &databases, until_ms.unwrap_or(u64::MAX)).map_err(failure)?;
    if let Some(first) = report.changing.first() {
        let count = counted(report.changing.len(), "path");
        eprintln!("highwater: the comparison leaves out {count} that the program has just changed, such as {first}");
    }
    print_problems(&report);
    if page.is_json {
        page.set(&report)?;
    } else if report.problems.is_empty() && report.damage.is_none() {
        println!("{} can be restored, and every checksum matches", counted(report.paths, "path"));
        if let count @ 1.. = BTreeSet::from_iter(report.pending.iter().chain(report.incomplete.keys())).len() {
            println!("but a restore lacks the latest contents of {}", counted(count, "path"));
        }
    }
    if let Some(damage) = report.damage {
        return Err(exit::coded(Code::Damaged, damage));
    }
    match report.problems.len() {
        0 => Ok(()),
        count if report.problems.keys().all(|name| report.pending.contains(name)) => {
            Err(exit::with(Status::Differs, format!("the upload of {} has not finished", counted(count, "path"))))
        }
        count => Err(exit::with(Status::Differs, format!("found differences or damage in {}", counted(count, "path")))),
    }
}

pub(crate) fn print_problems(report: &Report) {
    for (name, lack) in &report.incomplete {
        eprintln!("highwater: warning: {name} {lack}");
    }
    for name in &report.pending {
        eprintln!("highwater: warning: {name} is pending: its latest contents were not stored");
    }
    for (name, problem) in &report.problems {
        eprintln!("highwater: {name}: {problem}");
    }
}
