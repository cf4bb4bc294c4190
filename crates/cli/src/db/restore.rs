//! Rebuilding a database from its stream, or a directory from the streams below a URL.

use super::failure::failure;
use super::holder::{self, Below};
use super::list::explain_directory;
use super::local::disk;
use super::privacy::Privacy;
use super::{files, whole};
use crate::exit::{self, Status};
use crate::output::{self, Progress};
use anyhow::{Context as _, Result};
use highwater_api::databases::Database;
use highwater_base::Millis;
use highwater_client::code::{Code, Coded as _};
use highwater_client::{Nodes, Options};
use highwater_protect::files::Stored;
use highwater_protect::record::FILES;
use highwater_sqlite::outbox::detect::file_may_have_outbox;
use highwater_sqlite::replicator::ConnectOptions;
use highwater_sqlite::restore::{self, RestoreMode};
use serde_json::json;
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::Instant;

const RESTORE_ALL: &str = "To restore them all, end the target with a slash";

/// A bucket's head takes two requests, which run beside those for the file's permissions.
fn read_privacy_and_head(url: &str, file: &Path, nodes: Option<Nodes>) -> Result<Privacy> {
    std::thread::scope(|scope| {
        // Without a thread, the restore reads the head itself.
        drop(std::thread::Builder::new().spawn_scoped(scope, || holder::of(url, None).read_head_ahead()));
        Privacy::of_original(url, file, nodes)
    })
}

