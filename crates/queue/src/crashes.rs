//! Decides which job a worker's crash is blamed on.
//!
//! A crash shows only as expired leases, of every job that the worker held. A job whose lease has expired twice is a
//! *suspect*, and its worker runs it alone. The worker cannot do that without a time limit, because jobs may wait for each
//! other. So a suspect that was not alone in a crash is *excused*: it loses no attempt, and its limit grows to twice the
//! time for which it had been held. The limit thereby outgrows any job, and only one that crashes by itself becomes a
//! dead letter. It grows no further, because a killed worker looks like a crashed one, and takes no job during a limit.
//! A job on its last attempt is excused in the same way, and then runs alone, because the crash would leave it no
//! attempt as a suspect.
//!
//! This needs to know which leases share a process. A receive that does not name its worker, such as one through SQS,
//! has every expiry counted. A process may also work other queues, even on other servers, so its worker marks a lease
//! as *shared* while their jobs may run beside it.

use highwater_base::Digest;
use std::num::NonZeroU64;

/// The reason of a failed attempt that no receiver settled. Checkpoints store it.
pub(crate) const LEASE_EXPIRED: &str = "lease expired";

/// A worker's receive IDs are this, its own random name, `/`, and anything. Earlier releases take that for any other ID.
const WORKER_PREFIX: &str = "highwater-worker/";

/// Follows the worker's name in the ID of a receive whose leases start as shared.
const SHARED_RECEIVE_PREFIX: &str = "shared/";

/// Ends the token of an extension that leaves its lease shared. A token's signature ends at the first dot.
pub(crate) const SHARED_TOKEN_SUFFIX: &str = ".shared";

/// The attempts that a job may lose before it is a suspect. One crash is as likely a deploy or a lost machine.
const UNSUSPECTED_ATTEMPTS: u64 = 2;

/// A suspect's first limit is its lease, within these bounds.
const ALONE_SECONDS_MIN: u64 = 5;
const ALONE_SECONDS_MAX: u64 = 60;

/// One excuse multiplies the limit by this at most, so that a single kill of an hour-long job costs only minutes.
const ALONE_GROWTH_MAX: u64 = 8;

/// A limit that runs out before each crash at least doubles, and is then days long. A worker that still runs other jobs
/// beside a suspect ignores it.
const EXCUSES_MAX: u8 = 16;

/// The hash of a worker's name.
pub(crate) type WorkerId = NonZeroU64;

/// What the primary knows of a message's part in crashes. Like its lease, this is not logged.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Blame {
    /// Who received it last.
    pub worker: Option<WorkerId>,
    /// Whether the lease is marked as shared, or another of that worker has expired since this one was last extended.
    pub has_shared_crash: bool,
    pub excuses: u8,
    /// Whether its last delivery was excused. That counts after all if its worker turns out to be alive.
    pub is_refunded: bool,
    /// The time from its delivery to its last extension.
    pub extended_after_seconds: u32,
    /// Its limit since its last excuse, or 0.
    pub grown_alone_seconds: u32,
}

impl Blame {
    pub const NONE: Self = Self {
        worker: None,
        has_shared_crash: false,
        excuses: 0,
        is_refunded: false,
        extended_after_seconds: 0,
        grown_alone_seconds: 0,
    };

    /// Whether the expiry of a suspect's lease costs no attempt. `has_company` is whether its worker holds other leases.
    pub fn is_excused(&self, has_company: bool) -> bool {
        (has_company || self.has_shared_crash) && self.excuses < EXCUSES_MAX
    }

    /// How long a worker waits for its other jobs before it starts this suspect, and then takes no other.
    pub fn alone_seconds(&self, lease_seconds: u64) -> u64 {
        lease_seconds.clamp(ALONE_SECONDS_MIN, ALONE_SECONDS_MAX).max(self.grown_alone_seconds.into())
    }

    /// What a new delivery keeps of the `previous` one.
    pub fn after(self, previous: &Self) -> Self {
        Self { excuses: previous.excuses, grown_alone_seconds: previous.grown_alone_seconds, ..self }
    }

    /// Notes an extension, `held_ms` after the delivery. Its worker is alive, so only what it says now counts.
    pub fn extended(self, held_ms: u64, is_shared: bool) -> Self {
        Self { has_shared_crash: is_shared, extended_after_seconds: saturating_seconds(held_ms / 1_000), ..self }
    }

    /// Excuses a lease that ended `held_ms` after its delivery.
    pub fn excused(self, held_ms: u64) -> Self {
        let extended_seconds = u64::from(self.extended_after_seconds);
        let ended_seconds = held_ms / 1_000;
        let limit = self.alone_seconds(ended_seconds.saturating_sub(extended_seconds));
        // The crash came between the last extension and the lease's end, so their sum is about twice its time.
        let grown = (extended_seconds + ended_seconds).clamp(limit, limit * ALONE_GROWTH_MAX);
        Self { excuses: self.excuses + 1, is_refunded: true, grown_alone_seconds: saturating_seconds(grown), ..self }
    }
}

fn saturating_seconds(seconds: u64) -> u32 {
    seconds.try_into().unwrap_or(u32::MAX)
}

/// Whether a job on this attempt may crash its worker. `reason` is that of its last logged failure.
pub(crate) fn is_suspect(attempt: u64, reason: Option<&str>) -> bool {
    attempt > UNSUSPECTED_ATTEMPTS && reason == Some(LEASE_EXPIRED)
}

/// Whether a failure of this attempt makes a dead letter. A queue with a single attempt wants no repeat at all.
pub(crate) fn is_last_retry(attempt: u64, max_attempts: u64) -> bool {
    max_attempts > 1 && attempt >= max_attempts
}

pub(crate) fn is_shared(receive_id: &str) -> bool {
    let parts = receive_id.strip_prefix(WORKER_PREFIX).and_then(|rest| rest.split_once('/'));
    parts.is_some_and(|(_, rest)| rest.starts_with(SHARED_RECEIVE_PREFIX))
}

pub(crate) fn worker_of(receive_id: &str) -> Option<WorkerId> {
    let (name, _) = receive_id.strip_prefix(WORKER_PREFIX)?.split_once('/')?;
    WorkerId::new(u64::from_le_bytes(*Digest::of(name.as_bytes()).0.first_chunk()?))
}
