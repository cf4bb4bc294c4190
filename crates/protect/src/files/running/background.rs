//! Uploads pending files beside the cuts.

use super::host::OsHost;
use crate::error::{Error, Result};
use crate::files::barrier::Barrier;
use crate::files::cut::{Cutter, FILE_BYTES_MAX, Job, Read, Upload, Uploaded};
use crate::files::entry::Content;
use crate::files::local::disk::Pin;
use crate::files::store::transfer;
use crate::files::store::writer::{Lease, Writer};
use crate::files::system::now_ms;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// One batch keeps the link busy while the other ends, and one huge file does not hold up all others.
const BATCHES_MAX: usize = 2;

#[derive(Default)]
pub(super) struct Finished {
    pub files: Vec<(Job, io::Result<Uploaded>)>,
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
            let jobs = cutter.pending.next_batch(now_ms(), is_closing);
            if jobs.is_empty() {
                break;
            }
            let previous = |job: &Job| cutter.catalog.entries.get(&job.name).map(|entry| entry.content.clone());
            let jobs = Vec::from_iter(jobs.into_iter().map(|job| (previous(&job), job)));
            let (barrier, writer, sender) =
                (cutter.host.shared.barrier.clone(), cutter.host.writer.clone(), self.sender.clone());
            let lease = writer.lease();
            self.running.push(lease.clone());
            let work = move || {
                let result = catch_unwind(AssertUnwindSafe(|| upload(&barrier, &writer, lease, jobs)));
                // The run may have ended.
                drop(sender.send(
                    result.unwrap_or_else(|_| Err(Error::Other("an internal error ended an upload".to_owned()))),
                ));
                barrier.wake_cutter();
            };
            std::thread::Builder::new().name("uploads".into()).spawn(work).map_err(Error::no_thread)?;
        }
        Ok(finished)
    }
}

fn upload(
    barrier: &Barrier,
    writer: &Writer,
    lease: Arc<Lease>,
    jobs: Vec<(Option<Content>, Job)>,
) -> Result<Finished> {
    let (mut files, mut opened, mut uploads) = (Vec::new(), Vec::new(), Vec::new());
    for (previous, job) in jobs {
        match barrier.disk.open(&job.name) {
            Ok((stat, _)) if stat.stamp.bytes > FILE_BYTES_MAX => {
                files.push((job, Err(io::ErrorKind::FileTooLarge.into())))
            }
            Ok((stat, file)) => {
                opened.push(job);
                uploads.push(Upload { stat, pin: Pin::Open(file), previous, read: Read::Whole });
            }
            Err(error) => files.push((job, Err(error))),
        }
    }
    files.extend(opened.into_iter().zip(transfer::upload(writer, &lease, &uploads)?));
    Ok(Finished { files, leases: vec![lease] })
}
