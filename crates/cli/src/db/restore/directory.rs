//! Restores the selected databases and files of a directory, and reports what is missing.

use super::members::Members;
use super::one_moment::{Change, Target};
use super::other_paths;
use crate::db::failure::failure;
use crate::db::names::stream_url;
use crate::db::selection::{Only, Selection, existed};
use crate::db::subject::url_of;
use crate::db::{captured, files, holder, last_commits, times};
use crate::exit::{self, Status};
use crate::output;
use anyhow::Result;
use highwater_api::databases::Database;
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_client::code::Code;
use highwater_protect::counted;
use highwater_protect::files::{LastCommits, Selector, Stored};
use highwater_protect::record::FILES;
use highwater_sqlite::capture::{key_flag, quoted};
use highwater_sqlite::restore::RestoreMode;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::path::Path;

/// Restores each database as a plain file, and then the other files. One that fails does not stop the others.
pub(super) fn restore(
    url: &str,
    selection: Selection,
    wanted: &Only,
    root: &Path,
    nodes: Option<&Nodes>,
    json: bool,
) -> Result<()> {
    let Selection {
        only,
        databases: mut selected,
        files: mut stored,
        at,
        lost,
        old_names,
        is_last_whole,
        uploads,
        doubt,
        access,
    } = selection;
    if let Some(stored) = &mut stored {
        stored.keep_existing_folders(root, &only, &Vec::from_iter(selected.iter().map(|(name, _)| name.as_str())));
    }
    let holder = holder::of(url, nodes);
    let mode = at.map_or(RestoreMode::Detached, RestoreMode::At);
    let is_whole_root = matches!(only, Selector::Path(_) | Selector::Pattern(_));
    let members = Members::new(root, access.filter(|_| is_whole_root), nodes)?;
    let was_in_use = root.read_dir().is_ok_and(|mut entries| entries.next().is_some());
    let (mut results, mut restored_commits) = (BTreeMap::new(), BTreeMap::new());
    let absolute_root = std::path::absolute(root)?;
    let file_of = |name: &str| absolute_root.join(only.destination(name.as_ref()).unwrap_or_default());
    let show = |file: &Path, commit: u64| {
        if !json {
            println!("{} holds commit {commit}", file.display());
        }
        json!({ "path": file, "commit": commit })
    };
    let (mut failed, mut newer) = (0, 0);
    let mut commits = LastCommits::default();
    let leave_out = |name: &str| {
        let was_file = stored.as_ref().is_some_and(|files| files.paths().any(|path| path == Path::new(name)));
        if !was_file {
            eprintln!("highwater: {name} is left out, because it had no commit yet");
        }
    };
    for entry in &mut selected {
        let (name, database) = &*entry;
        let file = file_of(name);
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
        let restored = members.restore(&stream_url(url, name), &file, oldest.map_or(mode, RestoreMode::Commit));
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
            Ok(commit) => {
                commits.add(name, commit.number, commit.time.map(|time| time.0));
                results.insert(name.clone(), show(&file, commit.number));
                restored_commits.insert(name.clone(), commit);
            }
            Err(error) => {
                commits.leave_out(name);
                eprintln!("highwater: {name}: {error:#}");
                results.insert(name.clone(), crate::db::directory::error_json(&file, &error));
                failed += 1;
            }
        }
    }
    // A catalog has its own rule.
    if at.is_none() && stored.is_none() && failed == 0 {
        let target = Target { url, nodes, members: &members, file_of: &file_of, left_out: &old_names };
        for (name, change) in target.catch_up(restored_commits, |name| only.matches(name) && !lost.contains(name)) {
            match change {
                Change::Holds(commit) => drop(results.insert(name.clone(), show(&file_of(&name), commit))),
                Change::Renamed => {
                    eprintln!("highwater: {name} is removed again, because the program has renamed it meanwhile");
                    results.remove(&name);
                }
            }
        }
    }
    let databases = selected.iter().filter(|(_, database)| existed(database, at));
    let databases = Vec::from_iter(databases.map(|(name, _)| name.as_str()));
    if is_whole_root && stored.as_ref().is_some_and(|stored| stored.list(&only).next().is_some()) {
        members.create_root()?;
    }
    if let Some(stored) = &mut stored {
        fit_files(url, nodes, stored, commits, |name| only.matches(name) && !lost.contains(name))?;
    }
    let mut others = Vec::new();
    if was_in_use && wanted.is_everything() {
        others = other_paths::find(root, results.keys().map(Path::new).chain(stored.iter().flat_map(Stored::paths)));
    }
    let report = stored.map(|stored| stored.restore_selected(root, &only, &databases)).transpose().map_err(failure)?;
    // It has removed the unfinished downloads of an earlier restore.
    others.retain(|path| root.join(path).symlink_metadata().is_ok());
    let mut destinations = selected.iter().filter_map(|(name, _)| only.destination(name.as_ref()));
    let has_captured_name = destinations.any(|path| captured::is_captured(&root.join(path)));
    let is_live = has_captured_name || highwater_protect::files::Status::of(root).is_some();
    let has_failure = failed > 0 || report.as_ref().is_some_and(|it| !it.problems.is_empty());
    let will_be_set_aside = has_captured_name && at.is_some();
    if is_live && (wanted.is_everything() || has_failure || will_be_set_aside) {
        warn_of_live_target(url, root, at, is_stored_at(root, url, &databases));
    } else {
        other_paths::warn(root, &others);
    }
    let unfinished = uploads.report_unfinished(&selected);
    let results = Vec::from_iter(results.into_values());
    let mut page = json!({ "databases": results, "lost": lost, "unfinished": unfinished, "at": times::show(at) });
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
    let has_no_files = report.as_ref().is_none_or(|report| report.paths == 0 && report.pending.is_empty());
    let has_nothing = databases.is_empty() && has_no_files;
    let is_not_found = has_nothing && !wanted.is_everything();
    if json {
        output::json(&page)?;
    } else if let Selector::Renamed { from, to } = &only
        && report.as_ref().is_some_and(|it| it.paths > 0 && it.problems.is_empty())
    {
        println!("{} holds {} of {url}", root.join(to).display(), from.display());
    } else if let Some(report) = &report
        && !is_not_found
        && !unfinished.contains(FILES)
        && (report.paths > 0 || databases.is_empty())
    {
        let (root, other) = (root.display(), if databases.is_empty() { "" } else { "other " });
        match report.paths.saturating_sub(report.problems.len()) {
            0 if !report.problems.is_empty() => {}
            0 => println!("{root} holds no {other}stored file"),
            1 => println!("{root} holds 1 {other}stored file or folder"),
            count => println!("{root} holds {count} {other}stored files and folders"),
        }
    }
    let report = report.unwrap_or_default();
    let lacking = BTreeSet::from_iter(report.problems.keys().chain(&report.pending).chain(report.incomplete.keys()));
    match (failed, selected.len()) {
        _ if has_nothing && !unfinished.is_empty() => Err(exit::coded(Code::Empty, "nothing was restored")),
        _ if is_not_found => Err(wanted.not_found(url, at)),
        (0, _) if !lacking.is_empty() => {
            let count = lacking.len();
            Err(exit::with(
                Status::Partly,
                format!("{} could not be restored, or only in an earlier version", counted(count, "path")),
            ))
        }
        (0, _) if !lost.is_empty() || report.damage.is_some() => {
            Err(exit::with(Status::Partly, "only the intact part of the directory was restored"))
        }
        (0, _) if !unfinished.is_empty() => Err(exit::with(Status::Partly, "only a part of the directory is stored")),
        (0, _) if newer > 0 => {
            Err(exit::with(Status::Partly, format!("the files are older than {}", counted(newer, "database"))))
        }
        (0, _) => doubt.map_or(Ok(()), |doubt| Err(exit::with(Status::Partly, doubt))),
        (failed, all) if failed == all && report.paths <= report.problems.len() => {
            Err(exit::with(Status::Failed, "no database was restored"))
        }
        (failed, all) => {
            Err(exit::with(Status::Partly, format!("{failed} of {} could not be restored", counted(all, "database"))))
        }
    }
}

