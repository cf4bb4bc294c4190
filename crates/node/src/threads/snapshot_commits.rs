//! Limits how many snapshot commits run at once.

use crate::api::Unavailable;
use highwater_base::Lock as _;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

/// The running commits, limited in total and to one per stream.
#[derive(Debug)]
pub(crate) struct Commits {
    max: usize,
    running: Mutex<BTreeSet<String>>,
}

/// A commit's permit, released on drop.
pub(crate) struct CommitPermit {
    commits: Arc<Commits>,
    path: String,
}

impl Commits {
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, running: Mutex::default() })
    }

    /// How many run.
    pub fn running(&self) -> u64 {
        self.lock().len() as u64
    }

    pub fn lock(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.running.locked()
    }

    pub fn begin(self: &Arc<Self>, path: &str) -> Result<CommitPermit, Unavailable> {
        let mut running = self.lock();
        if running.contains(path) {
            return Err(Unavailable::SnapshotCommitInProgress);
        }
        if running.len() >= self.max {
            return Err(Unavailable::SnapshotCommitsBusy);
        }
        running.insert(path.to_owned());
        Ok(CommitPermit { commits: Arc::clone(self), path: path.to_owned() })
    }
}

impl Drop for CommitPermit {
    fn drop(&mut self) {
        self.commits.lock().remove(&self.path);
    }
}
