//! `highwater db push`: replicates the commits that an earlier process left pending in the local log, and sends
//! its outbox.
//!
//! Sending needs a claim, the write that takes ownership of the stream and fences any other owner.

mod outbox;

pub(crate) use outbox::system_sqlite;
pub use outbox::{OutboxError, OutboxState, outbox_state, push_outbox};

use crate::local::engine::{Engine, Layout, OpenError};
use crate::local::shared::{Lock, Word};
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::replicator::machine::{Condition, Snapshot};
use crate::remote::replicator::nodes::ConnectOptions;
use crate::remote::replicator::{Replication, StreamError, SyncedError, setup};
use highwater_client::code::{Code, Coded};
use highwater_disk::Disk;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use thiserror::Error;

/// Time between two reports of progress.
const REPORT: Duration = Duration::from_millis(250);

/// What a push did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pushed {
    /// Commits that were pending when it began.
    pub commits: u64,
    /// The size of the sent commits.
    pub bytes: u64,
    /// The last commit, which the stream now holds like all before it.
    pub lsn: u64,
    /// Nothing was pending, and bytes that this database did not write follow its last commit in the stream.
    pub followed: bool,
}

/// How far a push is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PushProgress {
    /// Bytes that are still pending.
    pub pending_bytes: u64,
    /// The replicator's status, including any error.
    pub replication: Snapshot,
}

/// Why not everything was pushed. What is pending stays in the log.
#[derive(Debug, Error)]
pub enum PushError {
    /// The database does not open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The database's stream cannot be addressed.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The push timed out, or the database stopped.
    #[error(transparent)]
    Synced(#[from] SyncedError),
    /// The stream ends before what it acknowledged.
    #[error(
        "server_lost_data: {url} ends at offset {found} but had acknowledged {acknowledged}; keep {path} and its \
         -highwater directory, which have the lost commits. If the server cannot recover them, bind a copy of the \
         file to a new stream"
    )]
    Lost {
        /// The database.
        path: String,
        /// The database's stream.
        url: String,
        /// Where the stream ends.
        found: u64,
        /// Where it ended when it acknowledged the last commit.
        acknowledged: u64,
    },
    /// The stream was recreated, or its server was restored.
    #[error(
        "recreated: {url} was recreated or its server was restored; keep {path} and its -highwater directory, \
         compare with `highwater db verify`, and see docs/databases/troubleshooting.md"
    )]
    Replaced {
        /// The database.
        path: String,
        /// The database's stream.
        url: String,
    },
}

impl PushError {
    /// The code an application can switch on.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Stream(error) => error.code(),
            _ => self.kind().name(),
        }
    }
}

impl Coded for PushError {
    fn kind(&self) -> Code {
        match self {
            Self::Open(error) => error.kind(),
            Self::Stream(error) => error.kind(),
            Self::Synced(error) => error.kind(),
            Self::Lost { .. } => Code::ServerLostData,
            Self::Replaced { .. } => Code::Recreated,
        }
    }
}

/// Opens the database at `path`, claims its stream, and waits until all pending commits are replicated.
///
/// With nothing pending, it does not claim and so fences no other owner. It only checks that the stream still has what
/// it acknowledged.
/// # Errors
/// See [`PushError`].
pub fn push(
    disk: Arc<dyn Disk>,
    path: &Path,
    client: highwater_client::Options,
    timeout: Option<Duration>,
    progress: &mut dyn FnMut(&PushProgress),
) -> Result<Pushed, PushError> {
    push_with(disk, path, client.into(), timeout, progress)
}

/// Like [`push()`], with further nodes for failover.
/// # Errors
/// As [`push()`].
pub fn push_with(
    disk: Arc<dyn Disk>,
    path: &Path,
    client: ConnectOptions,
    timeout: Option<Duration>,
    progress: &mut dyn FnMut(&PushProgress),
) -> Result<Pushed, PushError> {
    let client = client.or_remembered(disk.as_ref(), &Layout::of(path))?;
    let engine = Engine::attach_for_command(&disk, path)?;
    let result = push_open(&engine, client, timeout, progress);
    engine.close();
    result
}

/// Records the database's point-in-time window in its stream, by claiming the stream again.
///
/// Returns `false` for a standby, which must not claim. Its first write records the window.
/// # Errors
/// See [`PushError`]. The next claim records the window then.
pub fn record_retention(
    disk: Arc<dyn Disk>,
    path: &Path,
    client: ConnectOptions,
    timeout: Duration,
) -> Result<bool, PushError> {
    let client = client.or_remembered(disk.as_ref(), &Layout::of(path))?;
    let engine = Engine::attach_for_command(&disk, path)?;
    let result = if engine.is_standby() { Ok(false) } else { claim_again(&engine, client, timeout).map(|()| true) };
    engine.close();
    result
}

