//! A database's status, read from its files without opening or changing it.
//!
//! The *status page* is the JSON document that a running process publishes in `status.json`. In this file, "page" never
//! means a database page.

use super::backlog::{plain_range, saved_by_compression};
use super::error::OpenError;
use super::file_locks::{has_member, read_pid};
use super::open::Recovery;
use super::role::Role;
use super::state::OpenOptions;
use super::status_page::{Commits, Log, Ownership, ReplicatorStatus, Status, StreamPosition, WriterState};
use crate::formats::layout::Layout;
use crate::formats::meta::{Meta, MetaFile};
use crate::formats::types::LogPosition;
use crate::local::log::read_blocks;
use crate::local::outbox::{self, schema::Stamp};
use crate::sys::json_file::read_json;
use highwater_api::copies::CopyStatus;
use highwater_base::{Clock, Millis};
use highwater_client::code::Coded as _;
use highwater_disk::{Disk, OpenMode, SystemClock};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::io;
use std::path::Path;

/// The status reports `disk_full` below this much free space, which is too little even to open a database from several
/// processes.
const FREE_BYTES_MIN: u64 = 64 << 10;

/// The value of the `disk_error` field after a write has failed for lack of space. The next commit clears it.
pub(super) const WRITE_FAILED: &str = "disk_full: a write failed for lack of space; free some on this database's disk";

/// How often a scan of the log is repeated, because one beside a writer can see a record half written.
const RESCANS_MAX: u32 = 5;

/// A database's status, read from outside.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Inspection {
    /// The published status, with current commit counts.
    pub status: Status,
    /// Milliseconds since the status was published, by this machine's clock.
    pub age_ms: u64,
    /// Whether a running process has the database open.
    pub owner_lives: bool,
}

impl Inspection {
    /// Like [`inspect`], with the status as a type.
    /// # Errors
    /// An I/O error, or a corrupt `meta`.
    pub fn of(disk: &dyn Disk, path: &Path, check_file: bool) -> io::Result<Self> {
        let layout = Layout::of(path);
        refresh_status(disk, &layout, read_typed(disk, &layout.status), check_file)
    }

    fn into_json(self) -> StatusRead {
        let Self { status, age_ms, owner_lives } = self;
        StatusRead { status: status.to_json(), age_ms, pid: status.pid.unwrap_or(0), owner_lives }
    }
}

/// A published status page, read from outside.
#[derive(Debug, Clone, PartialEq)]
pub struct StatusRead {
    /// The JSON document.
    pub status: Value,
    /// Milliseconds since it was published, by this machine's clock.
    pub age_ms: u64,
    /// The process that published it.
    pub pid: u32,
    /// Whether a running process has the database open.
    pub owner_lives: bool,
}

/// Reads the status page that was published last, with current commit counts.
/// # Errors
/// `NotFound` if there is none; `InvalidData` if it is not JSON; or an I/O error.
pub fn read_status(disk: &dyn Disk, path: &Path) -> io::Result<StatusRead> {
    let layout = Layout::of(path);
    let published = serde_json::from_value(read_json(disk, &layout.status)?).ok();
    refresh_status(disk, &layout, published, false).map(Inspection::into_json)
}

/// Like [`read_status`], but needs no published page. With `check_file` it also reports a write by another
/// program; that opens the database file, which drops any lock that stock SQLite holds on it in this process.
/// # Errors
/// An I/O error, or a corrupt `meta`.
pub fn inspect(disk: &dyn Disk, path: &Path, check_file: bool) -> io::Result<StatusRead> {
    Inspection::of(disk, path, check_file).map(Inspection::into_json)
}

/// Whether a program without the extension has written the database. It opens the file, as [`inspect`] does.
/// # Errors
/// As [`inspect`].
pub fn has_foreign_write(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    // An attached process locks stock SQLite out, so its log need not be scanned.
    if disk.open(&Layout::of(path).lock, OpenMode::Read).is_ok_and(|lock| has_member(&*lock).unwrap_or(false)) {
        return Ok(false);
    }
    Ok(Inspection::of(disk, path, true)?.status.has_foreign_write())
}

