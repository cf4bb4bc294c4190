//! `highwater db status` and `db push` for all the databases below a directory.

use super::local::disk;
use super::push::{self, Sent};
use super::status;
use crate::exit::{self, Status};
use crate::output;
use anyhow::{Context as _, Result};
use highwater_base::Lock as _;
use highwater_client::{Nodes, Options};
use highwater_sqlite::engine::inspect;
use highwater_sqlite::replicator::ConnectOptions;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Databases that are pushed at the same time.
const WORKERS: usize = 8;
/// The time that a database gets before the others are tried, so that blocked ones do not keep them waiting.
const FIRST_TURN: Duration = Duration::from_secs(10);

/// The bound databases below `directory`, sorted. Symbolic links to directories are not followed.
pub fn find(directory: &Path) -> Result<Vec<PathBuf>> {
    walk(directory, &mut drop)
}

/// Like [`find`], and if any is captured, also the databases that have never been replicated.
fn find_with_new(directory: &Path) -> Result<(Vec<PathBuf>, Vec<PathBuf>)> {
    let mut others = Vec::new();
    let files = walk(directory, &mut |file| others.push(file))?;
    let is_protected = files.iter().any(|file| super::captured::is_captured(file));
    let is_private = |file: &Path| {
        file.parent()
            .is_some_and(|parent| parent.as_os_str().as_bytes().ends_with(b"-capture") && parent.join("lock").exists())
    };
    others.retain(|file| {
        is_protected && files.binary_search(file).is_err() && !is_private(file) && super::capture::is_database(file)
    });
    others.sort();
    Ok((files, others))
}

/// Returns the bound databases, and passes every plain file to `visit`.
fn walk(directory: &Path, visit: &mut dyn FnMut(PathBuf)) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut unread = vec![directory.canonicalize()?];
    while let Some(folder) = unread.pop() {
        let cannot_list = || format!("cannot list {}", folder.display());
        for entry in folder.read_dir().with_context(cannot_list)? {
            let entry = entry.with_context(cannot_list)?;
            let path = entry.path();
            let database = path.as_os_str().as_bytes().strip_suffix(b"-highwater");
            // One that cannot be examined is listed, so that its error is shown.
            if let Some(database) = database.filter(|_| path.is_dir() && path.join("meta").try_exists().unwrap_or(true))
            {
                let database = PathBuf::from(OsStr::from_bytes(database));
                files.push(highwater_sqlite::capture::source_of(&database).unwrap_or(database));
            } else if entry.file_type().with_context(cannot_list)?.is_dir() && entry.file_name() != "lost+found" {
                unread.push(path);
            } else if entry.file_type().is_ok_and(|kind| kind.is_file()) {
                visit(path);
            }
        }
    }
    if files.is_empty() {
        return Err(exit::with(
            Status::NotFound,
            format!("no database below {} is bound to a stream", directory.display()),
        ));
    }
    files.sort();
    Ok(files)
}

pub fn error_json(file: &Path, error: &anyhow::Error) -> Value {
    json!({ "path": file.display().to_string(), "error": format!("{error:#}") })
}

/// Prints a line for each database. Without `check`, it fails only if a status cannot be read.
pub fn status(directory: &Path, check: bool, json: bool) -> Result<()> {
    let (files, new) = find_with_new(directory)?;
    let page = |file: &PathBuf| status::read(file).map_or_else(|error| error_json(file, &error), |read| read.page());
    let pages = Vec::from_iter(files.iter().map(page).chain(new.iter().filter_map(|file| page_before_upload(file))));
    let unprotected = Vec::from_iter(pages.iter().filter(|page| page["protected"] != true));
    let verdict = unprotected.first().map(|first| {
        let reason = first["unprotected_reason"].as_str().or(first["error"].as_str()).unwrap_or_default();
        let path = first["path"].as_str().unwrap_or_default();
        format!("{} of {} database(s) are not protected, such as {path}: {reason}", unprotected.len(), pages.len())
    });
    if json {
        output::json(&json!({ "databases": pages }))?;
    } else {
        println!("{}", verdict.as_deref().unwrap_or("every database is protected"));
        let problems = Vec::from_iter(pages.iter().map(problems));
        let row = |(page, problems): (&'_ Value, &Vec<String>)| {
            let writer = page["writer"].as_str().map(|host| format!("; the writer is {host}")).unwrap_or_default();
            let state = if problems.is_empty() {
                format!("sent up to commit {}", page["commits"]["logged"])
            } else {
                problems.join("; ")
            };
            state + &writer
        };
        let paths = pages.iter().map(|page| page["path"].as_str().unwrap_or_default());
        output::table(&Vec::from_iter(paths.zip(pages.iter().zip(&problems).map(row))))?;
        let troubled = problems.iter().filter(|problems| !problems.is_empty()).count();
        println!("{} database(s), {troubled} with unsent work or an error", pages.len());
    }
    match pages.iter().filter(|page| page["error"].is_string()).count() {
        0 => verdict.filter(|_| check).map_or(Ok(()), |verdict| Err(exit::with(Status::Later, verdict))),
        failed => Err(exit::with(Status::Failed, format!("cannot read the status of {failed} database(s)"))),
    }
}

/// `None` unless capture is running for the file. Any other may be excluded on purpose.
fn page_before_upload(file: &Path) -> Option<Value> {
    let mut capture = highwater_sqlite::capture::status(file).ok().filter(|capture| capture["running"] == true)?;
    let reason = capture["condition"].as_str().unwrap_or("its first upload has not begun").to_owned();
    capture["condition"] = reason.as_str().into();
    Some(
        json!({ "path": file.display().to_string(), "protected": false, "unprotected_reason": reason, "capture": capture }),
    )
}

