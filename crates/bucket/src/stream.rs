//! One stream as this process has it open. It runs the protocol on a real bucket, and times the owner's upkeep.

use crate::connection::Connection;
use crate::error::{Error, Result};
use crate::format::Root;
use crate::protocol::{KeepLimits, Log, Memory, PackLimits};
use crate::recent::RecentHead;
use highwater_base::{Backoff, Incarnation, Lock as _};
use highwater_objects::Fault;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A restore reads at least 4 MiB at a time, and so each pack once.
const PACK_LIMITS: PackLimits =
    PackLimits { slots: 256, bytes: 4 << 20, packs: 16, extended_bytes: 0, keep: KeepLimits::DEFAULT };
/// Each start adds a small slot, also if it writes nothing. This many are added to the last pack.
const TIDY_SLOTS_MIN: usize = 32;
const TIDY_LIMITS: PackLimits =
    PackLimits { slots: 256, bytes: 256 << 10, packs: 1, extended_bytes: 256 << 10, keep: KeepLimits::DEFAULT };
/// Some providers allow one write a second to the root, and another machine's claim needs its turn too.
const PACK_INTERVAL: Duration = Duration::from_secs(3);
const AUDIT_INTERVAL: Duration = Duration::from_secs(24 * 3_600);
/// In milliseconds.
const AUDIT_RETRY: Backoff = Backoff { min: 2_000, max: 600_000 };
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

/// The owner's last look for lost objects.
struct Audit {
    incarnation: Incarnation,
    next_at: Instant,
    /// The end of the writes that it covered.
    offset: u64,
    failures: u32,
}

pub(crate) struct Stream {
    pub url: String,
    pub connection: Arc<Connection>,
    pub prefix: String,
    memory: Mutex<Memory>,
    pub recent: Mutex<RecentHead>,
    schedule: Mutex<Schedule>,
    /// Held during an audit.
    audit: Mutex<Option<Audit>>,
    last_warning: Mutex<String>,
    /// A request of this process has met a missing or corrupt object.
    pub has_met_damage: AtomicBool,
}

impl Stream {
    pub fn new(url: &str, connection: Arc<Connection>, prefix: String) -> Self {
        let (memory, recent, schedule, audit, last_warning, has_met_damage) = Default::default();
        Self { url: url.to_owned(), connection, prefix, memory, recent, schedule, audit, last_warning, has_met_damage }
    }

