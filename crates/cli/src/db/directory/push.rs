//! `highwater db push` for a directory.

use super::{complete_inventory, error_json};
use crate::db::held_push;
use crate::db::local::disk;
use crate::db::push::{self, Sent};
use crate::db::{captured, status};
use crate::exit::{self, Status};
use crate::output;
use anyhow::Result;
use highwater_client::{Nodes, Options};
use highwater_parallel::Jobs;
use highwater_protect::counted;
use highwater_protect::inventory::Inventory;
use highwater_sqlite::engine::Inspection;
use highwater_sqlite::replicator::ConnectOptions;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Databases that are pushed at the same time.
const WORKERS: usize = 8;
/// The time that a database gets before the others are tried, so that blocked ones do not keep them waiting.
const FIRST_TURN: Duration = Duration::from_secs(10);

/// How a database's turn has ended.
enum Turn {
    NothingPending,
    /// The database gets another turn after the others.
    Postponed,
    Ended(Result<Sent>),
}

/// Sends what each database has pending. One that fails does not stop the others.
pub fn push(directory: &Path, timeout_s: Option<u64>, nodes: Option<&Nodes>, json: bool) -> Result<()> {
    let inventory = complete_inventory(directory)?;
    if let Some(root) = held_push::root_of(&directory.canonicalize()?) {
        held_push::await_files(root, timeout_s.map(Duration::from_secs))?;
        if let Some(files) = inventory.files.as_ref().filter(|files| !files.running) {
            eprintln!(
                "highwater: warning: `protect` is not running, so files that have changed since its stop are not sent. \
                 {}, with your other flags, sends them",
                held_push::sending_start(root, &files.url)
            );
        }
    }
    let new = Vec::from_iter(inventory.without_stream().cloned());
    for file in &inventory.excluded {
        eprintln!(
            "highwater: warning: --exclude leaves out {}, so it is not sent. To send it anyway, give this command its path",
            file.display()
        );
    }
    let files = &inventory.replicated - &inventory.excluded;
    if let Some(first) = new.first()
        && files.iter().any(|file| captured::is_captured(file))
    {
        eprintln!(
            "highwater: warning: this leaves out {} without a stream, such as {}. `highwater protect` uploads those",
            counted(new.len(), "database"),
            first.display()
        );
    }
    let total = files.len();
    let deadline = timeout_s.and_then(|seconds| Instant::now().checked_add(Duration::from_secs(seconds)));
    let take_turn = |file: &Path, is_first: bool| {
        let started = Instant::now();
        let left = deadline.map(|deadline| deadline.saturating_duration_since(started));
        let is_short = is_first && left.is_none_or(|left| left > FIRST_TURN);
        let timeout = if is_short { Some(FIRST_TURN) } else { left };
        let Some(result) = push_one(file, timeout, nodes).transpose() else { return Turn::NothingPending };
        match &result {
            Err(_) if Inventory::is_gone(file) => return Turn::NothingPending,
            Err(error) if is_short && started.elapsed() >= FIRST_TURN && exit::is(error, Status::Later) => {
                eprintln!("highwater: {}: will try again after the others: {error:#}", file.display());
                return Turn::Postponed;
            }
            Err(error) => eprintln!("highwater: {}: {error:#}", file.display()),
            Ok(sent) if !json => println!("{}: {}", file.display(), sent.summary()),
            Ok(_) => {}
        }
        Turn::Ended(result)
    };
    let mut waiting = Vec::from_iter(files);
    let mut results = Vec::new();
    for is_first in [true, false] {
        let files = std::mem::take(&mut waiting);
        let turns = Jobs::new(WORKERS, &files).map(|file| take_turn(file, is_first));
        for (file, turn) in files.into_iter().zip(turns) {
            match turn {
                Turn::NothingPending => {}
                Turn::Postponed => waiting.push(file),
                Turn::Ended(result) => results.push((file, result)),
            }
        }
    }
    assert!(waiting.is_empty(), "only a first turn is postponed");
    report_push(results, total, json)
}

/// Returns `None`, without a request, if nothing is pending.
fn push_one(file: &Path, timeout: Option<Duration>, nodes: Option<&Nodes>) -> Result<Option<Sent>> {
    if captured::is_captured(file) {
        let status = status::read(file)?.status;
        if status.commits.pending == 0 && status.capture.is_none_or(|capture| capture.condition.is_none()) {
            return Ok(None);
        }
    } else {
        let status = Inspection::of(&*disk(), file, false)?.status;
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
        println!("{} pushed, {unchanged} had nothing pending", counted(results.len() - errors.len(), "database"));
    }
    if errors.is_empty() {
        return Ok(());
    }
    let status = if errors.iter().all(|error| exit::is(error, Status::Later)) { Status::Later } else { Status::Failed };
    Err(exit::with(status, format!("unsent work is left in {} of {}", errors.len(), counted(total, "database"))))
}
