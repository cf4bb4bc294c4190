//! One stream as this process has it open. It runs the protocol on a real bucket, and times the owner's upkeep.

use crate::error::{Error, Result};
use crate::location::join;
use crate::meter::{Meter, Metered};
use crate::objects::{Fault, Store};
use crate::probe::probe;
use crate::protocol::{Log, Memory, PackLimits};
use highwater_base::{Incarnation, Lock as _, Random as _};
use highwater_disk::SystemRandom;
use highwater_node::offsite::Sealer;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// A restore reads 4 MiB at a time, and so each pack once.
const PACK_LIMITS: PackLimits = PackLimits { slots: 256, bytes: 4 << 20 };
/// The end is recorded this long after a write, and then at most once in each interval.
const RECORD_DELAY: Duration = Duration::from_secs(2);
const RECORD_INTERVAL: Duration = Duration::from_secs(60);
const PACK_RETRY: Duration = Duration::from_secs(30);

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.locked()
}

/// What the streams of one bucket share.
pub(crate) struct Connection {
    pub store: Arc<dyn Store>,
    pub sealer: Sealer,
    pub meter: Arc<Meter>,
    pub warn: fn(&str),
    /// Held during the probe, so that no write passes it.
    pub is_probed: Mutex<bool>,
}

/// When the owner's background work may run next.
#[derive(Default)]
struct Schedule {
    pack_at: Option<Instant>,
    record_at: Option<Instant>,
    recorded_at: Option<Instant>,
}

pub(crate) struct Stream {
    pub url: String,
    pub connection: Arc<Connection>,
    prefix: String,
    memory: Mutex<Memory>,
    schedule: Mutex<Schedule>,
    last_warning: Mutex<String>,
}

impl Stream {
    pub fn new(url: &str, connection: Arc<Connection>, prefix: String) -> Self {
        let (memory, schedule, last_warning) = Default::default();
        Self { url: url.to_owned(), connection, prefix, memory, schedule, last_warning }
    }

    /// Blocks until an operation of the protocol has ended.
    pub fn run<T>(
        &self,
        patience: Duration,
        incarnation: Option<Incarnation>,
        operation: impl AsyncFnOnce(&Log<'_>) -> Result<T>,
    ) -> Result<T> {
        let Connection { store, sealer, meter, .. } = &*self.connection;
        let objects = Metered { objects: store.objects(patience), meter };
        let random = || SystemRandom.next_u64();
        let log =
            Log { objects: &objects, prefix: &self.prefix, sealer, memory: &self.memory, random: &random, incarnation };
        let mut result = None;
        store.block_on(Box::pin(async { result = Some(operation(&log).await) }));
        let result = result.expect("the task has ended");
        // Callers get an error code for damage, and say what it costs. Only this names the object.
        if let Some(error) = result.as_ref().err().filter(|error| error.is_damage()) {
            self.warn(format!("{}: {error}", self.url));
        }
        result
    }

    fn warn(&self, text: String) {
        let mut last = lock(&self.last_warning);
        if *last != text {
            (self.connection.warn)(&text);
            *last = text;
        }
    }

    /// Probes the provider, unless that has succeeded before. Every write needs it.
    pub fn require_conditions(&self, patience: Duration) -> Result<()> {
        let mut is_probed = lock(&self.connection.is_probed);
        if *is_probed {
            return Ok(());
        }
        let name = join(&self.prefix, &format!("probe-{:016x}", SystemRandom.next_u64()));
        match self.run(patience, None, async |log| Ok(probe(log.objects, &name).await?)) {
            Err(Error::Request(Fault::Unsupported(finding))) => {
                return Err(Error::Unsafe { provider: self.connection.store.provider(), finding });
            }
            result => result?,
        }
        *is_probed = true;
        Ok(())
    }

    fn incarnation(&self) -> Option<Incarnation> {
        lock(&self.memory).root.as_ref().map(|root| root.incarnation)
    }

    pub fn has_upkeep(&self) -> bool {
        let memory = lock(&self.memory);
        memory.pack_due(PACK_LIMITS).is_some() || memory.unrecorded_end().is_some()
    }

    /// Does the background work that is due. Returns whether more may be due at once.
    pub fn keep_up(&self, patience: Duration) -> bool {
        let now = Instant::now();
        let mut schedule = lock(&self.schedule);
        if lock(&self.memory).unrecorded_end().is_some() {
            let allowed = schedule.recorded_at.map_or(now, |at| at + RECORD_INTERVAL);
            if now >= *schedule.record_at.get_or_insert(allowed.max(now + RECORD_DELAY)) {
                schedule.record_at = None;
                schedule.recorded_at = Some(now);
                // The replicator reports an outage, and the next interval repeats this.
                drop(self.check_slots(patience).and_then(|()| self.record_end(patience)));
            }
        }
        let epoch = lock(&self.memory).pack_due(PACK_LIMITS);
        let Some(epoch) = epoch.filter(|_| schedule.pack_at.is_none_or(|at| now >= at)) else { return false };
        let packed_before = self.packed();
        let result = self.run(patience, self.incarnation(), async |log| log.pack(epoch, PACK_LIMITS).await);
        if let Err(Error::Request(Fault::Denied(why))) = &result {
            self.warn(format!("{}: cannot pack its small objects: {why}", self.url));
        }
        let has_advanced = result.is_ok() && self.packed() > packed_before;
        schedule.pack_at = (!has_advanced).then(|| now + PACK_RETRY);
        has_advanced
    }

    fn packed(&self) -> u64 {
        lock(&self.memory).root.as_ref().map_or(0, |root| root.packed)
    }

    fn check_slots(&self, patience: Duration) -> Result<()> {
        let Some(written) = lock(&self.memory).unrecorded_end() else { return Ok(()) };
        self.run(patience, self.incarnation(), async |log| log.check_slots(written).await)
    }

    pub fn needs_repair(&self) -> bool {
        lock(&self.memory).needs_repair()
    }

    pub fn record_end(&self, patience: Duration) -> Result<()> {
        let Some(written) = lock(&self.memory).unrecorded_end() else { return Ok(()) };
        self.run(patience, self.incarnation(), async |log| log.record_end(written).await)
    }
}
