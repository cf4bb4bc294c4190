//! `highwater ls`: lists what a restore would give.

use super::remote::{Download, scratch_directory};
use super::selection::{self, Only, Selection, existed};
use super::subject::{Prefer, resolve, url_of};
use super::{holder, list, oldest, times};
use crate::addresses::Operand;
use crate::exit::{self, Status};
use crate::manage::{columns, text};
use crate::output;
use anyhow::Result;
use highwater_api::databases::Database;
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_client::code::Code;
use highwater_protect::counted;
use highwater_protect::files::{PathKind, Selector, Stored};
use highwater_protect::names::stream_url;
use highwater_sqlite::restore::RestoreMode;
use serde::Serialize;
use serde_json::json;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// URL of a protected directory or database, or its path on this machine
    url: Operand,
    /// List only this file or folder, or what matches, such as media or '*.jpg'
    #[arg(value_name = "PATH")]
    only: Option<PathBuf>,
    /// List what was stored at this time, such as "2026-03-01 14:30" (UTC) or "10m ago"
    #[arg(long, value_name = "TIME", value_parser = times::restore_time)]
    at: Option<Millis>,
    /// Other nodes of the same cluster, for failover [env: HIGHWATER_NODES]
    #[arg(long, value_name = "URL,URL")]
    nodes: Option<Nodes>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Row {
    path: String,
    kind: PathKind,
    bytes: Option<u64>,
    modified: Option<String>,
    /// What a restore would lack.
    problem: Option<String>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let (operand, nodes) = (&arguments.url, arguments.nodes.as_ref());
    let url = if operand.path.exists() { url_of_path(operand, nodes)? } else { operand.url.clone() };
    let url = url.trim_end_matches('/');
    if url.is_empty() {
        return Err(exit::with(
            Status::Wrong,
            format!("{} has no URL of its own; give that of its directory", operand.path.display()),
        ));
    }
    holder::of(url, nodes).contact()?;
    list_any(url, arguments).map_err(|error| oldest::explain(error, url, arguments.at, nodes))
}

fn url_of_path(operand: &Operand, nodes: Option<&Nodes>) -> Result<String> {
    let path = operand.path.canonicalize()?;
    let inside = path.ancestors().skip(1).find_map(|root| {
        let url = highwater_protect::files::Status::of(root)?.url;
        Some(stream_url(&url, path.strip_prefix(root).ok()?.to_str()?))
    });
    let as_bucket = format!("If it is a bucket, give file://{}", path.display());
    // A database or a directory in there may have a URL of its own.
    if let Some(url) = inside
        && url_of(&path).is_empty()
        && highwater_protect::files::Status::of(&path).is_none()
    {
        return Ok(url);
    }
    Ok(resolve(operand, Prefer::Path, nodes).map_err(|error| exit::with_advice(&error, &as_bucket))?.url)
}

fn list_any(url: &str, arguments: &Arguments) -> Result<()> {
    let (typed, nodes) = (arguments.only.clone().unwrap_or_default(), arguments.nodes.as_ref());
    let below = list::below(url, nodes.cloned())?;
    if below.is_database
        && arguments.only.is_none()
        && selection::stored_as_file(url, arguments.at, nodes).is_none()
        && let Some(database) = holder::of(url, nodes).database()?
    {
        let name = url.rsplit('/').next().unwrap_or_default();
        return print(url, vec![database_row(url, name, &database, arguments.at, nodes, &mut None)?], arguments.json);
    }
    if !below.has_files()
        && let Some((above, path)) = selection::split(url, nodes)
    {
        let only = match &arguments.only {
            Some(typed) => Only::below(&path, typed),
            None => Only { readings: Selector::readings(&path, &[]), typed: path },
        };
        return list_directory(above, list::below(above, nodes.cloned())?, &only, arguments);
    }
    if !below.is_directory() && below.catalogs.is_empty() {
        return Err(exit::coded(Code::NotFound, format!("no directory is stored at {url}")));
    }
    list_directory(url, below, &Only::read(url, &typed, nodes)?, arguments)
}

