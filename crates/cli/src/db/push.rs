//! `highwater db push`: sends a database's pending commits to its stream, and its outbox to the queues.

use super::local::disk;
use super::{captured, held_push};
use crate::exit::{self, Status};
use crate::output::{self, Progress};
use anyhow::Result;
use highwater_protect::counted;
use highwater_sqlite::engine::status_page::Status as DatabaseStatus;
use highwater_sqlite::engine::{Engine, Inspection, OpenError, OpenOptions};
use highwater_sqlite::push::{self, OutboxError, OutboxState, PushError, PushProgress, Pushed};
use highwater_sqlite::replicator::ConnectOptions;
use highwater_sqlite::replicator::SyncedError;
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};

/// The outbox gets this long even if the commits took all the time.
const OUTBOX_TIMEOUT_MIN: Duration = Duration::from_secs(1);
const OUTBOX_PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// What a push sent.
pub struct Sent {
    pub pushed: Pushed,
    pub outbox_messages: u64,
    /// Why messages stay in the outbox. They are replicated with their commits.
    pub outbox_error: Option<anyhow::Error>,
}

impl Sent {
    pub fn json(&self, file: &Path) -> Value {
        let Pushed { commits, bytes, lsn, followed } = self.pushed;
        json!({
            "path": file.display().to_string(), "commits": commits, "bytes": bytes, "commit": lsn, "followed": followed,
            "outbox_messages": self.outbox_messages, "outbox_error": self.outbox_error.as_ref().map(ToString::to_string),
        })
    }

    pub fn summary(&self) -> String {
        let Pushed { commits, bytes, lsn, .. } = self.pushed;
        let bytes = output::bytes(bytes);
        format!("{} ({bytes}){} sent; the stream holds commit {lsn}", counted(commits, "commit"), self.and_outbox())
    }

    /// Continues a sentence about the commits.
    pub fn and_outbox(&self) -> String {
        match self.outbox_messages {
            0 => String::new(),
            count => format!(" and {}", counted(count, "outbox message")),
        }
    }
}

/// Sends the pending commits of `file`, and waits until the stream has them.
pub fn send(file: &Path, timeout_s: Option<u64>, client: ConnectOptions) -> Result<Pushed> {
    send_commits(file, timeout_s.map(Duration::from_secs), client, Some(Progress::new("sending")))
}

fn send_commits(
    file: &Path,
    timeout: Option<Duration>,
    client: ConnectOptions,
    mut progress: Option<Progress>,
) -> Result<Pushed> {
    let mut most = 0;
    let started = Instant::now();
    let mut has_explained = false;
    let mut report = |at: &PushProgress| {
        // Without a timeout, nothing else would say why it waits.
        if !has_explained && started.elapsed() >= held_push::EXPLAIN_AFTER && !at.replication.trouble().is_empty() {
            has_explained = true;
            eprintln!("highwater: {} is still waiting: {}", file.display(), at.replication.trouble());
        }
        most = most.max(at.pending_bytes);
        if let Some(progress) = &mut progress {
            progress.set(most - at.pending_bytes, most);
        }
    };
    match push::push_with(disk(), file, client, timeout, &mut report) {
        Err(PushError::Synced(SyncedError::Timeout { commits, waited_ms, trouble })) => {
            Err(exit::with(Status::Later, timeout_message(commits, waited_ms, &trouble)))
        }
        Err(error) if is_reset(&error) => match highwater_sqlite::capture::explain_stop(file) {
            Some(text) => Err(exit::with(Status::Failed, format!("{}: {text}", error.code()))),
            None => Err(exit::of(error)),
        },
        result => result.map_err(exit::of),
    }
}

/// Whether the stream no longer continues the database.
fn is_reset(error: &PushError) -> bool {
    match error {
        PushError::Synced(SyncedError::Stopped(reason)) => reason.code.is_reset(),
        PushError::Open(OpenError::Reset { .. }) | PushError::Lost { .. } | PushError::Replaced { .. } => true,
        _ => false,
    }
}

/// The state of the outbox of a database with this status.
pub fn outbox_state(file: &Path, status: &DatabaseStatus) -> Result<OutboxState> {
    Ok(push::outbox_state(&*disk(), file, status.commits.logged)?)
}

/// Whether a database with this status may have unsent commits or outbox messages.
pub fn has_unsent(file: &Path, status: &DatabaseStatus) -> Result<bool> {
    Ok(status.commits.pending != 0 || outbox_state(file, status)? != OutboxState::Sent)
}

