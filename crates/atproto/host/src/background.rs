//! The PDS writer's background jobs, such as checkpoints and compactions, and the threads that run them.

use crate::files;
use crate::indexer::Indexer;
use crate::layout::encode_floor;
use crate::queue::CheckpointCallback;
use crate::shared::Shared;
use crate::slot::lock;
use crate::{blob_import, compaction};
use highwater_pds::AccountId;
use highwater_repo::Cid;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;

/// A background job.
pub(crate) enum Job {
    /// Take a checkpoint and report the outcome.
    Checkpoint(CheckpointCallback),
    /// Record the highest issued sequence number in the floor file and the witness files, for use by a restore.
    WriteMarks,
    /// Run an embedded node's timers and checkpoints, and clear the flag.
    Maintain(Arc<AtomicBool>),
    /// Move the blob files of the old directory layout 1 into the store, and clear the flag.
    ImportBlobs(Arc<AtomicBool>),
    /// Compact an account's blocks.
    Compact(AccountId),
    /// Update the index files that are due.
    Index(Arc<Mutex<Indexer>>),
    /// Remove the file of a blob that was never imported, unless it has a row.
    RemoveBlobFile(AccountId, Cid),
}

/// Stops the PDS if a background thread panics. Otherwise its jobs would silently stop.
struct PanicGuard(Arc<Shared>);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let why = "a PDS background thread panicked";
            self.0.queue.end(why);
            self.0.ring.close(why);
        }
    }
}

/// The background threads. Compactions and imports need their own, because they wait for writes, which may wait for a
/// checkpoint to free WAL space.
pub(crate) struct Background {
    senders: Option<[mpsc::Sender<Job>; 2]>,
    threads: Vec<JoinHandle<()>>,
}

impl Background {
    pub fn spawn(shared: &Arc<Shared>) -> std::io::Result<Self> {
        let (jobs, helper) = spawn_thread(shared, "pds-helper")?;
        let (compactions, compactor) = spawn_thread(shared, "pds-compactor")?;
        Ok(Self { senders: Some([jobs, compactions]), threads: vec![helper, compactor] })
    }

    pub fn dispatch(&self, job: Job) {
        let Some([jobs, compactions]) = &self.senders else { return };
        let sender =
            if matches!(job, Job::Compact(_) | Job::Index(_) | Job::ImportBlobs(_)) { compactions } else { jobs };
        drop(sender.send(job));
    }

    /// Stops accepting jobs.
    pub fn close(&mut self) {
        self.senders = None;
    }

    pub fn has_ended(&self) -> bool {
        self.threads.iter().all(JoinHandle::is_finished)
    }
}

/// Spawns a thread that runs jobs in order.
fn spawn_thread(shared: &Arc<Shared>, name: &str) -> std::io::Result<(mpsc::Sender<Job>, JoinHandle<()>)> {
    let (jobs, queue) = mpsc::channel();
    let shared = Arc::clone(shared);
    let run = move || {
        let _guard = PanicGuard(Arc::clone(&shared));
        while let Ok(job) = queue.recv() {
            run(&shared, job, true);
        }
    };
    Ok((jobs, std::thread::Builder::new().name(name.into()).spawn(run)?))
}

impl Drop for Background {
    fn drop(&mut self) {
        self.close();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!(event = "thread_panicked", "a PDS background thread panicked");
            }
        }
    }
}

/// Runs a job. `may_wait` is false on the writer's own thread, where waiting for a commit would deadlock.
pub(crate) fn run(shared: &Arc<Shared>, job: Job, may_wait: bool) {
    match job {
        Job::Checkpoint(done) => done(checkpoint(shared)),
        Job::WriteMarks => write_marks(shared),
        Job::Maintain(queued) => {
            queued.store(false, Ordering::Release);
            if let Some(link) = shared.storage.link() {
                link.maintain(shared.clock.monotonic());
            }
        }
        Job::ImportBlobs(running) => {
            blob_import::run(shared);
            running.store(false, Ordering::Release);
        }
        Job::Compact(account) => compaction::compact(shared, account, may_wait),
        Job::Index(indexer) => lock(&indexer).pass(shared),
        Job::RemoveBlobFile(account, cid) => {
            if let Err(error) = shared.blob_files.remove_if_unused(account, cid, || shared.holds_blob(account, &cid)) {
                tracing::warn!(event = "blob_not_removed", account = account.0, %cid, %error, "cannot remove unused blob files; the next start will retry");
            }
        }
    }
}

/// Has the node take a checkpoint of the PDS.
pub(crate) fn checkpoint(shared: &Shared) -> Result<(), String> {
    let link = shared.storage.link().ok_or("the PDS is not running")?;
    link.pin().map_err(|why| why.to_string())?;
    write_marks(shared);
    Ok(())
}

fn write_marks(shared: &Shared) {
    let floor = shared.state().sequence.ceiling();
    write_floor(shared, floor);
    shared.write_witnesses();
}

/// A failure is not fatal, because the WAL and the checkpoint also hold the floor.
fn write_floor(shared: &Shared, floor: u64) {
    let path = shared.paths.floor();
    if let Err(error) = files::replace(&*shared.disk, &path, &encode_floor(floor)) {
        tracing::warn!(event = "floor_not_written", path = %path.display(), %error, "cannot write the sequence floor file; the next checkpoint will retry");
    }
}
