//! One stream as this process has it open. It runs the protocol on a real bucket, and times the owner's upkeep.

use crate::connection::Connection;
use crate::error::{Error, Result};
use crate::protocol::{Log, Memory, PackLimits};
use highwater_base::{Incarnation, Lock as _};
use highwater_objects::Fault;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A restore reads 4 MiB at a time, and so each pack once.
const PACK_LIMITS: PackLimits = PackLimits { slots: 256, bytes: 4 << 20 };
/// The end is recorded this long after a write, and then at most once in each interval.
const RECORD_DELAY: Duration = Duration::from_secs(2);
const RECORD_INTERVAL: Duration = Duration::from_secs(60);
const PACK_RETRY: Duration = Duration::from_secs(30);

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
        let Connection { sealer, random, .. } = &*self.connection;
        let form = self.connection.form();
        let result = self.connection.run(patience, async |objects| {
            operation(&Log { objects, prefix: &self.prefix, sealer, form, memory: &self.memory, random, incarnation })
                .await
        });
        // Callers get an error code for damage, and say what it costs. Only this names the object.
        if let Some(error) = result.as_ref().err().filter(|error| error.is_damage()) {
            self.warn(format!("{}: {error}", self.url));
        }
        result
    }

    fn warn(&self, text: String) {
        let mut last = self.last_warning.locked();
        if *last != text {
            (self.connection.warn)(&text);
            *last = text;
        }
    }

    /// Probes the provider, unless that has succeeded before. Every write needs it.
    pub fn require_conditions(&self, patience: Duration) -> Result<()> {
        self.connection.require_conditions(&self.prefix, patience)
    }

    fn incarnation(&self) -> Option<Incarnation> {
        self.memory.locked().root.as_ref().map(|root| root.incarnation)
    }

    pub fn has_upkeep(&self) -> bool {
        let memory = self.memory.locked();
        memory.pack_due(PACK_LIMITS).is_some() || memory.unrecorded_end().is_some()
    }

    /// Does the background work that is due. Returns whether more may be due at once.
    pub fn keep_up(&self, now: Instant, patience: Duration) -> bool {
        let mut schedule = self.schedule.locked();
        if self.memory.locked().unrecorded_end().is_some() {
            let allowed = schedule.recorded_at.map_or(now, |at| at + RECORD_INTERVAL);
            if now >= *schedule.record_at.get_or_insert(allowed.max(now + RECORD_DELAY)) {
                schedule.record_at = None;
                schedule.recorded_at = Some(now);
                // The replicator reports an outage, and the next interval repeats this.
                drop(self.check_slots(patience).and_then(|()| self.record_end(patience)));
            }
        }
        let epoch = self.memory.locked().pack_due(PACK_LIMITS);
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
        self.memory.locked().root.as_ref().map_or(0, |root| root.packed)
    }

    fn check_slots(&self, patience: Duration) -> Result<()> {
        let Some(written) = self.memory.locked().unrecorded_end() else { return Ok(()) };
        self.run(patience, self.incarnation(), async |log| log.check_slots(written).await)
    }

    pub fn needs_repair(&self) -> bool {
        self.memory.locked().needs_repair()
    }

    pub fn record_end(&self, patience: Duration) -> Result<()> {
        let Some(written) = self.memory.locked().unrecorded_end() else { return Ok(()) };
        self.run(patience, self.incarnation(), async |log| log.record_end(written).await)
    }
}