pub(super) fn lack_of_space(disk: &dyn Disk, layout: &Layout) -> Option<String> {
    let free_bytes = disk.free_bytes(&layout.folder).ok().filter(|bytes| *bytes < FREE_BYTES_MIN)?;
    Some(format!("disk_full: this database's disk has {free_bytes} bytes free"))
}

fn read_typed<T: DeserializeOwned>(disk: &dyn Disk, path: &Path) -> Option<T> {
    serde_json::from_value(read_json(disk, path).ok()?).ok()
}

/// Builds the status from the database's files, with defaults for what only a running engine knows.
pub(super) fn from_files(
    disk: &dyn Disk,
    layout: &Layout,
    meta: &Meta,
    (lsn, end): (u64, LogPosition),
    replicator: ReplicatorStatus,
) -> Status {
    let outbox = outbox::state::read(disk, &layout.outbox(), &Stamp::source_of(meta.binding.lineage));
    let configured_role = Role::read(disk, layout).ok();
    let role = replicator.role.unwrap_or_else(|| match replicator.ownership.state {
        WriterState::Unclaimed if configured_role == Some(Role::Replica) => "replica".to_owned(),
        state => state.to_string(),
    });
    let mut copies = Vec::<CopyStatus>::new();
    // A stopped database no longer hears of the others.
    if meta.stop.is_none() {
        // A second read, because the file is overwritten in place.
        copies = (0..2).find_map(|_| read_typed(disk, &layout.copies())).unwrap_or_default();
    }
    Status {
        path: layout.database.display().to_string(),
        url: meta.binding.url.clone(),
        role,
        configured_role,
        writer: copies.iter().find(|copy| copy.writer && copy.live).map(|copy| copy.host.clone()),
        copies,
        epoch: meta.epoch,
        commits: Commits {
            logged: lsn,
            acknowledged: meta.acknowledged_lsn,
            pending: lsn.saturating_sub(meta.acknowledged_lsn),
            pending_bytes: end.since(meta.acknowledged),
            max_pending_bytes: OpenOptions::default().max_pending_bytes,
        },
        replication: replicator.replication,
        stream: StreamPosition { offset: meta.stream_end.0, incarnation: meta.binding.incarnation.get() },
        ownership: replicator.ownership,
        log: Log {
            bytes: end.since(meta.scan_start().0),
            unsynced_bytes: 0,
            checkpoint_lag_bytes: end.since(meta.checkpoint.position),
            synchronous: "normal".to_owned(),
        },
        disk_error: lack_of_space(disk, layout),
        processes: Some(0),
        standby: meta.epoch == 0 && meta.stop.is_none() && lsn == meta.acknowledged_lsn,
        lost: super::lost::list(disk, layout),
        outbox: outbox.map(|machine| outbox::state::status(&machine, SystemClock::new().wall().0)),
        retention_ms: read_json(disk, &layout.settings()).unwrap_or_default()["retention_ms"].as_u64(),
        snapshot: read_typed(disk, &layout.snapshot_state()),
        ..Status::default()
    }
}

