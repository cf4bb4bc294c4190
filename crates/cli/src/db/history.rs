//! `highwater db history`, `retention` and `snapshot`: list the commits that can be restored, set how long they are
//! kept, and take a snapshot.

use super::each::Page;
use super::local::disk;
use super::times::{Window, show, show_window};
use crate::exit::{self, Status};
use crate::output::{self, Progress};
use anyhow::Result;
use highwater_base::Millis;
use highwater_client::code::{Code, Coded as _};
use highwater_sqlite::batch::{Commit, Until};
use highwater_sqlite::capture::Retention;
use highwater_sqlite::engine::{Engine, OpenError};
use highwater_sqlite::replicator::ConnectOptions;
use highwater_sqlite::{push, restore, settings, snapshot};
use percent_encoding::percent_decode_str;
use serde_json::json;
use std::path::Path;
use std::time::Duration;

/// How long `db retention` waits for the server.
const RECORD_TIMEOUT: Duration = Duration::from_secs(15);

/// A stream that is missing may have been meant as a file.
fn explain_file(error: anyhow::Error, url: &str) -> anyhow::Error {
    let path = url.split_once("/v1/stream/").map(|(_, path)| percent_decode_str(path).decode_utf8_lossy());
    let is_file = path.is_some_and(|path| [".", "/"].iter().any(|root| Path::new(root).join(&*path).is_file()));
    if is_file && exit::is(&error, Status::NotFound) {
        let advice = "The file of that name is not replicated";
        return exit::with(Status::NotFound, format!("{error}. {advice}"));
    }
    error
}

pub(super) fn list(
    url: &str,
    limit: usize,
    until: Option<Millis>,
    client: ConnectOptions,
    page: &mut Page,
) -> Result<()> {
    let (mut progress, until) =
        (Progress::new("reading"), until.map_or(Until::END, |time| Until { time, ..Until::END }));
    let history = restore::history(url, client, until, limit, &mut |at| progress.set(at.bytes, at.bytes_total))
        .map_err(exit::of)
        .map_err(|error| explain_file(error, url))?;
    drop(progress);
    if history.follows_damage {
        eprintln!("highwater: warning: a part of the earlier history of {url} is lost, so this begins at a snapshot");
    }
    // `history.last.time` is the highest commit time so far, which is an earlier commit's if a clock was ahead.
    let last_time = history
        .commits
        .iter()
        .find(|commit| commit.lsn == history.last.lsn)
        .map_or(history.last.time, |commit| commit.time);
    let points = [
        ("oldest", history.oldest),
        ("snapshot", history.snapshot.map(|at| (at.lsn, at.time))),
        ("last", history.oldest.map(|_| (history.last.lsn, last_time))),
    ];
    if page.is_json {
        let entry = |commit: &Commit| json!({ "commit": commit.lsn, "time": show(commit.time), "pages": commit.pages, "bytes": commit.bytes });
        let mut fields = json!({ "url": url, "commits": Vec::from_iter(history.commits.iter().map(entry)) });
        for (name, point) in points {
            fields[name] = point.map(|(lsn, time)| json!({ "commit": lsn, "time": show(time) })).into();
        }
        return page.set(&fields);
    }
    let time = |time| show(time).unwrap_or_else(|| "no time".into());
    output::table(
        &points
            .map(|(name, point)| (name, point.map_or("-".into(), |(lsn, at)| format!("commit {lsn}, {}", time(at))))),
    )?;
    println!();
    println!("{:>10}  {:24}  {:>7}  SIZE", "COMMIT", "TIME", "PAGES");
    for commit in history.commits {
        println!("{:>10}  {:24}  {:>7}  {}", commit.lsn, time(commit.time), commit.pages, output::bytes(commit.bytes));
    }
    Ok(())
}

pub(super) fn set_retention(file: &Path, Window(window): Window, client: ConnectOptions) -> Result<()> {
    highwater_protect::warn_if_shortened(Retention(settings::retention_ms(&*disk(), file)), Retention(window));
    settings::set_retention_ms(&*disk(), file, window)?;
    match push::record_retention(disk(), file, client, RECORD_TIMEOUT) {
        Ok(true) => {}
        Ok(false) => eprintln!("this file is a standby; the stream gets the window when the file is first written"),
        Err(error) if error.kind() == Code::Fenced => {
            let text = "the stream keeps its window, because another machine or command has fenced this copy. Start the \
                        application here again, and repeat this command";
            return Err(exit::with(Status::Failed, text));
        }
        Err(error) => {
            let status = if error.kind() == Code::SyncedTimeout { Status::Later } else { Status::Failed };
            let text = format!("the window is saved in the file, but the stream does not have it yet: {error}");
            return Err(exit::with(status, text));
        }
    }
    Ok(())
}

pub(super) fn retention(file: &Path, window: Option<Window>, client: ConnectOptions, page: &mut Page) -> Result<()> {
    if !Engine::is_bound(&*disk(), file)? {
        return Err(exit::of(OpenError::NotBound { path: file.display().to_string() }));
    }
    if let Some(window) = window {
        set_retention(file, window, client)?;
    }
    let window = settings::retention_ms(&*disk(), file);
    if page.is_json {
        page.set(&json!({ "path": file, "retention_ms": window }))
    } else {
        output::table(&[("retention", show_window(window))])
    }
}

pub(super) fn snapshot(file: &Path, client: ConnectOptions, page: &mut Page) -> Result<()> {
    let mut progress = Progress::new("building the snapshot");
    let state = snapshot::snapshot(&disk(), file, client, &mut |at| progress.set(at.bytes, at.bytes_total))
        .map_err(exit::of)?;
    drop(progress);
    if page.is_json {
        return page.set(&state);
    }
    let (size, removed) = (output::bytes(state.bytes), output::bytes(state.retained_offset));
    let uploaded = output::bytes(state.uploaded_bytes);
    let uploaded = if state.incremental { format!(", after an upload of {uploaded}") } else { String::new() };
    println!(
        "the snapshot holds commit {} in {size}{uploaded}; retention has removed the stream's first {removed}",
        state.commit
    );
    Ok(())
}
