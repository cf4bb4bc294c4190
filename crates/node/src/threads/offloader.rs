//! The thread that moves data files to the object store and deletes unreferenced objects. It also downloads (recalls)
//! files that are at least half garbage, so that they can be compacted.
//!
//! It is the only writer to the object store, and handles one file at a time. After a failure it backs off and starts a
//! new pass.

use super::{PanicGuard, Reply, Shard, ShardMessage, Shared};
use crate::api::ColdOptions;
use crate::offload::{Cold, OffloadStatus};
use crate::shard::ShardCore;

use highwater_store::{ColdPlan, Erased, MoveError, StoreReader, UploadId};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

/// The range of the backoff after failures, in milliseconds.
const RETRY_MS_MIN: u64 = 1_000;
const RETRY_MS_MAX: u64 = 10_000;

/// The throttle adds up short delays, and sleeps only once their total reaches this.
const SLEEP_MIN: Duration = Duration::from_millis(10);

/// How long a shutdown waits for the thread, so that an unreachable object store cannot block it.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle to the offloader thread.
pub(crate) struct Offloader {
    stop: mpsc::Sender<()>,
    stopping: Arc<AtomicBool>,
    ended: mpsc::Receiver<()>,
    thread: JoinHandle<()>,
}

impl Offloader {
    pub fn spawn(
        options: ColdOptions,
        cold: Cold,
        offload_status: Arc<OffloadStatus>,
        shared: Arc<Shared>,
        shard: Arc<Shard>,
    ) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let (end, ended) = mpsc::channel::<()>();
        let stopping = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&stopping);
        let run = move || {
            let _guard = PanicGuard { shard: Arc::clone(&shard), name: "mover" };
            // Dropped when the thread ends, also by a panic.
            let _end = end;
            let throttle = Throttle {
                bytes_per_second: options.bytes_per_second.max(1),
                debt: Duration::ZERO,
                stopped,
                stopping: flag,
            };
            Worker { options, cold, offload_status, shard, shared, throttle }.run();
        };
        let thread = std::thread::Builder::new().name("mover".to_owned()).spawn(run)?;
        Ok(Self { stop, stopping, ended, thread })
    }

    /// Stops the thread. If it is blocked on the object store, it is detached and writes nothing more.
    pub fn stop(self) {
        self.stopping.store(true, Ordering::Relaxed);
        drop(self.stop);
        match self.ended.recv_timeout(STOP_TIMEOUT) {
            Err(mpsc::RecvTimeoutError::Timeout) => {
                tracing::warn!(
                    event = "object_store_unreachable",
                    "an upload to the object store was abandoned at shutdown"
                );
            }
            _ if self.thread.join().is_err() => {
                tracing::error!(event = "thread_panicked", "a thread of the node had panicked");
            }
            _ => {}
        }
    }
}

/// Limits the bandwidth, and watches for shutdown.
struct Throttle {
    bytes_per_second: u64,
    debt: Duration,
    stopped: mpsc::Receiver<()>,
    stopping: Arc<AtomicBool>,
}

impl Throttle {
    /// Waits until `bytes` may be transferred. Returns `false` on shutdown.
    fn pace(&mut self, bytes: u64) -> bool {
        self.debt += Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        if self.debt < SLEEP_MIN {
            return !self.stopping.load(Ordering::Relaxed);
        }
        let debt = std::mem::take(&mut self.debt);
        self.sleep(debt)
    }

    fn sleep(&self, time: Duration) -> bool {
        matches!(self.stopped.recv_timeout(time), Err(mpsc::RecvTimeoutError::Timeout))
    }
}

/// Why a pass ended early.
enum PassError {
    Stopped,
    Failed(String),
}

impl From<MoveError> for PassError {
    fn from(error: MoveError) -> Self {
        match error {
            MoveError::Stopped => Self::Stopped,
            other => Self::Failed(other.to_string()),
        }
    }
}

struct Worker {
    options: ColdOptions,
    cold: Cold,
    offload_status: Arc<OffloadStatus>,
    shard: Arc<Shard>,
    shared: Arc<Shared>,
    throttle: Throttle,
}

/// A group's reader and offload plan.
struct Planned {
    reader: StoreReader,
    plan: ColdPlan,
}

impl Worker {
    fn run(mut self) {
        let mut wait_ms = self.options.interval_ms.min(RETRY_MS_MIN);
        let mut retry_ms = RETRY_MS_MIN;
        while self.throttle.sleep(Duration::from_millis(wait_ms)) {
            match self.offload_pass() {
                Ok(()) => {
                    wait_ms = self.options.interval_ms;
                    retry_ms = RETRY_MS_MIN;
                    if self.offload_status.succeeded() {
                        tracing::info!(
                            event = "object_store_recovered",
                            place = self.store_url(),
                            "the object store is available again"
                        );
                    }
                }
                Err(PassError::Stopped) => return,
                Err(PassError::Failed(error)) => {
                    if self.offload_status.failed(self.shared.clock.wall().0, &error) {
                        tracing::warn!(event = "object_store_failed", %error, "cannot offload files to the object store; retrying with backoff");
                    }
                    wait_ms = retry_ms;
                    retry_ms = (retry_ms * 2).min(RETRY_MS_MAX);
                }
            }
        }
    }

