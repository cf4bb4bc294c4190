//! Rebuilding a database from its stream, or a directory from the streams below a URL.

use super::list::{Below, explain_directory};
use super::local::disk;
use super::privacy::{Privacy, keep_journal_mode};
use crate::exit::{self, Status};
use crate::output::{self, Progress};
use anyhow::{Context as _, Result};
use highwater_api::databases::Database;
use highwater_base::Millis;
use highwater_client::{Nodes, Options};
use highwater_sqlite::outbox::detect::file_may_have_outbox;
use highwater_sqlite::replicator::ConnectOptions;
use highwater_sqlite::replicator::StreamError;
use highwater_sqlite::restore::{self, RestoreMode};
use serde_json::json;
use std::path::Path;
use std::time::Instant;

const RESTORE_ALL: &str = "To restore them all, end the target with a slash";

/// Restores the database of the stream at `url` to `file`.
pub fn run(url: &str, file: &Path, mode: RestoreMode, client: ConnectOptions, json: bool) -> Result<()> {
    let begun = Instant::now();
    let mut progress = Progress::new("restoring");
    let mut report = |at: restore::RestoreProgress| progress.set(at.bytes, at.bytes_total);
    let nodes = client.nodes.clone();
    let _privacy = Privacy::of_original(url, file, nodes.clone())?;
    let restored = restore::restore_as(&disk(), url, file, mode, client, &mut report)
        .map_err(|error| explain_directory(exit::of(StreamError::code)(error), url, nodes.clone(), RESTORE_ALL))?;
    drop(progress);
    if mode != RestoreMode::Bound {
        keep_journal_mode(url, file, nodes);
    }
    let seconds = begun.elapsed().as_secs_f64();
    if mode != RestoreMode::Bound && file_may_have_outbox(&*disk(), file).unwrap_or(false) {
        eprintln!(
            "highwater: {} has an outbox. Once the file is bound or adopted it sends its unsent rows, even those that a \
             branch was holding. To drop them, first run DELETE FROM highwater_outbox on it with sqlite3",
            file.display()
        );
    }
    if json {
        return output::json(&json!({
            "path": file, "url": url, "commit": restored.lsn, "epoch": restored.epoch,
            "stream_bytes": restored.bytes, "incomplete_commit": restored.incomplete, "seconds": seconds,
            "detached": mode != RestoreMode::Bound,
        }));
    }
    let read = output::bytes(restored.bytes);
    println!("{} holds commit {} of {url}; {read} read in {seconds:.1} s", file.display(), restored.lsn);
    if restored.incomplete {
        println!("skipped an incomplete, unacknowledged commit at the end of the stream");
    }
    if let RestoreMode::At(time) = mode {
        println!("that is the last commit made by {}", super::times::show(Some(time)).unwrap_or_default());
    }
    if mode == RestoreMode::Bound {
        println!(
            "retention is {}; change it with `highwater db retention`",
            super::times::show_window(highwater_sqlite::settings::retention_ms(&*disk(), file))
        );
        println!(
            "the first write claims the stream and fences its current writer; until then the file follows the stream"
        );
    } else {
        println!("this is a copy, as a plain SQLite file. The database at that URL is unchanged");
    }
    Ok(())
}

/// Restores each database as a plain file. One that fails does not stop the others.
pub fn directory(
    url: &str,
    below: Below,
    root: &Path,
    at: Option<Millis>,
    nodes: Option<&Nodes>,
    json: bool,
) -> Result<()> {
    let mode = at.map_or(RestoreMode::Detached, RestoreMode::At);
    let restore_one = |name: &str, file: &Path| -> Result<u64> {
        let parent = file.parent().unwrap_or(root);
        std::fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
        let client = ConnectOptions { client: Options::from_environment(), nodes: nodes.cloned() };
        let mut progress = Progress::new("restoring");
        let mut report = |at: restore::RestoreProgress| progress.set(at.bytes, at.bytes_total);
        let url = super::names::stream_url(url, name);
        let _privacy = Privacy::of_original(&url, file, nodes.cloned())?;
        let restored = restore::restore_as(&disk(), &url, file, mode, client, &mut report)?;
        keep_journal_mode(&url, file, nodes.cloned());
        Ok(restored.lsn)
    };
    let mut results = Vec::new();
    let mut failed = 0;
    for (name, database) in &below.databases {
        let file = std::path::absolute(root.join(name))?;
        if !existed(database, at) {
            eprintln!("highwater: {name} is left out, because it had no commit yet");
            continue;
        }
        match restore_one(name, &file) {
            Ok(commit) if json => results.push(json!({ "path": file, "commit": commit })),
            Ok(commit) => println!("{} holds commit {commit}", file.display()),
            Err(error) => {
                eprintln!("highwater: {name}: {error:#}");
                results.push(super::directory::error_json(&file, &error));
                failed += 1;
            }
        }
    }
    if json {
        output::json(&json!({ "databases": results }))?;
    }
    match (failed, below.databases.len()) {
        (0, _) => Ok(()),
        (failed, all) if failed == all => Err(exit::with(Status::Failed, "no database was restored")),
        (failed, all) => Err(exit::with(Status::Partly, format!("{failed} of {all} databases were not restored"))),
    }
}

/// `false` only if its first commit is known to be later. History that retention has removed is an error instead.
pub(super) fn existed(database: &Database, at: Option<Millis>) -> bool {
    let Some(contents) = &database.contents else { return true };
    let first_ms = contents.oldest.as_ref().filter(|oldest| oldest.commit <= 1).and_then(|first| first.time_ms);
    contents.last.is_some() && first_ms.zip(at).is_none_or(|(first_ms, at)| first_ms <= at.0)
}