/// Restores the database of the stream at `url` to `file`.
pub fn run(url: &str, file: &Path, mode: RestoreMode, client: ConnectOptions, json: bool) -> Result<()> {
    let begun = Instant::now();
    let mut progress = Progress::new("restoring");
    let mut report = |at: restore::RestoreProgress| progress.set(at.bytes, at.bytes_total);
    let nodes = client.nodes.clone();
    let privacy = read_privacy_and_head(url, file, nodes.clone())?;
    let restored = restore::restore_recent(&disk(), url, file, mode, client, &mut report)
        .map_err(|error| explain_directory(exit::of(error), url, nodes.clone(), RESTORE_ALL))?;
    drop(progress);
    if mode != RestoreMode::Bound {
        privacy.keep_journal_mode(file);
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

/// Restores each database as a plain file, and then the other files, at and below `only`. One that fails does not stop the others.
pub fn directory(
    url: &str,
    mut below: Below,
    (root, only): (&Path, &Path),
    mut at: Option<Millis>,
    nodes: Option<&Nodes>,
    json: bool,
) -> Result<()> {
    let only = only.strip_prefix(".").unwrap_or(only);
    let mut lost = whole::check(url, &below.members(), nodes)?;
    lost.retain(|member| member == FILES || Path::new(member).starts_with(only));
    let mut stored = match below.has_files().then(|| Stored::salvage(url, &files::options(nodes))).transpose() {
        // The catalog's root is lost or corrupt, which costs no database.
        Err(error) if error.kind() == Code::Rejected => {
            eprintln!("highwater: the other files: {error}");
            lost.insert(FILES.to_owned());
            None
        }
        stored => stored.map_err(failure)?.flatten(),
    };
    let mut is_last_whole = false;
    if let Some((latest, time)) = stored.as_ref().zip(at) {
        is_last_whole = latest.contents().whole_time_ms == Some(time.0);
        let past = match latest.at(time.0) {
            Err(error) if error.kind() == Code::Damaged => {
                eprintln!("highwater: the other files: {error}");
                lost.insert(FILES.to_owned());
                None
            }
            Ok(None) => {
                eprintln!("highwater: warning: the other files were not protected at that time");
                None
            }
            past => past.map_err(failure)?,
        };
        at = past.as_ref().map(|(_, time_ms)| Millis(*time_ms)).or(at);
        stored = past.map(|(past, _)| past);
    }
    for other in below.catalogs.iter().filter(|other| !other.is_empty()) {
        eprintln!("highwater: warning: {other} has files, which only a restore of its own URL brings back");
    }
    below.databases.retain(|(name, _)| {
        Path::new(name).starts_with(only) && !stored.as_ref().is_some_and(|it| it.is_deleted(name))
    });
    for name in super::renamed::old_names(url, at, nodes)? {
        // `--only` can still ask for it by name.
        if only != Path::new(&name) && Path::new(&name).starts_with(only) {
            eprintln!("highwater: {name} is left out, because the program has renamed it");
            below.databases.retain(|(other, _)| *other != name);
        }
    }
    // A description can download as much as the restore itself.
    let holder = super::holder::of(url, nodes);
    if at.is_some() || has_clash(&below) {
        holder.describe(&mut below.databases);
    }
    for name in displaced(&below, at) {
        eprintln!("highwater: warning: {name} is left out, because a later database or folder has taken its name");
        below.databases.retain(|(other, _)| *other != name);
    }
    let mode = at.map_or(RestoreMode::Detached, RestoreMode::At);
    let restore_one = |name: &str, file: &Path, mode: RestoreMode| -> Result<u64> {
        let parent = file.parent().unwrap_or(root);
        std::fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
        let client = ConnectOptions { client: Options::from_environment(), nodes: nodes.cloned() };
        let mut progress = Progress::new("restoring");
        let mut report = |at: restore::RestoreProgress| progress.set(at.bytes, at.bytes_total);
        let url = super::names::stream_url(url, name);
        let privacy = read_privacy_and_head(&url, file, nodes.cloned())?;
        let restored =
            restore::restore_recent(&disk(), &url, file, mode, client, &mut report).inspect_err(|error| {
                if at.is_none() {
                    whole::hand_over(&url, error, nodes);
                }
            })?;
        privacy.keep_journal_mode(file);
        Ok(restored.lsn)
    };
    let mut results = Vec::new();
    let (mut failed, mut newer) = (0, 0);
    let leave_out = |name: &str| eprintln!("highwater: {name} is left out, because it had no commit yet");
    for entry in &mut below.databases {
        let (name, database) = &*entry;
        let file = std::path::absolute(root.join(name))?;
        if !existed(database, at) {
            leave_out(name);
            continue;
        }
        // The last whole state of the files outlives the retention window, and a database's history does not.
        let oldest = if is_last_whole { oldest_commit_after(database, at) } else { None };
        if oldest.is_some() {
            eprintln!("highwater: warning: {name} no longer has that time, so its oldest state is restored");
            newer += 1;
        }
        let new_folders = Vec::from_iter(file.ancestors().skip(1).take_while(|folder| !folder.exists()));
        let restored = restore_one(name, &file, oldest.map_or(mode, RestoreMode::Commit));
        if restored.is_err() && database.contents.is_none() {
            holder.describe(std::slice::from_mut(entry));
        }
        let (name, database) = &*entry;
        match restored {
            Err(_) if !existed(database, at) => {
                leave_out(name);
                // It fails unless the folder is empty.
                drop(new_folders.into_iter().try_for_each(std::fs::remove_dir));
            }
            Ok(commit) if json => results.push(json!({ "path": file, "commit": commit })),
            Ok(commit) => println!("{} holds commit {commit}", file.display()),
            Err(error) => {
                eprintln!("highwater: {name}: {error:#}");
                results.push(super::directory::error_json(&file, &error));
                failed += 1;
            }
        }
    }
    let databases = below.databases.iter().filter(|(_, database)| existed(database, at));
    let databases = Vec::from_iter(databases.map(|(name, _)| name.as_str()));
    let report = stored.map(|stored| stored.restore(root, only, &databases)).transpose().map_err(failure)?;
    let mut page = json!({ "databases": results, "lost": lost });
    if let Some(report) = &report {
        files::print_problems(report);
        if let Some(damage) = &report.damage {
            eprintln!("highwater: warning: {damage}");
        }
        if let Some(advice) = &report.way_back
            && !(report.pending.is_empty() && report.incomplete.is_empty())
        {
            eprintln!("highwater: {advice}");
        }
        page["files"] = serde_json::to_value(report)?;
    }
    if json {
        output::json(&page)?;
    } else if let Some(report) = &report {
        println!("{} holds {} other path(s)", root.display(), report.paths.saturating_sub(report.problems.len()));
    }
    let report = report.unwrap_or_default();
    match (failed, below.databases.len()) {
        _ if !only.as_os_str().is_empty() && databases.is_empty() && report.paths == 0 => {
            let text = format!("{url} has no {}. If it was deleted, add --at", only.display());
            Err(exit::coded(Code::NotFound, text))
        }
        (0, _) if !report.problems.is_empty() || !report.pending.is_empty() => {
            let count = report.problems.len() + report.pending.len();
            Err(exit::with(Status::Partly, format!("{count} path(s) were not restored, or only in an earlier version")))
        }
        (0, _) if !lost.is_empty() || report.damage.is_some() => {
            Err(exit::with(Status::Partly, "only the intact part of the directory was restored"))
        }
        (0, _) if newer > 0 => Err(exit::with(Status::Partly, format!("{newer} database(s) are newer than the files"))),
        (0, _) => Ok(()),
        (failed, all) if failed == all && report.paths <= report.problems.len() => {
            Err(exit::with(Status::Failed, "no database was restored"))
        }
        (failed, all) => Err(exit::with(Status::Partly, format!("{failed} of {all} databases were not restored"))),
    }
}

/// The oldest commit that can be restored, if it is later than `at`.
fn oldest_commit_after(database: &Database, at: Option<Millis>) -> Option<NonZeroU64> {
    let oldest = database.contents.as_ref()?.oldest.as_ref()?;
    if oldest.time_ms? > at?.0 { NonZeroU64::new(oldest.commit) } else { None }
}

/// Whether one database has the name of another's folder.
fn has_clash(below: &Below) -> bool {
    let names = BTreeSet::from_iter(below.databases.iter().map(|(name, _)| Path::new(name)));
    names.iter().any(|name| name.ancestors().skip(1).any(|folder| names.contains(folder)))
}

/// A stream outlives its database, so a name can have been both a database and a folder of databases. Returns the
/// databases of whichever was written earlier, as a start of `protect` decides it.
fn displaced(below: &Below, at: Option<Millis>) -> Vec<String> {
    let last_commit_ms = |database: &Database| database.contents.as_ref()?.last.as_ref()?.time_ms;
    let existing = below.databases.iter().filter(|(_, database)| existed(database, at));
    let times = Vec::from_iter(existing.map(|(name, database)| (name, last_commit_ms(database))));
    let mut displaced = Vec::new();
    for (name, time_ms) in &times {
        let folder = format!("{name}/");
        let inside = Vec::from_iter(times.iter().filter(|(other, _)| other.starts_with(&folder)));
        if inside.iter().any(|(_, other_ms)| other_ms >= time_ms) {
            displaced.push((*name).clone());
        } else {
            displaced.extend(inside.into_iter().map(|(other, _)| (*other).clone()));
        }
    }
    displaced
}

/// `false` only if its first commit is known to be later. History that retention has removed is an error instead.
pub(super) fn existed(database: &Database, at: Option<Millis>) -> bool {
    let Some(contents) = &database.contents else { return true };
    let first_ms = contents.oldest.as_ref().filter(|oldest| oldest.commit <= 1).and_then(|first| first.time_ms);
    contents.last.is_some() && first_ms.zip(at).is_none_or(|(first_ms, at)| first_ms <= at.0)
}
