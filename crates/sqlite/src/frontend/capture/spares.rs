//! Holds the open mirror of a name between a database and the file that replaces it.
//!
//! That file then needs no download and no claim. Such a mirror has no unsent commit, so closing it loses nothing.

use crate::local::engine::Engine;
use crate::remote::handover::watch::OwnerWatch;
use crate::remote::replicator::Replication;
use crate::remote::snapshot::Scheduler;
use crate::sys::guard::lock;
use highwater_client::Options as ClientOptions;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// The parts of a mirror that outlast its capture.
pub(crate) struct Kept {
    pub engine: Arc<Engine>,
    pub replication: Arc<Replication>,
    pub snapshots: Arc<Scheduler>,
    pub owner: Arc<OwnerWatch<fn() -> ClientOptions>>,
    /// How many files have waited for their turn with it, and were not logged.
    pub lost_turns: u32,
}

/// The mirrors that no capture is using, by name.
#[derive(Default)]
pub(crate) struct Spares(Mutex<BTreeMap<PathBuf, Kept>>);

impl Spares {
    pub fn keep(&self, file: &Path, kept: Kept) {
        lock(&self.0).insert(file.to_owned(), kept);
    }

    /// The caller must close its engine, or keep it again.
    pub fn take(&self, file: &Path) -> Option<Kept> {
        lock(&self.0).remove(file)
    }

    pub fn close(&self, file: &Path) {
        if let Some(Kept { engine, owner, .. }) = self.take(file) {
            owner.close();
            engine.close();
        }
    }

    pub fn close_all(&self) {
        let files = Vec::from_iter(lock(&self.0).keys().cloned());
        files.iter().for_each(|file| self.close(file));
    }
}

impl fmt::Debug for Spares {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Spares")
    }
}
