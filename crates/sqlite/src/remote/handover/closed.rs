//! Brings a database that no process has open up to date, after another machine has written to its stream.
//!
//! It replays the missing commits if it can, and otherwise restores the database and replaces the file. A file with
//! commits that the stream never acknowledged is kept in `lost/`.

use super::fetch::{self, Round};
use super::stale::{continued, is_superseded};
use crate::formats::batch::Until;
use crate::formats::meta::Meta;
use crate::local::bind::BindError;
use crate::local::engine::file_locks::{lock_attach, lock_database, lock_process};
use crate::local::engine::lost::{self, SetAside};
use crate::local::engine::open::{Recovery, open_meta, remove_if_exists};
use crate::local::engine::{Engine, Layout, LogPosition, OpenError, OpenOptions, Role, StopCode, StopReason};
use crate::local::log::read_blocks;
use crate::local::settings;
use crate::remote::replicator::connect::{RemoteStream, recent_state_at};
use crate::remote::replicator::machine::gap::Gap;
use crate::remote::replicator::{ConnectOptions, StreamError};
use crate::remote::restore::finish_bound;
use crate::remote::restore::source::{READ_BYTES, Rebuilt, Report, Source};
use highwater_base::Incarnation;
use highwater_client::Head;
use highwater_client::backend::Transport;
use highwater_disk::Disk;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Time without progress after which a request of the first check fails.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// A gap up to this size, or the size of the database, is replayed. A restore is cheaper for a larger one.
const REPLAY_BYTES_MIN: u64 = 16 << 20;

/// What catching up did.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CaughtUp {
    /// The last commit that the database holds now.
    pub lsn: u64,
    /// The earlier file, if it may have commits that the stream lacks.
    pub set_aside: Option<SetAside>,
}

pub(super) enum CheckOutcome {
    /// The database is open, or the stream has no other writer.
    Unchanged,
    /// The URL serves another stream or another history now. That is left to the operator.
    Replaced,
    /// The stream could not be read.
    Failed(StreamError),
    CaughtUp(CaughtUp),
}

/// If another machine has taken the stream over, makes this database a standby that holds every commit of the stream.
/// It does not take ownership back.
pub(super) fn catch_up(
    disk: &Arc<dyn Disk>,
    path: &Path,
    client: &dyn Fn() -> ConnectOptions,
    timeout: Duration,
    report: Report<'_>,
) -> Result<CheckOutcome, StreamError> {
    let layout = Layout::of(path);
    // Processes that start together wait here.
    let _attach_lock = lock_attach(&**disk, &layout).map_err(BindError::io(&layout))?;
    match lock_process(&**disk, &layout) {
        Err(OpenError::Busy { .. }) => return Ok(CheckOutcome::Unchanged),
        locked => drop(locked.map_err(BindError::Open)?),
    }
    let (_, meta) = open_meta(&**disk, &layout).map_err(BindError::Open)?;
    let has_role = Role::read(&**disk, &layout).is_ok_and(|role| role != Role::Single);
    let reason = match &meta.stop {
        Some(reason) if !has_role && matches!(reason.code, StopCode::History | StopCode::Recreated) => {
            return Ok(CheckOutcome::Unchanged);
        }
        Some(reason) => reason.clone(),
        None => {
            let mut quick = client().or_remembered(&**disk, &layout)?;
            // A slow bucket must not pass for an absent one, or the new instance of a deploy would not take over.
            let is_prompt = Transport::of(&meta.binding.url).is_prompt;
            quick.client.patience = if is_prompt { CHECK_TIMEOUT } else { timeout.max(CHECK_TIMEOUT) };
            let remote = RemoteStream::new(&meta.binding.url, quick)?.until(Some(Instant::now() + timeout));
            // The next claim notices a writer that has come since.
            if recent_state_at(&remote.stream, &meta).is_some() {
                return Ok(CheckOutcome::Unchanged);
            }
            match has_other_writer(&remote, &meta, &Recovery { disk: &**disk, layout: &layout }) {
                Ok(true) => StopReason::new(StopCode::Fenced, "another machine has written to the stream"),
                Ok(false) => return Ok(CheckOutcome::Unchanged),
                Err(StreamError::Replaced { .. }) if has_role => {
                    StopReason::new(StopCode::Fenced, "the stream was replaced")
                }
                // A deleted stream that has branches is `NotFound`.
                Err(StreamError::Replaced { .. } | StreamError::NotFound { .. }) => return Ok(CheckOutcome::Replaced),
                Err(error) => {
                    ClosedDatabase { disk, layout: &layout, remote: &remote }.become_standby_if_acknowledged(&meta)?;
                    // Lost bytes are no outage. They can be this database's own only if it has unacknowledged commits.
                    let is_standby = open_meta(&**disk, &layout).map_err(BindError::Open)?.1.epoch == 0;
                    if !(is_standby && matches!(error, StreamError::Damaged { .. })) {
                        return Ok(CheckOutcome::Failed(error));
                    }
                    StopReason::new(StopCode::Fenced, "another machine has written to the stream")
                }
            }
        }
    };
    let remote = RemoteStream::new(&meta.binding.url, client().or_remembered(&**disk, &layout)?)?;
    let Some(found) = remote.find()? else { return Ok(CheckOutcome::Replaced) };
    let changes_history = has_role && is_superseded(&found, &meta.binding);
    let head = if changes_history { Ok(found.head) } else { continued(Some(found), &meta.binding, meta.stream_end) };
    let Ok(head) = head else { return Ok(CheckOutcome::Replaced) };
    let database = ClosedDatabase { disk, layout: &layout, remote: &remote };
    // A stopped database without its file is an interrupted replacement.
    if meta.stop.is_none() || disk.exists(&layout.database).map_err(BindError::Io)? {
        database.recover()?;
        let database_bytes = u64::from(meta.checkpoint.pages) * u64::from(meta.binding.page_size);
        if !changes_history
            && head.next.since(meta.stream_end) <= database_bytes.max(REPLAY_BYTES_MIN)
            && let Some(lsn) = database.replay(&head, report)?
        {
            return Ok(CheckOutcome::CaughtUp(CaughtUp { lsn, set_aside: None }));
        }
        update_meta(&**disk, &layout, |meta| meta.stop = Some(reason))?;
        database.recover()?;
    }
    database.replace(head.incarnation, report).map(CheckOutcome::CaughtUp)
}