/// Sends the pending commits of `file` and then its outbox, within one timeout.
pub fn send_all(
    file: &Path,
    timeout: Option<Duration>,
    client: ConnectOptions,
    progress: Option<Progress>,
) -> Result<Sent> {
    if captured::is_captured(file) {
        // What the mirror has is sent even if the file cannot be logged. Sending an outbox would write to the mirror.
        let logged = captured::log_changes(file, false);
        let pushed = match held_push::root_of(file) {
            // `protect` sends no commit of such a database, but its rows may still name the files.
            Some(root) if held_push::is_excluded(root, file) => {
                held_push::await_files(root, timeout)?;
                send_commits(&captured::bound(file), timeout, client, progress)?
            }
            Some(root) => held_push::await_commits(root, &captured::bound(file), timeout)?,
            None => send_commits(&captured::bound(file), timeout, client, progress)?,
        };
        return logged.map(|()| Sent { pushed, outbox_messages: 0, outbox_error: None });
    }
    let started = Instant::now();
    let nodes = client.nodes.clone();
    // A killed process leaves more exact knowledge than recovery keeps. The push reports what cannot be read.
    let state_before =
        Inspection::of(&*disk(), file, false).ok().and_then(|read| outbox_state(file, &read.status).ok());
    let pushed = send_commits(file, timeout, client, progress)?;
    if state_before == Some(OutboxState::Sent) || push::outbox_state(&*disk(), file, pushed.lsn)? == OutboxState::Sent {
        return Ok(Sent { pushed, outbox_messages: 0, outbox_error: None });
    }
    let left = timeout.map(|timeout| timeout.saturating_sub(started.elapsed()).max(OUTBOX_TIMEOUT_MIN));
    let mut printed_at = Instant::now();
    let mut report = |rows: u64| {
        if printed_at.elapsed() >= OUTBOX_PROGRESS_EVERY {
            eprintln!("sending the outbox of {}: {} left", file.display(), counted(rows, "message"));
            printed_at = Instant::now();
        }
    };
    match push::push_outbox(file, nodes, left, &mut report) {
        Ok(outbox_messages) => Ok(Sent { pushed, outbox_messages, outbox_error: None }),
        Err(error) => {
            let status = if matches!(error, OutboxError::Open(_)) { Status::Failed } else { Status::Later };
            Ok(Sent { pushed, outbox_messages: 0, outbox_error: Some(exit::with(status, error.to_string())) })
        }
    }
}

pub fn warn_of_outbox(error: &anyhow::Error) {
    eprintln!("highwater: warning: no commit is pending, but the outbox was not emptied: {error:#}");
}

/// Writes the commits that a killed process left in the log into the file, where stock SQLite sees them. Sending does
/// the same.
pub fn checkpoint(file: &Path, status: &DatabaseStatus) {
    if status.log.checkpoint_lag_bytes == 0 {
        return;
    }
    match Engine::attach(disk(), file, OpenOptions { sync_close_ms: 0, ..OpenOptions::default() }) {
        Ok(engine) => engine.close(),
        // Recovery completes the file before it reports a stop.
        Err(OpenError::Reset { .. }) => {}
        Err(error) => {
            eprintln!("highwater: warning: {} may lack its last commits until it is opened: {error}", file.display())
        }
    }
}

pub fn run(file: &Path, timeout_s: Option<u64>, client: ConnectOptions, json: bool) -> Result<()> {
    let sent = send_all(file, timeout_s.map(Duration::from_secs), client, Some(Progress::new("sending")))?;
    if let Some(error) = &sent.outbox_error {
        warn_of_outbox(error);
    }
    if json {
        return output::json(&sent.json(file));
    }
    println!("{}", sent.summary());
    if sent.pushed.followed {
        println!("the stream has later data that this database did not write; another machine may have taken over");
    }
    Ok(())
}

/// The timeout message. Replication does not continue, because this process exits.
fn timeout_message(commits: u64, waited_ms: u64, trouble: &str) -> String {
    let why = if trouble.is_empty() { "no response yet" } else { trouble };
    format!(
        "synced_timeout: {commits} pending after {waited_ms} ms: {why}. They stay in the log, and their outbox \
         messages wait for them; fix the cause and run `highwater db push`"
    )
}