    fn store_url(&self) -> String {
        self.options.store.0.place()
    }

    /// Runs one pass over all groups.
    fn offload_pass(&mut self) -> Result<(), PassError> {
        let mut groups = self.plans().ok_or(PassError::Stopped)?;
        let (plans, of) =
            (&groups, |of: fn(&ColdPlan) -> u64, plans: &[Planned]| plans.iter().map(|p| of(&p.plan)).sum());
        let mut local: u64 = of(|plan| plan.local_bytes, plans);
        {
            let mut status = self.offload_status.lock();
            status.local_bytes = local;
            status.files = of(|plan| plan.cold_files, plans);
            status.bytes = of(|plan| plan.cold_bytes, plans);
            status.erasures_held = self.shared.looks_restored;
        }
        let wanted = |p: &Planned| !p.plan.erasable.is_empty() || !p.plan.recalls.is_empty();
        if local <= self.options.local_bytes_max && !groups.iter().any(wanted) {
            // Check the object store anyway, so that a problem shows before it is needed.
            return self.claim();
        }
        self.claim()?;
        for Planned { reader, plan } in &mut groups {
            // A directory that looks like a copy may share objects with the original.
            for file in plan.erasable.drain(..).filter(|_| !self.shared.looks_restored) {
                self.erase(reader, file)?;
            }
            for file in plan.recalls.drain(..) {
                local += self.recall(reader, file)?;
            }
        }
        self.move_oldest(groups, local)
    }

    /// Verifies that this cluster owns the object store, and takes ownership if the store is new.
    fn claim(&self) -> Result<(), PassError> {
        self.cold.tier.claim().map_err(|error| PassError::Failed(error.to_string()))
    }

    fn erase(&self, reader: &StoreReader, file: u32) -> Result<(), PassError> {
        match reader.erase(file, self.cold.generation)? {
            Erased::Deleted => self.offload_status.lock().erased_objects += 1,
            Erased::Left => {
                tracing::info!(
                    event = "object_left",
                    file,
                    "an object from before a restore is no longer needed; it was not deleted"
                );
            }
            Erased::Kept => {}
        }
        Ok(())
    }

    fn recall(&mut self, reader: &StoreReader, file: u32) -> Result<u64, PassError> {
        let throttle = &mut self.throttle;
        let Some(bytes) = reader.recall(file, &mut |bytes| throttle.pace(bytes))? else { return Ok(0) };
        self.offload_status.lock().recalled_files += 1;
        tracing::info!(event = "file_recalled", file, bytes, "downloaded a file from the object store to compact it");
        Ok(bytes)
    }

    /// Offloads the oldest files of all groups until the local data is within its limit.
    fn move_oldest(&mut self, groups: Vec<Planned>, mut local: u64) -> Result<(), PassError> {
        let mut candidates = Vec::new();
        if local > self.options.local_bytes_max {
            for (group, Planned { reader, plan }) in groups.iter().enumerate() {
                candidates.extend(plan.candidates.iter().map(|c| (reader.changed_ns(c.file), c.file, group)));
            }
        }
        candidates.sort_unstable();
        let mut kept = 0;
        for (_, file, group) in candidates {
            if local <= self.options.local_bytes_max {
                break;
            }
            let nonce = self.shared.random.lock().unwrap_or_else(PoisonError::into_inner).next_u64();
            let upload = UploadId { life: self.cold.generation, nonce };
            let throttle = &mut self.throttle;
            match groups[group].reader.offload(file, upload, &mut |bytes| throttle.pace(bytes)) {
                Ok(None) => {}
                Ok(Some(bytes)) => {
                    local = local.saturating_sub(bytes);
                    let mut status = self.offload_status.lock();
                    status.moved_files += 1;
                    status.moved_bytes += bytes;
                    status.files += 1;
                    status.bytes += bytes;
                    status.local_bytes = local;
                    drop(status);
                    tracing::info!(event = "file_moved", group, file, bytes, "a data file moved to the object store");
                }
                // The background scrub and client reads report the corruption. Here the file just stays local.
                Err(MoveError::Damaged { .. }) => kept += 1,
                Err(error) => return Err(error.into()),
            }
        }
        self.offload_status.lock().files_kept = kept;
        Ok(())
    }

    /// The offload plan of each open group; `None` if the shard has stopped.
    fn plans(&self) -> Option<Vec<Planned>> {
        let mut plans = Vec::new();
        for (id, reader) in self.shared.all_readers() {
            let reader = Arc::unwrap_or_clone(reader);
            let (sender, receiver) = mpsc::channel();
            let query = move |core: &ShardCore<Reply>| drop(sender.send(core.cold_plan(id)));
            self.shard.post(ShardMessage::Query(Box::new(query)));
            if let Some(plan) = receiver.recv().ok()? {
                plans.push(Planned { reader, plan });
            }
        }
        Some(plans)
    }
}
