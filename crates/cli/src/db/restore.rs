//! Rebuilding a database from its stream.

use super::local::disk;
use crate::exit;
use crate::output::{self, Progress};
use anyhow::Result;
use highwater_sqlite::outbox::detect::file_may_have_outbox;
use highwater_sqlite::replicator::ConnectOptions;
use highwater_sqlite::replicator::StreamError;
use highwater_sqlite::restore::{self, RestoreMode};
use serde_json::json;
use std::path::Path;
use std::time::Instant;

/// Restores the database of the stream at `url` to `file`.
pub fn run(url: &str, file: &Path, mode: RestoreMode, client: ConnectOptions, json: bool) -> Result<()> {
    let begun = Instant::now();
    let mut progress = Progress::new("restoring");
    let mut report = |at: restore::RestoreProgress| progress.set(at.bytes, at.bytes_total);
    let restored =
        restore::restore_as(&disk(), url, file, mode, client, &mut report).map_err(exit::of(StreamError::code))?;
    drop(progress);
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
        println!("the first write claims the stream and fences its owner; until then the file follows the stream");
    } else {
        println!(
            "it is a plain SQLite file; copy it over the closed database and run `highwater db adopt` (with --force if that is captured), or bind it to a new stream"
        );
    }
    Ok(())
}