fn claim_again(engine: &Arc<Engine>, client: ConnectOptions, timeout: Duration) -> Result<(), PushError> {
    let shared = &engine.shared;
    let started = Instant::now();
    let replication = Replication::start_with(Arc::clone(engine), client)?;
    // The epoch that was given up, once no other process was sending.
    let mut old_epoch = None;
    while started.elapsed() < timeout {
        if let Some(reason) = engine.stop_reason() {
            return Err(SyncedError::Stopped(reason).into());
        }
        match old_epoch {
            Some(old) if engine.progress().epoch > old => return Ok(()),
            Some(_) => replication.push(),
            None => {
                if let Some(_sending) = shared.try_lock(Lock::Replicator) {
                    shared.set(Word::Claimed, 0);
                    shared.increment(Word::ReplicationSteps);
                    old_epoch = Some(engine.progress().epoch);
                }
            }
        }
        check_settings(engine, &replication)?;
        std::thread::sleep(Duration::from_millis(2));
    }
    let waited_ms = timeout.as_millis() as u64;
    Err(SyncedError::Timeout { commits: 0, waited_ms, trouble: replication.trouble() }.into())
}

fn push_open(
    engine: &Arc<Engine>,
    client: ConnectOptions,
    timeout: Option<Duration>,
    progress: &mut dyn FnMut(&PushProgress),
) -> Result<Pushed, PushError> {
    let before = engine.progress();
    // What a standby has not marked as acknowledged yet came from the stream.
    let (bytes, commits) = match engine.is_standby() {
        true => (0, 0),
        false => {
            (before.confirmed_end.since(before.acknowledged), before.last_lsn.saturating_sub(before.acknowledged_lsn))
        }
    };
    let started = Instant::now();
    if bytes == 0 {
        let followed = held(engine, client, timeout.map(|timeout| started + timeout))?;
        return Ok(Pushed { commits, bytes, lsn: before.last_lsn, followed });
    }
    let pushed = Pushed { commits, bytes, lsn: before.last_lsn, followed: false };
    let replication = Replication::start_with(Arc::clone(engine), client)?;
    let point = replication.sync_point()?;
    loop {
        let left = timeout.map(|timeout| timeout.saturating_sub(started.elapsed()));
        match replication.wait(point, Some(left.map_or(REPORT, |left| left.min(REPORT)))) {
            Err(SyncedError::Timeout { commits, trouble, .. }) => {
                let waited = started.elapsed();
                if timeout.is_some_and(|timeout| waited >= timeout) {
                    let waited_ms = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX);
                    return Err(SyncedError::Timeout { commits, waited_ms, trouble }.into());
                }
            }
            result => return Ok(result.map(|()| pushed)?),
        }
        check_settings(engine, &replication)?;
        let snapshot = replication.snapshot();
        let pending_bytes = before.confirmed_end.since(snapshot.acknowledged);
        progress(&PushProgress { pending_bytes, replication: snapshot });
    }
}

/// Fails if only another setting can help. An application waits for a new key, but a command does not.
fn check_settings(engine: &Engine, replication: &Replication) -> Result<(), StreamError> {
    let Snapshot { condition, last_error, .. } = replication.snapshot();
    let mistake = match condition {
        Some((Condition::Unauthorized, _)) => Some((Code::Unauthorized, last_error)),
        // The condition also covers a proxy's 404, which can pass.
        Some((Condition::Forbidden, _)) if replication.was_forbidden() => Some((Code::Forbidden, last_error)),
        _ => setup::mistake(&replication.client),
    };
    mistake.map_or(Ok(()), |(code, found)| Err(StreamError::refused(code, engine.binding().url, found)))
}

/// Whether the stream has other bytes after what it acknowledged. Fails if acknowledged bytes are missing.
fn held(engine: &Engine, client: ConnectOptions, deadline: Option<Instant>) -> Result<bool, PushError> {
    let binding = engine.binding();
    let acknowledged = engine.progress().stream_end;
    let path = engine.layout().database.display().to_string();
    let url = binding.url;
    let remote = RemoteStream::new(&url, client)?.until(deadline);
    let head = remote.find()?.ok_or_else(|| StreamError::NotFound { url: url.clone() })?.head;
    if head.incarnation != binding.incarnation {
        return Err(PushError::Replaced { path, url });
    }
    if head.next < acknowledged {
        return Err(PushError::Lost { path, url, found: head.next.0, acknowledged: acknowledged.0 });
    }
    Ok(head.next > acknowledged)
}