fn list_directory(url: &str, below: holder::Below, wanted: &Only, arguments: &Arguments) -> Result<()> {
    let nodes = arguments.nodes.as_ref();
    let Selection { only, mut databases, files, at, lost, uploads, doubt, .. } =
        Selection::read(url, below, wanted, arguments.at, nodes)?;
    if at.is_none() {
        holder::of(url, nodes).describe(&mut databases);
    }
    let unfinished = uploads.report_unfinished(&databases);
    databases.retain(|(_, database)| existed(database, at));
    let mut rows = files.as_ref().map(|files| file_rows(files, &only)).unwrap_or_default();
    // A database takes the place of the file that it was before.
    rows.retain(|row| !databases.iter().any(|(name, _)| Path::new(&row.path).starts_with(name)));
    let mut scratch = None;
    let mut is_complete = lost.is_empty();
    for (name, database) in &databases {
        let row = database_row(&stream_url(url, name), name, database, at, nodes, &mut scratch);
        is_complete &= row.is_ok();
        rows.push(row.unwrap_or_else(|error| {
            let problem = Some(exit::with_causes(&error));
            Row { path: name.clone(), kind: PathKind::Database, bytes: None, modified: None, problem }
        }));
    }
    if let Some(damage) = files.as_ref().and_then(Stored::damage) {
        eprintln!("highwater: warning: {damage}");
        is_complete = false;
    }
    if rows.is_empty() && is_complete && unfinished.is_empty() && !wanted.is_everything() {
        return Err(wanted.not_found(url, at));
    }
    print(url, rows, arguments.json)?;
    let lack = match (is_complete, unfinished.is_empty()) {
        (false, _) => Some("a part of the directory is missing or unreadable"),
        (true, false) => Some("only a part of the directory is stored so far"),
        (true, true) => doubt,
    };
    lack.map_or(Ok(()), |lack| Err(exit::with(Status::Partly, lack)))
}

fn file_rows(files: &Stored, only: &Selector) -> Vec<Row> {
    let mut incomplete = files.contents().incomplete;
    let mut rows = Vec::new();
    for listed in files.list(only) {
        let pending = listed.is_pending.then(|| "is pending: its latest contents are not stored".to_owned());
        let problem = incomplete.remove(&listed.path).or(pending);
        let modified = times::show(listed.modified_ms.map(Millis));
        rows.push(Row { path: listed.path, kind: listed.kind, bytes: listed.bytes, modified, problem });
    }
    for (path, lack) in incomplete.into_iter().filter(|(path, _)| only.matches(path)) {
        rows.push(Row { path, kind: PathKind::File, bytes: None, modified: None, problem: Some(lack) });
    }
    rows
}

fn database_row(
    url: &str,
    name: &str,
    database: &Database,
    at: Option<Millis>,
    nodes: Option<&Nodes>,
    scratch: &mut Option<TempDir>,
) -> Result<Row> {
    let contents = database.contents.as_ref();
    let last_time = contents.and_then(|contents| contents.last.as_ref()?.time_ms).map(Millis);
    let modified = last_time.filter(|last| at.is_none_or(|at| *last <= at));
    // A description has only the size after the last commit, and only if it has found that commit's beginning.
    let bytes = match modified.and(contents).and_then(|contents| contents.database_bytes) {
        Some(bytes) => bytes,
        None => {
            let scratch = match scratch {
                Some(directory) => directory,
                None => scratch.insert(scratch_directory()?),
            };
            let mode = at.map_or(RestoreMode::Detached, RestoreMode::At);
            Download::new(url, mode, scratch.path(), nodes)?.file.metadata()?.len()
        }
    };
    let modified = times::show(modified);
    Ok(Row { path: name.to_owned(), kind: PathKind::Database, bytes: Some(bytes), modified, problem: None })
}

fn print(url: &str, mut rows: Vec<Row>, json: bool) -> Result<()> {
    rows.sort_by(|a, b| Path::new(&a.path).cmp(Path::new(&b.path)));
    let count = |kinds: &[PathKind]| rows.iter().filter(|row| row.bytes.is_some() && kinds.contains(&row.kind)).count();
    let (databases, files) = (count(&[PathKind::Database]), count(&[PathKind::File, PathKind::Link]));
    let bytes: u64 = rows.iter().filter_map(|row| row.bytes).sum();
    if json {
        return output::json(
            &json!({ "url": url, "paths": rows, "databases": databases, "files": files, "bytes": bytes }),
        );
    }
    let line = |row: &Row| {
        let size = if row.kind == PathKind::Folder { None } else { row.bytes.map(output::bytes) };
        let problem = row.problem.as_ref().map(|problem| format!(" ({problem})")).unwrap_or_default();
        vec![text(&row.kind), text(&size), text(&row.modified), format!("{}{problem}", row.path)]
    };
    columns(&["KIND", "SIZE", "MODIFIED", "PATH"], &Vec::from_iter(rows.iter().map(line)))?;
    println!("total: {} and {}, {}", counted(databases, "database"), counted(files, "file"), output::bytes(bytes));
    Ok(())
}
