//! The thread that slowly reads all stored data, to find corruption before a client needs the bytes.

use super::{PanicGuard, Reply, Shard, ShardMessage, Shared};
use crate::api::ScrubPass;
use crate::scrub::{ScrubSource, scrub_group};
use crate::shard::ShardCore;
use highwater_base::GroupId;
use highwater_store::{IndexSlice, ScrubCursor, ScrubSlice};
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

/// Milliseconds before the first scrub, so that it does not compete with startup.
const START_MS: u64 = 10_000;

/// How much slower it reads while requests are served.
const BUSY_FACTOR: u32 = 4;

/// Throttling delay accumulates up to this much before the thread sleeps, because very short sleeps are inefficient.
const SLEEP_MIN: Duration = Duration::from_millis(10);

/// The scrub's rate and interval.
pub(crate) struct ScrubOptions {
    pub bytes_per_second: u64,
    pub interval_ms: u64,
}

/// The thread. It ends soon after its sender is gone.
pub(crate) struct Scrubber {
    pub stop: mpsc::Sender<()>,
    pub thread: JoinHandle<()>,
}

impl Scrubber {
    pub fn spawn(options: ScrubOptions, shared: Arc<Shared>, shard: Arc<Shard>) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let run = move || {
            let _guard = PanicGuard { shard: Arc::clone(&shard), name: "scrubber" };
            Scrub { options, shard, shared, stopped, debt: Duration::ZERO }.run();
        };
        let thread = std::thread::Builder::new().name("scrubber".to_owned()).spawn(run)?;
        Ok(Self { stop, thread })
    }
}

struct Scrub {
    options: ScrubOptions,
    shard: Arc<Shard>,
    shared: Arc<Shared>,
    stopped: mpsc::Receiver<()>,
    debt: Duration,
}

impl Scrub {
    fn run(mut self) {
        let mut wait_ms = START_MS.min(self.options.interval_ms);
        while self.options.bytes_per_second > 0 && self.sleep(Duration::from_millis(wait_ms)) {
            // A pass would leave out a spool that is loading, and the next one comes a day later.
            if self.shared.spools_loading() > 0 {
                continue;
            }
            let began = self.shared.clock.monotonic();
            if !self.pass() {
                return;
            }
            let took_ms = self.shared.clock.monotonic().saturating_sub(began);
            wait_ms = self.options.interval_ms.saturating_sub(took_ms);
        }
    }

    /// Scrubs all groups once. Returns `false` on shutdown.
    ///
    /// The first group varies between starts, so that a server that restarts often still covers all of them.
    fn pass(&mut self) -> bool {
        let shared = Arc::clone(&self.shared);
        let known = &shared.storage;
        let wall_ms = || shared.clock.wall().0;
        let mut readers = shared.all_readers();
        let first = wall_ms() as usize % readers.len().max(1);
        readers.rotate_left(first);
        known.began(wall_ms());
        for (id, _) in readers {
            let Some(reader) = shared.reader(id) else { continue };
            let source = Mailbox(Arc::clone(&self.shard));
            let replaced = || shared.reader(id).is_none_or(|now| !Arc::ptr_eq(&now, &reader));
            let began_ms = wall_ms();
            let completed = scrub_group(id, &reader, &source, &mut |bytes| !replaced() && self.pace(bytes), known);
            if replaced() {
                known.forget(id.0);
                continue;
            }
            let Some(bytes) = completed else { return false };
            known.group_ended(id.0, ScrubPass { began_ms, ended_ms: Some(wall_ms()), bytes, faults: 0 });
        }
        if let Some(pass) = known.ended(wall_ms()) {
            tracing::info!(event = "scrub_ended", bytes = pass.bytes, faults = pass.faults, "a scrub ended");
        }
        true
    }

    /// Waits until `bytes` may be read. Returns `false` on shutdown.
    fn pace(&mut self, bytes: u64) -> bool {
        let shared = &self.shared;
        let busy =
            shared.ingress_bytes.load(Ordering::Relaxed) > 0 || shared.uncommitted_bytes.load(Ordering::Relaxed) > 0;
        let wait = Duration::from_secs_f64(bytes as f64 / self.options.bytes_per_second as f64);
        self.debt += if busy { wait * BUSY_FACTOR } else { wait };
        if self.debt < SLEEP_MIN {
            return !matches!(self.stopped.try_recv(), Err(mpsc::TryRecvError::Disconnected));
        }
        let debt = std::mem::take(&mut self.debt);
        self.sleep(debt)
    }

    /// Sleeps. Returns `false` on shutdown.
    fn sleep(&self, time: Duration) -> bool {
        matches!(self.stopped.recv_timeout(time), Err(mpsc::RecvTimeoutError::Timeout))
    }
}

/// Scrubs one group at full speed on the caller's thread, and returns whether it is corrupt.
pub(crate) fn scrub_now(shared: &Shared, shard: Arc<Shard>, id: GroupId) -> bool {
    let corrupt = || shared.storage.repairable().iter().any(|fault| fault.group == id.0);
    if let Some(reader) = shared.reader(id) {
        let mut proceed = |_| !shared.closing.load(Ordering::Relaxed) && !corrupt();
        scrub_group(id, &reader, &Mailbox(shard), &mut proceed, &shared.storage);
    }
    corrupt()
}

/// Queries the shard through its inbox.
struct Mailbox(Arc<Shard>);

impl Mailbox {
    fn query_core<R: Send + 'static>(&self, query: impl FnOnce(&ShardCore<Reply>) -> R + Send + 'static) -> Option<R> {
        let (sender, receiver) = mpsc::channel();
        // The caller may have gone. A stopped shard drops the query.
        self.0.post(ShardMessage::Query(Box::new(move |core| drop(sender.send(query(core))))));
        receiver.recv().ok()
    }
}

impl ScrubSource for Mailbox {
    fn index(&self, id: GroupId) -> Option<Option<IndexSlice>> {
        self.query_core(move |core| core.scrub_index(id))
    }

    fn slice(&self, id: GroupId, from: ScrubCursor) -> Option<Option<ScrubSlice>> {
        self.query_core(move |core| core.scrub_slice(id, from))
    }

    fn streams(&self, id: GroupId, objects: Vec<Option<u64>>) -> Option<Vec<Option<(String, bool)>>> {
        let name = move |core: &ShardCore<Reply>, object: u64| core.stream_of(id, object);
        self.query_core(move |core| {
            objects.into_iter().map(|object| object.and_then(|object| name(core, object))).collect()
        })
    }
}
