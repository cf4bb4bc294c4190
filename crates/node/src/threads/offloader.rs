//! The thread that runs offload passes, within a bandwidth limit.

use super::{PanicGuard, Reply, Shard, ShardMessage, Shared};
use crate::offload_passes::{OffloadPasses, Planned};
use crate::shard::ShardCore;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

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
    pub fn spawn(passes: OffloadPasses, shared: Arc<Shared>, shard: Arc<Shard>) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let (end, ended) = mpsc::channel::<()>();
        let stopping = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&stopping);
        let work = move || {
            let _guard = PanicGuard { shard: Arc::clone(&shard), name: "mover" };
            // Dropped when the thread ends, also by a panic.
            let _end = end;
            let throttle = Throttle {
                bytes_per_second: passes.options.bytes_per_second.max(1),
                debt: Duration::ZERO,
                stopped,
                stopping: flag,
            };
            run(passes, &shared, &shard, throttle);
        };
        let thread = std::thread::Builder::new().name("mover".to_owned()).spawn(work)?;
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

fn run(mut passes: OffloadPasses, shared: &Shared, shard: &Arc<Shard>, mut throttle: Throttle) {
    while throttle.sleep(Duration::from_millis(passes.wait_ms())) {
        let Some(groups) = plans(shared, shard) else { return };
        passes.run(groups, shared.clock.wall(), &mut |bytes| throttle.pace(bytes));
    }
}

/// The offload plan of each open group; `None` if the shard has stopped.
fn plans(shared: &Shared, shard: &Arc<Shard>) -> Option<Vec<Planned>> {
    let mut plans = Vec::new();
    for (id, reader) in shared.all_readers() {
        let reader = Arc::unwrap_or_clone(reader);
        let (sender, receiver) = mpsc::channel();
        let query = move |core: &ShardCore<Reply>| drop(sender.send(core.cold_plan(id)));
        shard.post(ShardMessage::Query(Box::new(query)));
        if let Some(plan) = receiver.recv().ok()? {
            plans.push(Planned { reader, plan });
        }
    }
    Some(plans)
}
