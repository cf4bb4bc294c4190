//! `db restore`: finds out whether a URL names a database, a directory or a path in one.

mod database;
mod directory;
mod members;
mod one_moment;
mod other_paths;

use super::local::{absolute, connect_options};
use super::selection::{self, Only, Selection};
use super::subject::url_of;
use super::{captured, files, holder, list, oldest, protect, times, whole};
use crate::addresses::has_database_extension;
use crate::exit::{self, Status};
use anyhow::Result;
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_client::code::Code;
use highwater_protect::files::{PathKind, Selector};
use highwater_sqlite::capture::DirectoryStream;
use highwater_sqlite::restore::RestoreMode;
use percent_encoding::percent_decode_str;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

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
    let find = || if arguments.commit.is_none() { selection::stored_as_file(url, arguments.at, nodes) } else { None };
    // Side by side, because each takes round trips.
    let stored_file = std::thread::scope(|scope| {
        let search = std::thread::Builder::new().spawn_scoped(scope, find);
        let contact = holder::of(url, None).contact();
        contact.map(|_| search.map_or_else(|_| find(), |search| search.join().expect("the search does not panic")))
    })?;
    let restored = match stored_file {
        Some((above, path)) => restore_inside(arguments, above, path, nodes),
        None => restore_any(arguments, nodes),
    };
    restored.map_err(|error| oldest::explain(error, url, arguments.at, nodes))
}

/// Tries first what the target's name suggests. A key may be limited to one database, and then allows no listing.
fn restore_any(arguments: &Arguments, nodes: Option<&Nodes>) -> Result<()> {
    let &Arguments { ref url, ref file, detached, commit, at, ref only, json } = arguments;
    let is_directory = protect::is_directory(file) || only.is_some();
    if is_directory && commit.is_none() {
        match list::below(url, nodes.cloned()) {
            Ok(below) if below.is_directory() => return restore_listed(arguments, below, nodes),
            Err(error) if file.is_dir() || only.is_some() => return Err(error),
            Ok(below) if only.is_some() => {
                if !below.is_database
                    && let Some((above, path)) = selection::split(url, nodes)
                {
                    return restore_inside(arguments, above, path, nodes);
                }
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
                return restore_database(arguments, &file.join(name), mode, nodes);
            }
            Ok(below) if below.is_database => eprintln!(
                "highwater: warning: there is no folder {}, so the database becomes a file of that name. To restore \
                 into a folder, create it first",
                file.display()
            ),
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
    let Err(error) = restore_database(arguments, file, mode, nodes) else { return Ok(()) };
    if exit::is(&error, Status::Later) || exit::is_closed_output(&error) {
        return Err(error);
    }
    let Ok(below) = list::below(url, nodes.cloned()) else { return Err(error) };
    if below.is_database {
        if !whole::read_without_root(url, nodes) {
            return Err(error);
        }
        database::restore(url, &absolute(file)?, mode, connect_options(nodes), json)?;
        return Err(exit::with(Status::Partly, selection::WITHOUT_ROOT));
    }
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

fn restore_database(arguments: &Arguments, file: &Path, mode: RestoreMode, nodes: Option<&Nodes>) -> Result<()> {
    let &Arguments { ref url, commit, at, json, .. } = arguments;
    let restored = database::restore(url, &absolute(file)?, mode, connect_options(nodes), json);
    // A start sets an earlier state aside.
    if (restored.is_err() || commit.is_some() || at.is_some()) && captured::is_captured(file) {
        directory::warn_of_live_target(url, file, at, url_of(file) == url.trim_end_matches('/'));
    }
    restored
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
        && let Some((above, path)) = selection::split(url, nodes)
        && !DirectoryStream::exists(url, &files::options(nodes)).map_err(exit::of)?
    {
        return restore_inside(arguments, above, path, nodes);
    }
    let only = Only::read(url, &arguments.only.clone().unwrap_or_default(), nodes)?;
    let selection = Selection::read(url, below, &only, arguments.at, nodes)?;
    directory::restore(url, selection, &only, &arguments.file, nodes, arguments.json)
}

/// Restores one path of the directory at `url` as the target, or a file into a target that is a directory.
fn restore_inside(arguments: &Arguments, url: &str, from: PathBuf, nodes: Option<&Nodes>) -> Result<()> {
    let Arguments { file, at, json, .. } = arguments;
    if let Some(typed) = &arguments.only {
        let only = Only::below(&from, typed);
        let selection = Selection::read(url, list::below(url, nodes.cloned())?, &only, *at, nodes)?;
        return directory::restore(url, selection, &only, file, nodes, *json);
    }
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
    // The target is the path's own place, so its missing folders can get their stored owners and modes.
    let target = std::path::absolute(root.join(to.unwrap_or_default()))?;
    if target.ends_with(&from)
        && target.parent().is_some_and(|folder| !folder.exists())
        && let Some(top) = target.ancestors().nth(from.components().count())
    {
        return directory::restore(url, selection, &only, top, nodes, *json);
    }
    let renamed = Selector::Renamed { to: to.unwrap_or_default().into(), from };
    directory::restore(url, Selection { only: renamed, ..selection }, &only, &root, nodes, *json)
}
