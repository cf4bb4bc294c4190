//! Builds the status page, a JSON document, and publishes it in `status.json` for other processes to read.

use super::inspect::{WRITE_FAILED, from_files, lack_of_space};
use super::status_page::{Ownership, ReplicatorStatus, Status, WriterState};
use super::{Engine, Role, StatusSource, StopCode, StopReason, Synchronous};
use crate::local::shared::{Lock, Word};
use crate::sys::guard::lock;
use highwater_base::Millis;
use highwater_disk::OpenMode;
use serde_json::Value;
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
        self.set_replicator_status(move || source().into());
    }

    pub(crate) fn set_replicator_status(&self, source: impl Fn() -> ReplicatorStatus + Send + Sync + 'static) {
        lock(&self.status).source = Some(Arc::new(source));
        self.status_changed();
    }

    /// The status page.
    #[must_use]
    pub fn status(&self) -> Value {
        self.current_status().to_json()
    }

    fn current_status(&self) -> Status {
        let source = lock(&self.status).source.clone();
        let replicator = source.map(|source| source()).unwrap_or_default();
        let stop = self.corruption().or_else(|| self.stop_reason());
        // In this order, so that no more is acknowledged than logged.
        let meta = self.meta().clone();
        let last = self.log.confirmed();
        let mut status = from_files(&*self.disk, &self.layout, &meta, (last.lsn, last.position), replicator);
        match stop {
            Some(StopReason { code: StopCode::Closed, .. }) => {
                status.ownership = Ownership::in_state(WriterState::Closed)
            }
            Some(reason) => status.ownership = reason.into(),
            None => {}
        }
        if self.shared.get(Word::DiskFull) != 0 {
            status.disk_error = Some(WRITE_FAILED.to_owned());
        }
        status.takeovers = self.shared.get(Word::Takeovers);
        status.depositions = self.depositions();
        if self.is_standby() && meta.stop.is_none() {
            // The files alone do not show a standby that is in the middle of applying commits.
            status.standby = true;
            status.vacant = self.is_vacant();
            if let contact_at @ 1.. = self.shared.get(Word::ContactAt)
                && self.role() != Role::Single
            {
                status.contact_age_ms = Some(wall().since(Millis(contact_at)));
            }
        }
        status.processes = Some(self.shared.processes() as u64);
        status.commits.max_pending_bytes = self.max_pending_bytes();
        status.commits.pending_bytes -= self.compression_gain(&meta, last.position);
        status.log.bytes = self.log.bytes();
        status.log.unsynced_bytes = last.position.since(self.log.synced());
        let synchronous = match self.synchronous() {
            Synchronous::Off => "off",
            // SQLite's default may be FULL, which no PRAGMA reports.
            Synchronous::Normal if !self.commits_synced.load(Ordering::Acquire) => "normal",
            Synchronous::Normal | Synchronous::Full => "full",
        };
        status.log.synchronous = synchronous.to_owned();
        status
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
        if !*owned {
            return;
        }
        let mut status = lock(&self.status);
        let Some(ticks) = status.due_in else { return };
        status.due_in = ticks.checked_sub(1);
        drop(status);
        if ticks > 0 {
            self.schedule();
        } else if self.is_at_original_path() {
            self.publish_now();
        }
    }

    pub(crate) fn publish_now(&self) {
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
        let status = Status { pid: Some(std::process::id()), published_ms: Some(at.0), ..self.current_status() };
        let bytes = serde_json::to_vec(&status.to_json())?;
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
