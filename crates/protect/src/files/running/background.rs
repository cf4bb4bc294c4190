//! Uploads pending files beside the cuts.

use super::host::OsHost;
use super::reader::OsReader;
use crate::error::{Error, Result};
use crate::files::catalog::Change;
use crate::files::cut::{Cutter, JobResult, run_jobs};
use crate::files::handover::ANNOUNCE_INTERVAL;
use crate::files::store::writer::Lease;
use crate::files::system::now_ms;
use highwater_parallel::spawn_with;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

/// One batch keeps the link busy while the other ends, and one huge file does not hold up all others.
const BATCHES_MAX: usize = 2;
const ANNOUNCED_NAMES_MAX: usize = 16;
/// Uploads that store nothing for this long no longer keep a new machine waiting.
const STALL: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(super) struct Finished {
    pub files: Vec<JobResult>,
    /// They must outlive the cut that records the files.
    pub leases: Vec<Arc<Lease>>,
}

pub(super) struct Background {
    /// One for each batch.
    running: Vec<Arc<Lease>>,
    sender: Sender<Result<Finished>>,
    results: Receiver<Result<Finished>>,
    announced_at: Instant,
    /// What the running batches had stored, and since when.
    progress: (u64, Instant),
}

impl Background {
    pub fn new() -> Self {
        let (sender, results) = channel();
        Self { running: Vec::new(), sender, results, announced_at: Instant::now(), progress: (0, Instant::now()) }
    }

    /// What the running batches have stored so far.
    pub fn done_bytes(&self) -> u64 {
        self.running.iter().map(|lease| lease.bytes.load(std::sync::atomic::Ordering::SeqCst)).sum()
    }

    /// Repeats the marks of uploads that make progress, so that a new machine waits for them.
    pub fn announce(&mut self, cutter: &mut Cutter<OsHost>) {
        let (now, done_bytes) = (Instant::now(), self.done_bytes());
        if self.running.is_empty() || self.progress.0 != done_bytes {
            self.progress = (done_bytes, now);
        }
        if cutter.pending.first_awaited().is_none() {
            self.announced_at = now;
        } else if self.announced_at.elapsed() >= ANNOUNCE_INTERVAL && self.progress.1.elapsed() < STALL {
            self.announced_at = now;
            let mut names = cutter.pending.oldest_uploads(ANNOUNCED_NAMES_MAX);
            names.extend(cutter.pending.held.clone());
            for name in names {
                cutter.add_change(Change::Pending(name));
            }
        }
    }

    /// Returns the uploads that have ended, and starts those that are due.
    pub fn poll(&mut self, cutter: &mut Cutter<OsHost>, is_closing: bool) -> Result<Finished> {
        let mut finished = Finished::default();
        for batch in self.results.try_iter() {
            let Finished { files, leases } = batch?;
            self.running.retain(|lease| !leases.iter().any(|ended| Arc::ptr_eq(lease, ended)));
            finished.files.extend(files);
            finished.leases.extend(leases);
        }
        while self.running.len() < BATCHES_MAX {
            let jobs = cutter.pending.next_batch(&cutter.catalog, now_ms(), is_closing);
            if jobs.is_empty() {
                break;
            }
            let (barrier, sender) = (cutter.host.shared.barrier.clone(), self.sender.clone());
            let mut reader = OsReader::new(&cutter.host.shared, &cutter.host.writer);
            self.running.push(reader.lease.clone());
            let upload = move || Ok(Finished { files: run_jobs(&mut reader, jobs)?, leases: vec![reader.lease] });
            let work = move || {
                let result = catch_unwind(AssertUnwindSafe(upload));
                // The run may have ended.
                drop(sender.send(
                    result.unwrap_or_else(|_| Err(Error::Other("an internal error ended an upload".to_owned()))),
                ));
                barrier.wake_cutter();
            };
            if let Err((error, work)) = spawn_with("uploads", work, |work| work()) {
                log!("warning: responses wait for a large upload: {}", Error::no_thread(error));
                work();
            }
        }
        Ok(finished)
    }
}
