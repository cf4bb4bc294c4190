//! A database's status, read from its files without opening or changing it.
//!
//! The *status page* is the JSON document that a running process publishes in `status.json`. In this file, "page" never
//! means a database page.

use super::backlog::{plain_range, saved_by_compression};
use super::error::OpenError;
use super::file_locks::{has_member, read_pid};
use super::open::Recovery;
use super::role::Role;
use crate::formats::layout::Layout;
use crate::formats::meta::{Meta, MetaFile};
use crate::formats::types::{LogPosition, StatusParts};
use crate::local::log::read_blocks;
use crate::local::outbox::{self, schema::Stamp};
use crate::sys::json_file::read_json;
use highwater_base::{Clock, Millis};
use highwater_disk::{Disk, OpenMode, SystemClock};
use serde_json::{Value, json};
use std::io;
use std::path::Path;

/// The status reports `disk_full` below this much free space, which is too little even to open a database from several
/// processes.
const FREE_BYTES_MIN: u64 = 64 << 10;

/// The value of the `disk_error` field after a write has failed for lack of space. The next commit clears it.
pub(super) const WRITE_FAILED: &str = "disk_full: a write failed for lack of space; free some on this database's disk";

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
    refresh_status(disk, &layout, read_json(disk, &layout.status)?, false)
}

/// Like [`read_status`], but needs no published page. With `check_file` it also reports a write by another
/// program; that opens the database file, which drops any lock that stock SQLite holds on it in this process.
/// # Errors
/// An I/O error, or a corrupt `meta`.
pub fn inspect(disk: &dyn Disk, path: &Path, check_file: bool) -> io::Result<StatusRead> {
    let layout = Layout::of(path);
    refresh_status(disk, &layout, read_json(disk, &layout.status).unwrap_or_default(), check_file)
}

/// Whether a program without the extension has written the database. It opens the file, as [`inspect`] does.
/// # Errors
/// As [`inspect`].
pub fn has_foreign_write(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    // An attached process locks stock SQLite out, so its log need not be scanned.
    if disk.open(&Layout::of(path).lock, OpenMode::Read).is_ok_and(|lock| has_member(&*lock).unwrap_or(false)) {
        return Ok(false);
    }
    Ok(inspect(disk, path, true)?.status["ownership"]["reason"] == "foreign_write")
}

pub(super) fn lack_of_space(disk: &dyn Disk, layout: &Layout) -> Option<String> {
    let free_bytes = disk.free_bytes(&layout.folder).ok().filter(|bytes| *bytes < FREE_BYTES_MIN)?;
    Some(format!("disk_full: this database's disk has {free_bytes} bytes free"))
}

/// Builds the status document from the database's files and `parts`, with defaults for the other fields.
pub(super) fn page(
    disk: &dyn Disk,
    layout: &Layout,
    meta: &Meta,
    (lsn, end): (u64, LogPosition),
    parts: StatusParts,
) -> Value {
    let outbox = outbox::state::read(disk, &layout.outbox(), &Stamp::source_of(meta.binding.lineage));
    let configured_role = Role::read(disk, layout).ok();
    let role = match parts.role.as_str() {
        "" | "unclaimed" if configured_role == Some(Role::Replica) => "replica",
        "" => "unclaimed",
        role => role,
    };
    // A second read, because the file is overwritten in place.
    let copies = (0..2).find_map(|_| read_json(disk, &layout.copies()).ok());
    // A stopped database no longer hears of the others.
    let copies = copies.filter(|copies| copies.is_array() && meta.stop.is_none()).unwrap_or(json!([]));
    let writer = copies.as_array().into_iter().flatten().find(|copy| copy["writer"] == true && copy["live"] == true);
    json!({
        "path": layout.database.display().to_string(),
        "url": meta.binding.url,
        "role": role,
        "configured_role": configured_role,
        "takeovers": 0,
        "depositions": 0,
        "writer": writer.map(|copy| &copy["host"]),
        "vacant": false,
        "copies": copies,
        "contact_age_ms": null,
        "epoch": meta.epoch,
        "commits": {
            "logged": lsn,
            "acknowledged": meta.acknowledged_lsn,
            "pending": lsn.saturating_sub(meta.acknowledged_lsn),
            "pending_bytes": end.since(meta.acknowledged),
            "max_pending_bytes": 64 << 20,
        },
        "replication": parts.replication,
        "stream": { "offset": meta.stream_end.0, "incarnation": meta.binding.incarnation.get() },
        "ownership": parts.ownership,
        "log": {
            "bytes": end.since(meta.scan_start().0),
            "unsynced_bytes": 0,
            "checkpoint_lag_bytes": end.since(meta.checkpoint.position),
            "synchronous": "normal",
        },
        "disk_error": lack_of_space(disk, layout),
        "processes": 0,
        "standby": meta.epoch == 0 && meta.stop.is_none() && lsn == meta.acknowledged_lsn,
        "lost": super::lost::list(disk, layout),
        "outbox": outbox.map(|machine| outbox::state::status(&machine, SystemClock::new().wall().0)),
        "retention_ms": read_json(disk, &layout.settings()).unwrap_or_default()["retention_ms"],
        "snapshot": read_json(disk, &layout.snapshot_state()).unwrap_or_default(),
    })
}

