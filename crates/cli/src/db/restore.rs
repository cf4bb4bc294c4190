//! Rebuilding a database from its stream, or a directory from the streams below a URL.

use super::failure::failure;
use super::local::{absolute, connect_options, disk};
use super::privacy::Privacy;
use super::selection::{self, Only, Selection, existed};
use super::{captured, files, holder, list, oldest, protect, times, whole};
use crate::addresses::has_database_extension;
use crate::exit::{self, Status};
use crate::output::{self, Progress};
use anyhow::{Context as _, Result};
use highwater_api::databases::Database;
use highwater_base::Millis;
use highwater_client::code::Code;
use highwater_client::{Nodes, Options};
use highwater_protect::counted;
use highwater_protect::files::{PathKind, Selector};
use highwater_sqlite::capture::{DirectoryStream, key_flag, quoted};
use highwater_sqlite::outbox::detect::file_may_have_outbox;
use highwater_sqlite::replicator::ConnectOptions;
use highwater_sqlite::restore::{self, RestoreMode};
use percent_encoding::percent_decode_str;
use serde_json::json;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Instant;

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Arguments {
    /// URL of a database, of a directory, or of a path in that
    url: String,
    /// Where to restore it; nothing there is replaced
    #[arg(value_name = "PATH")]
    file: PathBuf,
    /// Write a plain SQLite file that is not bound to the stream and can never claim it
    #[arg(long)]
    detached: bool,
    /// Restore the database as of this commit; implies --detached
    #[arg(long, value_name = "N")]
    commit: Option<NonZeroU64>,
    /// Restore the last commit made by this time, such as "2026-03-01 14:30" (UTC), 2026-03-01T14:30:00+01:00 or "10m ago"; implies --detached
    #[arg(long, value_name = "TIME", value_parser = times::restore_time, conflicts_with = "commit")]
    at: Option<Millis>,
    /// Of a directory, restore only this file or folder, or what matches, such as media/a.jpg or '*.jpg'
    #[arg(long, value_name = "NAME", conflicts_with = "commit")]
    only: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(arguments: &Arguments, nodes: Option<&Nodes>) -> Result<()> {
    let url = &arguments.url;
    holder::of(url, None).contact()?;
    restore_any(arguments, nodes).map_err(|error| oldest::explain(error, url, arguments.at, nodes))
}

/// Tries first what the target's name suggests. A key may be limited to one database, and then allows no listing.
fn restore_any(arguments: &Arguments, nodes: Option<&Nodes>) -> Result<()> {
    let &Arguments { ref url, ref file, detached, commit, at, ref only, json } = arguments;
    let is_directory = protect::is_directory(file) || only.is_some();
    if is_directory && commit.is_none() {
        match list::below(url, nodes.cloned()) {
            Ok(below) if below.is_directory() => return restore_listed(arguments, below, nodes),
            Err(error) if file.is_dir() || only.is_some() => return Err(error),
            Ok(_) if only.is_some() => {
                let text = format!("--only needs a protected directory, and there is none at {url}");
                return Err(exit::coded(Code::NotFound, text));
            }
            // Without the listing, a stored directory would be reported as missing.
            Err(error) if exit::is(&error, Status::Later) => return Err(error),
            // One database may be restored to a name that ends with a slash, also with a key for it alone.
            Err(error) => list::warn_of_failure(url, &error),
            Ok(below) if below.is_database && file.is_dir() => {
                let name = percent_decode_str(url.trim_end_matches('/').rsplit('/').next().unwrap_or_default())
                    .decode_utf8_lossy();
                let name = Path::new(&*name).file_name().unwrap_or_default();
                let mode = at.map_or(RestoreMode::Detached, RestoreMode::At);
                return database(url, &absolute(&file.join(name))?, mode, connect_options(nodes), json);
            }
            Ok(below) if below.is_database => {}
            Ok(below) => match selection::split(url, nodes) {
                Some((above, path)) => return restore_inside(arguments, above, path, nodes),
                None => drop(whole::check(url, &below.members(), nodes)?),
            },
        }
    }
    // A bound file is for the extension, which cannot use a bucket.
    let latest =
        if detached || !holder::of(url, nodes).has_server() { RestoreMode::Detached } else { RestoreMode::Bound };
    let mode = commit.map_or(at.map_or(latest, RestoreMode::At), RestoreMode::Commit);
    let Err(error) = database(url, &absolute(file)?, mode, connect_options(nodes), json) else { return Ok(()) };
    if captured::is_captured(file) {
        warn_of_live_target(url, file, at);
    }
    if exit::is(&error, Status::Later) || exit::is_closed_output(&error) {
        return Err(error);
    }
    let Some(below) = list::below(url, nodes.cloned()).ok().filter(|below| !below.is_database) else {
        return Err(error);
    };
    // A script that expects one database under that name must not get a directory.
    let expects_database = commit.is_some() || file.is_file() || has_database_extension(&file.to_string_lossy());
    if below.is_directory() && expects_database {
        let text =
            format!("{url} is a directory. To restore it all, end the target with a slash, and give no --commit");
        return Err(exit::coded(Code::NotFound, text));
    }
    if below.is_directory() {
        return restore_listed(arguments, below, nodes);
    }
    match selection::split(url, nodes) {
        Some((above, path)) if commit.is_none() => restore_inside(arguments, above, path, nodes),
        _ => Err(explain_key(error, url)),
    }
}

/// The files of an encrypted directory cannot be seen without its key.
fn explain_key(error: anyhow::Error, url: &str) -> anyhow::Error {
    let parents = std::iter::successors(Some(url), |url| url.rsplit_once('/').map(|(parent, _)| parent));
    let within_bucket = parents.skip(1).take_while(|parent| parent.trim_end_matches('/').matches('/').count() > 2);
    let mut refusals = within_bucket.filter_map(|parent| holder::of(parent, None).contact().err());
    match refusals.find(|refusal| exit::is(refusal, Status::Wrong)) {
        Some(refusal) => exit::with_advice(&error, &format!("It may be a file of {refusal}")),
        None => error,
    }
}

fn restore_listed(arguments: &Arguments, below: holder::Below, nodes: Option<&Nodes>) -> Result<()> {
    let url = arguments.url.trim_end_matches('/');
    let has_own_start = below.other_streams.iter().flatten().any(|it| format!("/{it}") == DirectoryStream::SUFFIX);
    if !below.has_files()
        && !has_own_start
        && arguments.only.is_none()
        && let Some((above, path)) = selection::split(url, nodes)
        && !DirectoryStream::exists(url, &files::options(nodes)).map_err(exit::of)?
    {
        return restore_inside(arguments, above, path, nodes);
    }
    let only = Only::read(url, &arguments.only.clone().unwrap_or_default(), nodes)?;
    let selection = Selection::read(url, below, &only, arguments.at, nodes)?;
    directory(url, selection, &only, &arguments.file, nodes, arguments.json)
}

/// Restores one path of the directory at `url` as the target, or a file into a target that is a directory.
fn restore_inside(arguments: &Arguments, url: &str, from: PathBuf, nodes: Option<&Nodes>) -> Result<()> {
    let Arguments { file, at, json, .. } = arguments;
    let only = Only { typed: from.clone(), readings: vec![Selector::Path(from.clone())] };
    let selection = Selection::read(url, list::below(url, nodes.cloned())?, &only, *at, nodes)?;
    let first = selection.files.as_ref().and_then(|files| files.list(&selection.only).next());
    let (root, to) = if first.is_none_or(|listed| listed.kind == PathKind::Folder) {
        (file.clone(), None)
    } else if protect::is_directory(file) {
        (file.clone(), from.file_name())
    } else {
        (std::path::absolute(file.with_file_name("."))?, file.file_name())
    };
    let renamed = Selector::Renamed { to: to.unwrap_or_default().into(), from };
    directory(url, Selection { only: renamed, ..selection }, &only, &root, nodes, *json)
}

fn warn_of_live_target(url: &str, target: &Path, at: Option<Millis>) {
    eprintln!(
        "highwater: warning: {} is in use by `protect`, and a restore replaces nothing in it. To take all of it back \
         to an earlier time, run `highwater db rollback {} --at {}{}`, and start again",
        target.display(),
        quoted(url),
        times::show(at).unwrap_or("TIME".to_owned()),
        key_flag(url)
    );
}

/// A bucket's head takes two requests, which run beside those for the file's permissions.
fn read_privacy_and_head(url: &str, file: &Path, nodes: Option<Nodes>) -> Result<Privacy> {
    std::thread::scope(|scope| {
        // Without a thread, the restore reads the head itself.
        drop(std::thread::Builder::new().spawn_scoped(scope, || holder::of(url, None).read_head_ahead()));
        Privacy::of_original(url, file, nodes)
    })
}

/// Restores the database of the stream at `url` to `file`.
fn database(url: &str, file: &Path, mode: RestoreMode, client: ConnectOptions, json: bool) -> Result<()> {
    let begun = Instant::now();
    let mut progress = Progress::new("restoring");
    let mut report = |at: restore::RestoreProgress| progress.set(at.bytes, at.bytes_total);
    let privacy = read_privacy_and_head(url, file, client.nodes.clone())?;
    let restored = restore::restore_recent(&disk(), url, file, mode, client, &mut report).map_err(exit::of)?;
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

/// Restores each database as a plain file, and then the other files. One that fails does not stop the others.
fn directory(
    url: &str,
    selection: Selection,
    wanted: &Only,
    root: &Path,
    nodes: Option<&Nodes>,
    json: bool,
) -> Result<()> {
    let Selection { only, databases: mut selected, files: stored, at, lost, is_last_whole } = selection;
    let holder = holder::of(url, nodes);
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
    for entry in &mut selected {
        let (name, database) = &*entry;
        let file = std::path::absolute(root.join(only.destination(name.as_ref()).unwrap_or_default()))?;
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
    let databases = selected.iter().filter(|(_, database)| existed(database, at));
    let databases = Vec::from_iter(databases.map(|(name, _)| name.as_str()));
    let report = stored.map(|stored| stored.restore_selected(root, &only, &databases)).transpose().map_err(failure)?;
    let is_live = highwater_protect::files::Status::of(root).is_some()
        || databases.iter().any(|name| captured::is_captured(&root.join(name)));
    if is_live && (wanted.is_everything() || failed > 0 || report.as_ref().is_some_and(|it| !it.problems.is_empty())) {
        warn_of_live_target(url, root, at);
    }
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
    } else if let Selector::Renamed { from, to } = &only
        && report.as_ref().is_some_and(|it| it.paths > 0 && it.problems.is_empty())
    {
        println!("{} holds {} of {url}", root.join(to).display(), from.display());
    } else if let Some(report) = &report {
        println!(
            "{} holds {}",
            root.display(),
            counted(report.paths.saturating_sub(report.problems.len()), "other stored path")
        );
    }
    let report = report.unwrap_or_default();
    match (failed, selected.len()) {
        _ if !wanted.is_everything() && databases.is_empty() && report.paths == 0 && report.pending.is_empty() => {
            Err(wanted.not_found(url, at))
        }
        (0, _) if !report.problems.is_empty() || !report.pending.is_empty() => {
            let count = report.problems.len() + report.pending.len();
            Err(exit::with(
                Status::Partly,
                format!("{} could not be restored, or only in an earlier version", counted(count, "path")),
            ))
        }
        (0, _) if !lost.is_empty() || report.damage.is_some() => {
            Err(exit::with(Status::Partly, "only the intact part of the directory was restored"))
        }
        (0, _) if newer > 0 => {
            Err(exit::with(Status::Partly, format!("the files are older than {}", counted(newer, "database"))))
        }
        (0, _) => Ok(()),
        (failed, all) if failed == all && report.paths <= report.problems.len() => {
            Err(exit::with(Status::Failed, "no database was restored"))
        }
        (failed, all) => {
            Err(exit::with(Status::Partly, format!("{failed} of {} could not be restored", counted(all, "database"))))
        }
    }
}

/// The oldest commit that can be restored, if it is later than `at`.
fn oldest_commit_after(database: &Database, at: Option<Millis>) -> Option<NonZeroU64> {
    let oldest = database.contents.as_ref()?.oldest.as_ref()?;
    if oldest.time_ms? > at?.0 { NonZeroU64::new(oldest.commit) } else { None }
}