/// Chooses the files that belong to the restored `commits`, beside which their writer may have been running.
fn fit_files(
    url: &str,
    nodes: Option<&Nodes>,
    stored: &mut Stored,
    mut commits: LastCommits,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<()> {
    // A failure costs only the deletions of these moments, and the warning names that.
    let read_streams = || last_commits::read_wanted(url, nodes, &is_wanted).ok();
    if !stored.catch_up(&commits, read_streams).map_err(failure)? {
        eprintln!(
            "highwater: warning: {url} was written during this restore, so its databases can be of different moments, and \
             files that the program has deleted or renamed meanwhile are kept. For the state of one moment, restore with --at '1s ago'"
        );
    }
    for name in stored.awaited_databases().iter().filter(|name| !is_wanted(name)) {
        commits.leave_out(name);
    }
    stored.follow_commits(&commits);
    Ok(())
}

/// The oldest commit that can be restored, if it is later than `at`.
fn oldest_commit_after(database: &Database, at: Option<Millis>) -> Option<NonZeroU64> {
    let oldest = database.contents.as_ref()?.oldest.as_ref()?;
    if oldest.time_ms? > at?.0 { NonZeroU64::new(oldest.commit) } else { None }
}

/// `is_own` says that the target is stored at `url`. A rollback of another URL would undo another application's writes.
pub(super) fn warn_of_live_target(url: &str, target: &Path, at: Option<Millis>, is_own: bool) {
    let advice = if is_own {
        let time = times::show(at).unwrap_or("TIME".to_owned());
        let rollback = format!("highwater db rollback {} --at {time}{}", quoted(url), key_flag(url));
        format!("To take all of it back to an earlier time, run `{rollback}`, and start again")
    } else {
        format!("It is not stored at {url}, so restore into a new directory instead")
    };
    eprintln!(
        "highwater: warning: {} belongs to `protect`, and a restore replaces nothing in it, but adds what is missing. \
         Move an ordinary file away to restore it. A start would set a restored database aside. {advice}",
        target.display()
    );
}

fn is_stored_at(root: &Path, url: &str, databases: &[&str]) -> bool {
    let url = url.trim_end_matches('/');
    let is_member = |name: &&str| url_of(&root.join(name)) == stream_url(url, name);
    match highwater_protect::files::Status::of(root) {
        Some(files) => files.url == url,
        None => databases.iter().any(is_member),
    }
}