/// Rebuilds the status from the files, and copies from `published` the fields that only a running process knows.
fn refresh_status(disk: &dyn Disk, layout: &Layout, published: Value, check_file: bool) -> io::Result<StatusRead> {
    let read_meta =
        || MetaFile::open(disk.open(&layout.meta, OpenMode::Read)?).map(|(_, meta)| meta).map_err(io::Error::other);
    let is_open = || {
        disk.open(&layout.lock, OpenMode::Read).is_ok_and(|lock| {
            // Each attached process locks one byte of the lock file, which `has_member` tests. Older releases, whose
            // status has no `processes` field, do not, so check their process ID instead.
            let is_older_release = published["processes"].is_null() && published["ownership"]["state"] != "closed";
            has_member(&*lock).unwrap_or(false)
                || (is_older_release && published.is_object() && process_exists(read_pid(&*lock)))
        })
    };
    let owner_lives = is_open();
    let meta = read_meta()?;
    let recovery = Recovery { disk, layout };
    let mut scanned = recovery.scan(&meta);
    // A scan beside a writer can see a record half written.
    for _ in 0..5 {
        scanned = scanned.or_else(|_| recovery.scan(&read_meta().map_err(OpenError::io(layout))?));
    }
    let known = (meta.checkpoint.lsn, meta.checkpoint.position).max((meta.acknowledged_lsn, meta.acknowledged));
    let last = scanned.as_ref().map_or(known, |scanned| (scanned.index.last_lsn(), scanned.index.end()));
    let mut status = page(disk, layout, &meta, last, StatusParts::default());
    let kept =
        ["/replication", "/takeovers", "/depositions", "/commits/max_pending_bytes", "/log/bytes", "/log/synchronous"];
    let live =
        ["/role", "/ownership", "/processes", "/vacant", "/log/unsynced_bytes"].into_iter().filter(|_| owner_lives);
    for pointer in kept.into_iter().chain(live) {
        if let Some((field, value)) = status.pointer_mut(pointer).zip(published.pointer(pointer)) {
            field.clone_from(value);
        }
    }
    let plain = plain_range(&meta, last.1, status["commits"]["max_pending_bytes"].as_u64().unwrap_or(0));
    let mut records = Vec::new();
    if let Ok(scanned) = &scanned
        && read_blocks(disk, layout, &scanned.segments, plain, &mut |block| io::Write::write_all(&mut records, block))
            .is_ok()
    {
        status["commits"]["pending_bytes"] =
            last.1.since(meta.acknowledged).saturating_sub(saved_by_compression(&records)).into();
    }
    if owner_lives && published["disk_error"] == WRITE_FAILED {
        status["disk_error"] = WRITE_FAILED.into();
    }
    let stopped = |reason: &str, text: String| json!({ "state": "stopped", "reason": reason, "text": text });
    if !owner_lives {
        let checked =
            scanned.and_then(|scanned| match check_file.then(|| disk.open(&layout.database, OpenMode::Read)) {
                Some(Ok(file)) => recovery.check(&*file, &meta, &scanned),
                _ => Ok(false),
            });
        status["ownership"] = match checked {
            // A process that opened it meanwhile explains any difference.
            Err(error) if !is_open() && read_meta()? == meta => stopped(error.code(), error.to_string()),
            _ if published["ownership"]["state"] == "stopped" => published["ownership"].clone(),
            _ => json!({ "state": "closed", "reason": null, "text": null }),
        };
        status["writer"] = Value::Null;
        status["copies"] = json!([]);
        status["replication"]["retry_in_ms"] = Value::Null;
        status["replication"]["synced_waiting"] = 0.into();
    }
    if let Some(reason) = meta.stop {
        status["ownership"] = stopped(reason.code.as_str(), reason.text);
    }
    let now = SystemClock::new().wall();
    let pid = published["pid"].as_u64().unwrap_or(0) as u32;
    let published_ms = published["published_ms"].as_u64().unwrap_or(now.0);
    if let Some(age_ms) = published["contact_age_ms"].as_u64() {
        status["contact_age_ms"] = age_ms.saturating_add(now.since(Millis(published_ms))).into();
    }
    status["pid"] = pid.into();
    status["published_ms"] = published_ms.into();
    Ok(StatusRead { status, age_ms: now.since(Millis(published_ms)), pid, owner_lives })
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
