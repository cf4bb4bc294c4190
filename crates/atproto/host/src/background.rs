//! Background jobs of the writer, and the threads that run them.

use crate::compaction;
use crate::files;
use crate::layout::encode_floor;
use crate::queue::Message;
use crate::shared::Shared;
use highwater_pds::AccountId;
use highwater_repo::Cid;
use highwater_store::{Checkpoint, Reclaim};
use highwater_wal::LogReader;
use highwater_wal::log::SpareJob;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

/// A background job.
pub(crate) enum Job {
    Spare(SpareJob),
    /// A checkpoint, the WAL reader it needs, and the sequence floor to write afterwards.
    Checkpoint(Box<Checkpoint>, LogReader, u64),
    Reclaim(Reclaim),
    /// Compact an account's blocks.
    Compact(AccountId),
    /// Remove a blob's file unless it has a row.
    RemoveBlob(AccountId, Cid),
}

/// Stops the PDS if a background thread panics. Otherwise checkpoints would stop and the WAL would fill up.
struct PanicGuard(Arc<Shared>);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let why = "the PDS checkpoint thread panicked";
            self.0.queue.end(why);
            self.0.ring.close(why);
        }
    }
}

/// The background threads. Compaction needs its own, because it waits for transactions, which may wait for a checkpoint
/// to free WAL space.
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
        let sender = if matches!(job, Job::Compact(_)) { compactions } else { jobs };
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
            if let Some(messages) = run(&shared, job, true) {
                shared.queue.send(messages);
            }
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

/// Runs a job and returns the message for the writer, if any.
pub(crate) fn run(shared: &Arc<Shared>, job: Job, may_wait: bool) -> Option<Message> {
    match job {
        Job::Spare(job) => Some(Message::Spare(job.run())),
        Job::Checkpoint(checkpoint, log, floor) => {
            let result = checkpoint.run(&log);
            if result.is_ok() {
                write_floor(shared, floor);
                shared.write_witnesses();
            }
            Some(Message::Checkpointed(result))
        }
        Job::Reclaim(reclaim) => {
            drop(reclaim);
            None
        }
        Job::Compact(account) => {
            compaction::compact(shared, account, may_wait);
            None
        }
        Job::RemoveBlob(account, cid) => {
            if let Err(error) = shared.blob_files.remove_if_unused(account, cid, || shared.holds_blob(account, &cid)) {
                tracing::warn!(event = "blob_not_removed", account = account.0, %cid, %error, "cannot remove unused blob files; the next start will retry");
            }
            None
        }
    }
}

/// A failure is not fatal, because the WAL and the checkpoint also hold the floor.
fn write_floor(shared: &Shared, floor: u64) {
    let path = shared.paths.floor();
    if let Err(error) = files::replace(&*shared.disk, &path, &encode_floor(floor)) {
        tracing::warn!(event = "floor_not_written", path = %path.display(), %error, "cannot write the sequence floor file; the next checkpoint will retry");
    }
}