/// What a status shows as unsent or wrong.
fn problems(page: &Value) -> Vec<String> {
    let mut problems = Vec::new();
    if let Some(commits @ 1..) = page["commits"]["pending"].as_u64() {
        problems.push(format!("{commits} commit(s) pending"));
        problems.extend(page["replication"]["condition"].as_str().map(str::to_owned));
    }
    if let Some(condition @ ("stale" | "wrong_cluster")) = page["replication"]["condition"].as_str()
        && problems.is_empty()
    {
        problems.push(format!("{condition}: the file no longer follows its stream"));
    }
    if page["standby"] == true && page["owner_lives"] == true && problems.is_empty() {
        problems.extend(page["replication"]["last_error"].as_str().map(|error| format!("cannot follow: {error}")));
    }
    if let Some(messages @ 1..) = page["outbox"]["pending"].as_u64().filter(|_| page["outbox"]["enabled"] == true) {
        problems.push(format!("{messages} outbox message(s) pending"));
        let queues = page["outbox"]["queues"].as_array().into_iter().flatten();
        problems.extend(queues.filter_map(|queue| queue["condition"].as_str()).take(1).map(str::to_owned));
    }
    if page["outbox_unread"] == true {
        problems.push("outbox not read since the last commits".to_owned());
    }
    problems.extend(page["ownership"]["reason"].as_str().map(|reason| format!("stopped: {reason}")));
    if let Some(lost) = page["lost"].as_array().filter(|lost| !lost.is_empty()) {
        problems.push(format!("{} file(s) in lost/", lost.len()));
    }
    for error in [&page["outbox"]["last_error"], &page["disk_error"], &page["capture"]["condition"], &page["error"]] {
        problems.extend(error.as_str().map(str::to_owned));
    }
    problems
}

struct Turn {
    file: PathBuf,
    is_first: bool,
}

/// Sends what each database has pending. One that fails does not stop the others.
pub fn push(directory: &Path, timeout_s: Option<u64>, nodes: Option<&Nodes>, json: bool) -> Result<()> {
    let (files, new) = find_with_new(directory)?;
    if let Some(first) = new.first() {
        eprintln!(
            "highwater: warning: {} database(s) have no stream and are not sent, such as {}. `highwater protect` uploads them",
            new.len(),
            first.display()
        );
    }
    let total = files.len();
    let deadline = timeout_s.and_then(|seconds| Instant::now().checked_add(Duration::from_secs(seconds)));
    let turns = Mutex::new(VecDeque::from_iter(files.into_iter().map(|file| Turn { file, is_first: true })));
    let results = Mutex::new(Vec::new());
    let next_turn = || turns.locked().pop_front();
    let work = || {
        while let Some(Turn { file, is_first }) = next_turn() {
            let started = Instant::now();
            let left = deadline.map(|deadline| deadline.saturating_duration_since(started));
            let is_short = is_first && left.is_none_or(|left| left > FIRST_TURN);
            let Some(result) = push_one(&file, if is_short { Some(FIRST_TURN) } else { left }, nodes).transpose()
            else {
                continue;
            };
            match &result {
                Err(error) if is_short && started.elapsed() >= FIRST_TURN && exit::is(error, Status::Later) => {
                    eprintln!("highwater: {}: will try again after the others: {error:#}", file.display());
                    turns.locked().push_back(Turn { file, is_first: false });
                    continue;
                }
                Err(error) => eprintln!("highwater: {}: {error:#}", file.display()),
                Ok(sent) if !json => println!("{}: {}", file.display(), sent.summary()),
                Ok(_) => {}
            }
            results.locked().push((file, result));
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(work);
        }
    });
    report_push(results.into_inner().unwrap_or_else(PoisonError::into_inner), total, json)
}

/// Returns `None`, without a request, if nothing is pending.
fn push_one(file: &Path, timeout: Option<Duration>, nodes: Option<&Nodes>) -> Result<Option<Sent>> {
    if super::captured::is_captured(file) {
        let page = status::read(file)?.page();
        if page["commits"]["pending"] == 0 && page["capture"]["condition"].is_null() {
            return Ok(None);
        }
    } else {
        let status = inspect(&*disk(), file, false)?.status;
        if !push::has_unsent(file, &status)? {
            push::checkpoint(file, &status);
            return Ok(None);
        }
    }
    if timeout.is_some_and(|timeout| timeout.is_zero()) {
        return Err(exit::with(Status::Later, "has unsent work, but the time ran out before its turn"));
    }
    let client = ConnectOptions { client: Options::from_environment(), nodes: nodes.cloned() };
    match push::send_all(file, timeout, client, None)? {
        Sent { outbox_error: Some(error), .. } => Err(error),
        sent => Ok(Some(sent)),
    }
}

fn report_push(mut results: Vec<(PathBuf, Result<Sent>)>, total: usize, json: bool) -> Result<()> {
    results.sort_by(|(a, _), (b, _)| a.cmp(b));
    let errors = Vec::from_iter(results.iter().filter_map(|(_, result)| result.as_ref().err()));
    let unchanged = total - results.len();
    if json {
        let entry = |(file, result): &(PathBuf, Result<Sent>)| match result {
            Ok(sent) => sent.json(file),
            Err(error) => error_json(file, error),
        };
        output::json(&json!({ "databases": Vec::from_iter(results.iter().map(entry)), "nothing_pending": unchanged }))?;
    } else {
        println!("{} database(s) pushed, {unchanged} had nothing pending", results.len() - errors.len());
    }
    if errors.is_empty() {
        return Ok(());
    }
    let status = if errors.iter().all(|error| exit::is(error, Status::Later)) { Status::Later } else { Status::Failed };
    Err(exit::with(status, format!("{} of {total} database(s) still have unsent work", errors.len())))
}