/// Rebuilds the status from the files, and completes it from `published`.
fn refresh_status(
    disk: &dyn Disk,
    layout: &Layout,
    published: Option<Status>,
    check_file: bool,
) -> io::Result<Inspection> {
    let read_meta =
        || MetaFile::open(disk.open(&layout.meta, OpenMode::Read)?).map(|(_, meta)| meta).map_err(io::Error::other);
    // Each attached process locks one byte of the lock file, which `has_member` tests. The processes of older releases
    // do not, so their ID is checked instead.
    let is_older_release =
        published.as_ref().is_some_and(|it| it.processes.is_none() && it.ownership.state != WriterState::Closed);
    let is_open = || {
        disk.open(&layout.lock, OpenMode::Read).is_ok_and(|lock| {
            has_member(&*lock).unwrap_or(false) || (is_older_release && process_exists(read_pid(&*lock)))
        })
    };
    let owner_lives = is_open();
    let meta = read_meta()?;
    let recovery = Recovery { disk, layout };
    let mut scanned = recovery.scan(&meta);
    for _ in 0..RESCANS_MAX {
        scanned = scanned.or_else(|_| recovery.scan(&read_meta().map_err(OpenError::io(layout))?));
    }
    let known = (meta.checkpoint.lsn, meta.checkpoint.position).max((meta.acknowledged_lsn, meta.acknowledged));
    let (lsn, end) = scanned.as_ref().map_or(known, |scanned| (scanned.index.last_lsn(), scanned.index.end()));
    let mut status = from_files(disk, layout, &meta, (lsn, end), ReplicatorStatus::default());
    if let Some(published) = published {
        complete(&mut status, published, owner_lives);
    }
    let plain = plain_range(&meta, end, status.commits.max_pending_bytes);
    let mut records = Vec::new();
    if let Ok(scanned) = &scanned
        && read_blocks(disk, layout, &scanned.segments, plain, &mut |block| io::Write::write_all(&mut records, block))
            .is_ok()
    {
        status.commits.pending_bytes = status.commits.pending_bytes.saturating_sub(saved_by_compression(&records));
    }
    if !owner_lives {
        let checked =
            scanned.and_then(|scanned| match check_file.then(|| disk.open(&layout.database, OpenMode::Read)) {
                Some(Ok(file)) => recovery.check(&*file, &meta, &scanned),
                _ => Ok(false),
            });
        status.ownership = match checked {
            // A process that has opened the database meanwhile explains any difference.
            Err(error) if !is_open() && read_meta()? == meta => Ownership::stopped(error.kind(), error.to_string()),
            _ if status.ownership.state == WriterState::Stopped => status.ownership,
            _ => Ownership::in_state(WriterState::Closed),
        };
        status.writer = None;
        status.copies.clear();
        status.replication = status.replication.ended();
    }
    if let Some(reason) = meta.stop {
        status.ownership = reason.into();
    }
    let now = SystemClock::new().wall();
    let published_ms = status.published_ms.unwrap_or(now.0);
    let age_ms = now.since(Millis(published_ms));
    status.published_ms = Some(published_ms);
    status.pid = status.pid.or(Some(0));
    status.contact_age_ms = status.contact_age_ms.map(|contact_age_ms| contact_age_ms.saturating_add(age_ms));
    Ok(Inspection { status, age_ms, owner_lives })
}

/// Copies the fields that only a running process knows.
fn complete(status: &mut Status, published: Status, owner_lives: bool) {
    status.replication = published.replication;
    status.ownership = published.ownership;
    status.takeovers = published.takeovers;
    status.depositions = published.depositions;
    status.contact_age_ms = published.contact_age_ms;
    status.commits.max_pending_bytes = published.commits.max_pending_bytes;
    status.log.bytes = published.log.bytes;
    status.log.synchronous = published.log.synchronous;
    status.pid = published.pid;
    status.published_ms = published.published_ms;
    if owner_lives {
        status.role = published.role;
        status.processes = published.processes.or(status.processes);
        status.vacant = published.vacant;
        status.log.unsynced_bytes = published.log.unsynced_bytes;
        // The free space was measured just now, so only a failed write is news.
        if published.disk_error.as_deref() == Some(WRITE_FAILED) {
            status.disk_error = published.disk_error;
        }
    }
}

/// Whether a process with this ID exists. Testing the lock instead could make a concurrent open fail.
fn process_exists(pid: u32) -> bool {
    let Ok(pid) = libc::pid_t::try_from(pid) else { return false };
    if pid <= 0 {
        return false;
    }
    // SAFETY: signal 0 is not delivered; the call only checks that the process exists.
    let sent = unsafe { libc::kill(pid, 0) };
    sent == 0 || io::Error::last_os_error().raw_os_error() == Some(libc::EPERM)
}