    /// Blocks until an operation of the protocol has ended.
    pub fn run<T>(
        &self,
        timeout: Duration,
        incarnation: Option<Incarnation>,
        operation: impl AsyncFnOnce(&Log<'_>) -> Result<T>,
    ) -> Result<T> {
        let result = self.run_quietly(timeout, incarnation, operation);
        // Callers get an error code for damage, and say what it costs. Only this names the object.
        if let Some(error) = result.as_ref().err().filter(|error| error.is_damage()) {
            self.has_met_damage.store(true, Ordering::Relaxed);
            self.warn(format!("{}: {error}", self.url));
        }
        result
    }

    /// Like [`Self::run`], without a warning about damage.
    pub fn run_quietly<T>(
        &self,
        timeout: Duration,
        incarnation: Option<Incarnation>,
        operation: impl AsyncFnOnce(&Log<'_>) -> Result<T>,
    ) -> Result<T> {
        let Connection { sealer, random, .. } = &*self.connection;
        let form = self.connection.form();
        self.connection.run(timeout, async |objects| {
            operation(&Log { objects, prefix: &self.prefix, sealer, form, memory: &self.memory, random, incarnation })
                .await
        })
    }

    fn warn(&self, text: String) {
        let mut last = self.last_warning.locked();
        if *last != text {
            (self.connection.warn)(&text);
            *last = text;
        }
    }

    /// Probes the provider, unless that has succeeded before. Every write needs it.
    pub fn require_conditions(&self, timeout: Duration) -> Result<()> {
        // An inferred root fences no writer, and may not name every object that is needed.
        if self.memory.locked().has_inferred_root() {
            return Err(Error::RootMissing);
        }
        self.connection.require_conditions(&self.prefix, timeout)
    }

    /// Never older than anything that this process has read.
    pub fn recent_head(&self) -> Option<(Root, u64)> {
        let head = self.recent.locked().get(Instant::now());
        head.filter(|(root, end)| self.memory.locked().is_latest(root, *end))
    }

    pub fn slot_ending_at(&self, end: u64) -> Option<u64> {
        self.memory.locked().slot_ending_at(end)
    }

    pub fn claim_of(&self, epoch: u64) -> Option<String> {
        self.memory.locked().root.as_ref().filter(|root| root.epoch == epoch).map(|root| root.claim.clone())
    }

    fn incarnation(&self) -> Option<Incarnation> {
        self.memory.locked().root.as_ref().map(|root| root.incarnation)
    }

    /// `None` unless this process owns the stream, as far as it knows.
    pub fn owner_epoch(&self) -> Option<u64> {
        self.memory.locked().owned().map(|(root, _)| root.epoch)
    }

    /// Records the end or packs, if one is due.
    pub fn keep_up(&self, now: Instant, timeout: Duration) {
        let mut schedule = self.schedule.locked();
        if self.memory.locked().unrecorded_end().is_some() {
            let allowed = schedule.recorded_at.map_or(now, |at| at + RECORD_INTERVAL);
            if now >= *schedule.record_at.get_or_insert(allowed.max(now + RECORD_DELAY)) {
                schedule.record_at = None;
                schedule.recorded_at = Some(now);
                // The replicator reports an outage, and the next interval repeats this.
                drop(self.check_slots(timeout).and_then(|()| self.record_end(timeout)));
                return;
            }
        }
        let epoch = self.memory.locked().pack_due(PACK_LIMITS);
        let Some(epoch) = epoch else { return };
        if schedule.pack_at.is_some_and(|at| now < at) {
            return;
        }
        let packed_before = self.packed();
        let limits = PackLimits { bytes: self.connection.body_bytes_max().unwrap_or(PACK_LIMITS.bytes), ..PACK_LIMITS };
        let result = self.run(timeout, self.incarnation(), async |log| log.pack(epoch, limits).await);
        if let Err(Error::Request(Fault::Denied(why))) = &result {
            self.warn(format!("{}: cannot pack or delete its small objects: {why}", self.url));
        }
        let has_advanced = result.is_ok() && self.packed() > packed_before;
        schedule.pack_at = Some(now + if has_advanced { PACK_INTERVAL } else { PACK_RETRY });
    }

    /// Packs the small slots that earlier starts have left, if there are many.
    pub fn tidy(&self, epoch: u64, timeout: Duration) -> Result<()> {
        if self.memory.locked().slots < TIDY_SLOTS_MIN {
            return Ok(());
        }
        self.run(timeout, self.incarnation(), async |log| log.pack(epoch, TIDY_LIMITS).await)
    }

    /// Looks for lost objects, if that is due: after the first claim, after a repair, and daily.
    pub fn audit(&self, now: Instant, timeout: Duration) {
        let mut last = self.audit.locked();
        let owned = self.memory.locked().owned().map(|(root, end)| (root.incarnation, end));
        let Some((incarnation, end)) = owned else { return };
        let failures = last.as_ref().map_or(0, |last| last.failures);
        let follows_repair = failures == 0 && self.memory.locked().has_unchecked_repair();
        if !follows_repair && last.as_ref().is_some_and(|last| last.incarnation == incarnation && now < last.next_at) {
            return;
        }
        let result = self.run(timeout, Some(incarnation), async |log| log.audit(end).await);
        *last = Some(match result {
            Ok(()) => Audit { incarnation, offset: end.offset, next_at: now + AUDIT_INTERVAL, failures: 0 },
            Err(_) => Audit {
                incarnation,
                next_at: now + Duration::from_millis(AUDIT_RETRY.delay(failures)),
                offset: end.offset,
                failures: failures + 1,
            },
        });
        let url = &self.url;
        if let Err(Error::Request(Fault::Denied(why))) = result {
            self.warn(format!("{url}: cannot check that a restore would work: {why}"));
        } else if self.needs_repair() {
            self.warn(format!(
                "{url}: the bucket has lost objects that a restore needs; replacing them from the local file"
            ));
        } else if self.has_lost_history() {
            self.warn(format!("{url}: the bucket has lost a part of the history. The latest state can be restored"));
        }
    }

    /// The machine may be discarded next, and only its files can repair the bucket. So only a fresh audit counts.
    pub fn audit_at_exit(&self, now: Instant, timeout: Duration) {
        let written = self.memory.locked().owned().map(|(_, end)| end.offset);
        let is_old = |last: &Audit| last.next_at + RECORD_INTERVAL < now + AUDIT_INTERVAL;
        self.audit.locked().take_if(|last| is_old(last) || Some(last.offset) != written);
        self.audit(now, timeout);
    }

    fn has_lost_history(&self) -> bool {
        let memory = self.memory.locked();
        memory.damage_end > memory.root.as_ref().map(|root| root.retained)
    }

    pub fn damage_end(&self) -> Option<u64> {
        self.memory.locked().damage_end
    }

    fn packed(&self) -> u64 {
        self.memory.locked().root.as_ref().map_or(0, |root| root.packed)
    }

    fn check_slots(&self, timeout: Duration) -> Result<()> {
        let Some(written) = self.memory.locked().unrecorded_end() else { return Ok(()) };
        self.run(timeout, self.incarnation(), async |log| log.check_slots(written).await)
    }

    pub fn needs_repair(&self) -> bool {
        self.memory.locked().needs_repair()
    }

    pub fn record_end(&self, timeout: Duration) -> Result<()> {
        let Some(written) = self.memory.locked().unrecorded_end() else { return Ok(()) };
        self.run(timeout, self.incarnation(), async |log| log.record_end(written).await)
    }
}