/// Whether anything but this database's own claims and batches follows its end in the stream.
pub(crate) fn has_other_writer(
    remote: &RemoteStream,
    meta: &Meta,
    recovery: &Recovery<'_>,
) -> Result<bool, StreamError> {
    let head = fetch::head_of(remote, &meta.binding)?.filter(|head| head.next >= meta.stream_end);
    let head = head.ok_or_else(|| StreamError::Replaced { url: remote.url() })?;
    if head.retained > meta.stream_end {
        return Ok(true);
    }
    if head.next == meta.stream_end {
        return Ok(false);
    }
    let scanned = recovery.scan(meta).map_err(BindError::Open)?;
    let holds = |position: LogPosition, bytes: &[u8]| {
        let end = position.plus(bytes.len() as u64).min(scanned.index.end());
        let mut logged = Vec::new();
        read_blocks(recovery.disk, recovery.layout, &scanned.segments, (position, end), &mut |block| {
            logged.extend_from_slice(block);
            Ok(())
        })?;
        Ok(logged == bytes)
    };
    let mut gap = Gap::after(meta);
    while gap.next() < head.next {
        let chunk = fetch::read_intact(remote, gap.next(), READ_BYTES, head.incarnation)?;
        if gap.push(&chunk.body, &holds).map_err(BindError::Io)?.is_some() {
            return Ok(true);
        }
        if chunk.body.is_empty() {
            break;
        }
    }
    Ok(false)
}

/// Makes a closed database give up ownership, and forget that it was fenced. The caller must then catch it up.
/// # Errors
/// The database is open, or its files cannot be written.
#[doc(hidden)]
pub fn become_standby(disk: &dyn Disk, path: &Path) -> Result<(), BindError> {
    update_meta(disk, &Layout::of(path), Meta::become_standby)
}

fn update_meta(disk: &dyn Disk, layout: &Layout, change: impl FnOnce(&mut Meta)) -> Result<(), BindError> {
    let _process = lock_process(disk, layout)?;
    let (mut file, mut meta) = open_meta(disk, layout)?;
    change(&mut meta);
    file.save(&meta, true)?;
    // The published status describes the earlier state.
    Ok(remove_if_exists(disk, &layout.status)?)
}

struct ClosedDatabase<'a> {
    disk: &'a Arc<dyn Disk>,
    layout: &'a Layout,
    remote: &'a RemoteStream,
}

