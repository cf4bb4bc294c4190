//! The backups in progress, and the checkpoints that they pin.

use crate::api::backup::{BackupError, BackupFile, Files, IDLE_MS_MAX, PREFIX, Provider};
use crate::api::offsite::StatusCell;
use crate::data_dir::cluster_file;
use crate::shard::Export;
use bytes::Bytes;
use highwater_base::Lock as _;
use highwater_cluster::PartitionId;
use highwater_store::blank_range;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, mpsc};
use tokio::sync::oneshot;

/// A backup in progress.
pub(crate) struct Session {
    pub cluster: Bytes,
    /// By the store's folder.
    pub pins: BTreeMap<String, Box<dyn Export>>,
    pub pds: OnceLock<Result<PdsSnapshot, String>>,
    /// Whether ranges of data files that cannot be read are left blank. Verifying the backup then names their streams.
    pub except_damaged: bool,
    /// Monotonic milliseconds of the last read.
    pub used_at: Mutex<u64>,
}

/// The backups in progress, by ID.
#[derive(Default)]
pub(crate) struct Backups {
    sessions: Mutex<BTreeMap<String, Arc<Session>>>,
    pub pds: OnceLock<Provider>,
    pub offsite: StatusCell,
    pub offsite_requests: OnceLock<mpsc::Sender<OffsiteRequest>>,
}

/// A message to the thread of the off-site backup.
pub(crate) enum OffsiteRequest {
    /// Run a round now, and reply whether it was complete. A node that does not upload sends no reply.
    Flush(oneshot::Sender<bool>),
    /// Take the backup over, and reply with the result. A node that does not upload sends no reply.
    TakeOver(oneshot::Sender<Result<(), String>>),
    Stop,
}

impl Backups {
    /// See [`OffsiteRequest::Flush`].
    pub async fn flush_offsite(&self) -> Option<bool> {
        let (reply, flushed) = oneshot::channel();
        self.offsite_requests.get()?.send(OffsiteRequest::Flush(reply)).ok()?;
        flushed.await.ok()
    }

    /// See [`OffsiteRequest::TakeOver`].
    pub async fn take_over_offsite(&self) -> Option<Result<(), String>> {
        let Some(requests) = self.offsite_requests.get() else {
            return Some(Err("there is no off-site backup; set `offsite` on every node".to_owned()));
        };
        let (reply, result) = oneshot::channel();
        requests.send(OffsiteRequest::TakeOver(reply)).ok()?;
        result.await.ok()
    }

    pub fn all(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Session>>> {
        self.sessions.locked()
    }

    pub fn count(&self) -> u64 {
        self.all().len() as u64
    }

    pub fn get(&self, id: &str, now: u64) -> Option<Arc<Session>> {
        let session = self.all().get(id).cloned()?;
        *session.used_at.locked() = now;
        Some(session)
    }

    /// Ends idle backups. Returns whether any backup remains.
    pub fn expire(&self, now: u64) -> bool {
        let mut all = self.all();
        let idle = |session: &Session| now.saturating_sub(*session.used_at.locked()) > IDLE_MS_MAX;
        let gone: Vec<_> = all.extract_if(.., |_, session| idle(session)).collect();
        let left = !all.is_empty();
        drop(all);
        for (id, _) in &gone {
            tracing::warn!(id, "idle backup expired");
        }
        left
    }
}

impl Session {
    pub fn files(&self) -> Vec<BackupFile> {
        let cluster = BackupFile { path: cluster_file::NAME.to_owned(), bytes: self.cluster.len() as u64 };
        let mut files = vec![cluster];
        for (folder, pin) in &self.pins {
            let of_store = pin.list().into_iter();
            files.extend(of_store.map(|(name, bytes)| BackupFile { path: format!("store/{folder}/{name}"), bytes }));
        }
        files.sort_by(|a, b| a.path.cmp(&b.path));
        files
    }

    pub fn read(&self, path: &str, offset: u64, length: u64) -> Result<Bytes, BackupError> {
        if path == cluster_file::NAME {
            return Ok(range(&self.cluster, offset, length));
        }
        let (folder, name) =
            path.strip_prefix("store/").and_then(|rest| rest.split_once('/')).ok_or(BackupError::Unknown)?;
        let pin = self.pins.get(folder).ok_or(BackupError::Unknown)?;
        let blank = || {
            let (_, bytes) = pin.list().into_iter().find(|(file, _)| file == name)?;
            blank_range(PartitionId::from_name(folder)?.owner(), name, offset, length.min(bytes.saturating_sub(offset)))
        };
        let read = pin.read(name, offset, length).or_else(|error| match error.kind() {
            io::ErrorKind::InvalidData if self.except_damaged => blank().ok_or(error),
            io::ErrorKind::InvalidData => Err(io::Error::other(format!("{error}; --except-damaged saves the rest"))),
            _ => Err(error),
        });
        read.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound if !pin.list().iter().any(|(file, _)| file == name) => BackupError::Unknown,
            _ => BackupError::Io { path: path.to_owned(), error },
        })
    }
}

fn range(bytes: &Bytes, offset: u64, length: u64) -> Bytes {
    let from = (offset as usize).min(bytes.len());
    bytes.slice(from..bytes.len().min(from.saturating_add(length as usize)))
}

/// The PDS snapshot of one backup.
pub(crate) struct PdsSnapshot {
    listing: Bytes,
    files: Option<Box<dyn Files>>,
}

impl PdsSnapshot {
    pub fn take(provider: Option<&Provider>) -> Result<Self, String> {
        let files = provider.map_or(Ok(None), |provider| provider())?;
        let listed = files.iter().flat_map(|files| files.list());
        let listing: String = listed.map(|(path, bytes)| format!("{bytes} {PREFIX}{path}\n")).collect();
        Ok(Self { listing: listing.into(), files })
    }

    pub fn read(&self, path: &str, offset: u64, length: u64) -> Result<Bytes, BackupError> {
        let Some(name) = path.strip_prefix(PREFIX) else { return Ok(range(&self.listing, offset, length)) };
        self.files.as_ref().ok_or(BackupError::Unknown)?.read(name, offset, length).map_err(|error| {
            match error.kind() {
                io::ErrorKind::NotFound => BackupError::Unknown,
                _ => BackupError::Io { path: path.to_owned(), error },
            }
        })
    }
}
