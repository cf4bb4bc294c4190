//! Builds the status page, a JSON document, and publishes it in `status.json` for other processes to read.

use super::inspect::{WRITE_FAILED, lack_of_space, page};
use super::{Engine, Role, StatusParts, StatusSource, StopCode, StopReason, Synchronous};
use crate::local::shared::{Lock, Word};
use crate::sys::guard::lock;
use highwater_base::Millis;
use highwater_disk::OpenMode;
use serde_json::{Value, json};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

/// Timer ticks by which publishing is delayed if only the commit counts changed. Replacing the file costs a disk write,
/// and `read_status` takes the counts from the log anyway.
const COUNTS_TICKS: u8 = 25;

pub(crate) fn wall() -> Millis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

impl Engine {
    /// Sets where the replicator's part of the status page comes from. It is called without a lock of the engine.
    pub fn set_status_source(&self, source: StatusSource) {
        lock(&self.status).source = Some(source);
        self.status_changed();
    }

    /// The status page.
    #[must_use]
    pub fn status(&self) -> Value {
        let source: Option<StatusSource> = lock(&self.status).source.as_ref().map(Arc::clone);
        let mut parts = source.map_or_else(StatusParts::default, |source| source());
        match self.corruption().or_else(|| self.stop_reason()) {
            Some(StopReason { code: StopCode::Closed, .. }) => {
                parts.ownership = json!({ "state": "closed", "reason": null, "text": null })
            }
            Some(StopReason { code, text }) => {
                parts.ownership = json!({ "state": "stopped", "reason": code.as_str(), "text": text })
            }
            None => {}
        }
        // In this order, so that no more is acknowledged than logged.
        let meta = self.meta().clone();
        let last = self.log.confirmed();
        let mut page = page(&*self.disk, &self.layout, &meta, (last.lsn, last.position), parts);
        if self.shared.get(Word::DiskFull) != 0 {
            page["disk_error"] = WRITE_FAILED.into();
        }
        page["takeovers"] = self.shared.get(Word::Takeovers).into();
        page["depositions"] = self.depositions().into();
        if self.is_standby() && meta.stop.is_none() {
            // Also in the middle of applying commits.
            page["standby"] = true.into();
            page["vacant"] = self.is_vacant().into();
            if let contact_at @ 1.. = self.shared.get(Word::ContactAt)
                && self.role() != Role::Single
            {
                page["contact_age_ms"] = wall().since(Millis(contact_at)).into();
            }
        }
        page["processes"] = self.shared.processes().into();
        page["commits"]["max_pending_bytes"] = self.max_pending_bytes().into();
        page["commits"]["pending_bytes"] =
            (last.position.since(meta.acknowledged) - self.compression_gain(&meta, last.position)).into();
        page["log"]["bytes"] = self.log.bytes().into();
        page["log"]["unsynced_bytes"] = last.position.since(self.log.synced()).into();
        page["log"]["synchronous"] = json!(match self.synchronous() {
            Synchronous::Off => "off",
            // SQLite's default may be FULL, which no PRAGMA reports.
            Synchronous::Normal if !self.commits_synced.load(Ordering::Acquire) => "normal",
            Synchronous::Normal | Synchronous::Full => "full",
        });
        page
    }

    /// The field `disk_error` of the status page.
    pub(crate) fn disk_error(&self) -> Option<String> {
        let has_failed = self.shared.get(Word::DiskFull) != 0;
        if has_failed { Some(WRITE_FAILED.to_owned()) } else { lack_of_space(&*self.disk, &self.layout) }
    }

    /// Something worth showing changed: the status page is published soon.
    pub fn status_changed(&self) {
        lock(&self.status).due_in = Some(0);
        // Without a timer the page is published by a later change, or at close.
        self.schedule();
    }

    pub(crate) fn counts_changed(&self) {
        lock(&self.status).due_in.get_or_insert(COUNTS_TICKS);
        self.schedule();
    }

    /// Publishes the status page if something changed since the last time, and this process still owns it.
    pub(super) fn publish_if_changed(&self) {
        let owned = lock(&self.owned);
        let mut status = lock(&self.status);
        let Some(ticks) = status.due_in.filter(|_| *owned) else { return };
        status.due_in = ticks.checked_sub(1);
        drop(status);
        if ticks > 0 {
            self.schedule();
        } else if self.is_at_original_path() {
            self.publish_now();
        }
    }

    pub(super) fn publish_now(&self) {
        // A page that cannot be written is replaced by the next one.
        drop(self.publish_status(wall()));
    }

    /// Removes the hook, and releases what it keeps alive.
    pub(super) fn forget_status_source(&self) {
        lock(&self.status).source = None;
    }

    /// Publishes the status page, as of `at`: by rename, or in place if the disk is full.
    /// # Errors
    /// Any I/O error.
    pub fn publish_status(&self, at: Millis) -> io::Result<()> {
        let _publishing = self.shared.lock(Lock::Status);
        let mut page = self.status();
        page["pid"] = json!(std::process::id());
        page["published_ms"] = json!(at.0);
        let bytes = serde_json::to_vec(&page)?;
        match self.replace_status(&bytes) {
            Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                self.overwrite_status(bytes)
            }
            replaced => replaced,
        }
    }

    fn replace_status(&self, bytes: &[u8]) -> io::Result<()> {
        let file = self.disk.open(&self.layout.status_new, OpenMode::Create)?;
        file.set_length(0)?;
        file.write_at(bytes, 0)?;
        self.disk.rename(&self.layout.status_new, &self.layout.status)
    }

    /// Needs no space while the page stays within the file's last block.
    fn overwrite_status(&self, mut bytes: Vec<u8>) -> io::Result<()> {
        let file = self.disk.open(&self.layout.status, OpenMode::Write)?;
        bytes.resize(bytes.len().max(file.length()? as usize), b' ');
        file.write_at(&bytes, 0)
    }
}
