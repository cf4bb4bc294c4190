//! Restores one database from its stream.

use crate::db::local::disk;
use crate::db::privacy::Privacy;
use crate::db::{captured, holder, times};
use crate::exit;
use crate::output::{self, Progress};
use anyhow::Result;
use highwater_client::Nodes;
use highwater_sqlite::outbox::detect::file_may_have_outbox;
use highwater_sqlite::replicator::ConnectOptions;
use highwater_sqlite::restore::{self, RestoreMode};
use serde_json::json;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Instant;

pub(super) const ROOT: u32 = 0;

/// A bucket's head takes two requests, which run beside those for the file's permissions.
pub(super) fn read_privacy_and_head(url: &str, file: &Path, nodes: Option<Nodes>) -> Result<Privacy> {
    std::thread::scope(|scope| {
        // Without a thread, the restore reads the head itself.
        drop(std::thread::Builder::new().spawn_scoped(scope, || holder::of(url, None).read_head_ahead()));
        Privacy::of_original(url, file, nodes)
    })
}

/// Its program would go on with the replaced file, and write that one's journal beside the restored database.
pub(super) fn is_empty_and_open(file: &Path) -> bool {
    file.metadata().is_ok_and(|it| it.is_file() && it.len() == 0) && highwater_sqlite::capture::is_open(file)
}

/// Restores the database of the stream at `url` to `file`.
pub(super) fn restore(url: &str, file: &Path, mode: RestoreMode, client: ConnectOptions, json: bool) -> Result<()> {
    let begun = Instant::now();
    let mut progress = Progress::new("restoring");
    let mut report = |at: restore::RestoreProgress| progress.set(at.bytes, at.bytes_total);
    let privacy = read_privacy_and_head(url, file, client.nodes.clone())?;
    // A script may hold its temporary file open, so this is no error.
    let is_open = is_empty_and_open(file);
    let restored = restore::restore_recent(&disk(), url, file, mode, client, &mut report).map_err(exit::of)?;
    drop(progress);
    if mode != RestoreMode::Bound {
        privacy.keep_journal_mode(file);
    }
    let folder_owner = file.parent().and_then(|folder| folder.metadata().ok()).map(|folder| folder.uid());
    let is_for_other_user = rustix::process::geteuid().is_root() && folder_owner.is_some_and(|owner| owner != ROOT);
    if is_for_other_user || captured::is_captured(file) {
        privacy.keep_access(file);
    }
    if is_open {
        eprintln!(
            "highwater: warning: a process has the empty file open that {} has replaced. If that is your program, restart \
             it before it writes, or it can damage this copy",
            file.display()
        );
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
        println!("that is the last commit made by {}", times::show(Some(time)).unwrap_or_default());
    }
    if mode == RestoreMode::Bound {
        println!(
            "retention is {}; change it with `highwater db retention`",
            times::show_window(highwater_sqlite::settings::retention_ms(&*disk(), file))
        );
        println!(
            "the first write claims the stream and fences its current writer; until then the file follows the stream"
        );
    } else {
        println!("this is a copy, as a plain SQLite file. The database at that URL is unchanged");
    }
    Ok(())
}
