//! Uploads pending files beside the cuts.

use super::host::OsHost;
use super::reader::OsReader;
use crate::error::{Error, Result};
use crate::files::cut::{Cutter, JobResult, run_jobs};
use crate::files::store::writer::Lease;
use crate::files::system::now_ms;
use highwater_parallel::spawn_with;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// One batch keeps the link busy while the other ends, and one huge file does not hold up all others.
const BATCHES_MAX: usize = 2;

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
}

impl Background {
    pub fn new() -> Self {
        let (sender, results) = channel();
        Self { running: Vec::new(), sender, results }
    }

    /// What the running batches have stored so far.
    pub fn done_bytes(&self) -> u64 {
        self.running.iter().map(|lease| lease.bytes.load(std::sync::atomic::Ordering::SeqCst)).sum()
    }

    /// One for each running batch.
    pub fn leases(&self) -> &[Arc<Lease>] {
        &self.running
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