impl ClosedDatabase<'_> {
    fn open(&self) -> Result<Arc<Engine>, OpenError> {
        Engine::open(self.disk.clone(), &self.layout.database, OpenOptions { timer: false, ..OpenOptions::default() })
    }

    /// Writes every logged commit into the database file.
    fn recover(&self) -> Result<(), BindError> {
        match self.open() {
            Ok(engine) => engine.close(),
            Err(OpenError::Reset { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Lets a file with nothing to send catch up later, when the server responds again.
    fn become_standby_if_acknowledged(&self, meta: &Meta) -> Result<(), BindError> {
        let recovery = Recovery { disk: &**self.disk, layout: self.layout };
        if meta.epoch > 0 && recovery.scan(meta)?.index.last_lsn() == meta.acknowledged_lsn {
            become_standby(&**self.disk, &self.layout.database)?;
        }
        Ok(())
    }

    /// Applies the missing commits. Returns `None` if the stream does not continue the file.
    fn replay(&self, head: &Head, report: Report<'_>) -> Result<Option<u64>, StreamError> {
        // If this is interrupted, the replicator finds the other writer again before it sends anything.
        become_standby(&**self.disk, &self.layout.database)?;
        let engine = self.open().map_err(BindError::Open)?;
        let round = fetch::round(&engine, self.remote, head.next, None, u64::MAX, report, &mut None);
        let lsn = engine.progress().last_lsn;
        engine.close();
        self.recover()?;
        match round {
            // A restore gets around damage that a snapshot has repaired, and reports any other.
            Err(StreamError::Damaged { .. }) => Ok(None),
            round => Ok((round? == Round::Complete).then_some(lsn)),
        }
    }

    /// Restores the database beside the stopped file, and then replaces that file.
    fn replace(&self, incarnation: Incarnation, report: Report<'_>) -> Result<CaughtUp, StreamError> {
        let disk = &**self.disk;
        let layout = self.layout;
        let _process = lock_process(disk, layout).map_err(BindError::Open)?;
        let (_, meta) = open_meta(disk, layout).map_err(BindError::Open)?;
        let mut source = Source::open(self.remote)?;
        let Rebuilt { mut restoring, reader } =
            source.rebuild(self.disk, &layout.snapshot_copy(), Until::END, report)?;
        let changes_history = incarnation != meta.binding.incarnation;
        let lsn_min = if changes_history { 1 } else { meta.acknowledged_lsn.max(1) };
        if source.found.head.incarnation != incarnation || reader.lsn() < lsn_min {
            drop(restoring.abandon());
            return Err(StreamError::Replaced { url: self.remote.url() });
        }
        let set_aside = self.retire(&meta, changes_history, reader.lsn())?;
        restoring.move_to(layout).map_err(BindError::io(layout))?;
        finish_bound(disk, layout, &source, restoring, &reader)?;
        Ok(CaughtUp { lsn: reader.lsn(), set_aside })
    }

    /// Frees the database's path. If this is interrupted, the next start repeats it or restores the missing file.
    fn retire(&self, meta: &Meta, changes_history: bool, restored_lsn: u64) -> Result<Option<SetAside>, BindError> {
        let disk = &**self.disk;
        let layout = self.layout;
        let commit = Recovery { disk, layout }.scan(meta)?.index.last_lsn();
        let exists = disk.exists(&layout.database)?;
        let _database = exists.then(|| lock_database(disk, layout)).transpose()?;
        let mut set_aside = None;
        // A new history may lack acknowledged commits too.
        if commit > meta.acknowledged_lsn || changes_history {
            let name = format!("{:020}-{:032x}.db", meta.acknowledged_lsn, u128::from_be_bytes(meta.binding.lineage));
            let stop_code = meta.stop.as_ref().map_or(StopCode::Fenced, |stop| stop.code);
            let reason = if changes_history { StopCode::History } else { stop_code }.as_str().to_owned();
            let record =
                SetAside { path: layout.lost().join(name), reason, acknowledged: meta.acknowledged_lsn, commit };
            if exists {
                keep(disk, layout, &layout.database, &record)?;
            } else if !disk.exists(&record.path)? {
                // Only the log has those commits now.
                let path = layout.database.display().to_string();
                return Err(OpenError::Missing { path, url: meta.binding.url.clone() }.into());
            }
            set_aside = Some(record);
        }
        let is_covered = !changes_history && commit <= meta.acknowledged_lsn.min(restored_lsn);
        assert!(set_aside.is_some() || is_covered, "a file is deleted only if its replacement has all its commits");
        for path in
            [layout.database.clone(), layout.sidecar("-wal"), layout.sidecar("-shm"), layout.sidecar("-journal")]
        {
            remove_if_exists(disk, &path)?;
        }
        disk.sync_directory(&layout.parent())?;
        remove_if_exists(disk, &layout.meta)?;
        disk.sync_directory(&layout.folder)?;
        Ok(set_aside)
    }
}

/// Moves `file` into the `lost/` directory of `layout`.
pub(crate) fn keep(disk: &dyn Disk, layout: &Layout, file: &Path, record: &SetAside) -> io::Result<()> {
    disk.create_directory(&layout.lost())?;
    disk.sync_directory(&layout.folder)?;
    let fields =
        serde_json::json!({ "reason": record.reason, "acknowledged": record.acknowledged, "commit": record.commit });
    settings::replace(disk, &record.path.with_extension("json"), &fields.to_string())?;
    disk.rename(file, &record.path)?;
    disk.sync_directory(&layout.lost())?;
    // If this fails, the older files stay as they are.
    drop(lost::compact(disk, layout));
    Ok(())
}
