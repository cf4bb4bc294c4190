//! Each tenant's use of the workers, as the primary sees it.
//!
//! The tenant with the fewest messages in flight goes first. But a lease does not prove that a worker is busy: its
//! message may be in an SQS retry backoff, or its worker may have died. So a tenant that is passed over gets an *extra*
//! delivery once it has waited for much longer than its jobs take. A tenant whose jobs are slow never waits that long.

use crate::tenant::Tenant;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Bound::{Excluded, Unbounded};

/// A tenant waits this many times as long as its last job took.
const JOBS_WAITED: u32 = 4;

/// The first wait while nothing is heard of an extra job. Workers with the default lease extend it sooner.
const SILENT_WAIT_MS: u32 = 15_000;

/// Among more tenants than this, those with nothing in flight are forgotten.
const REMEMBERED_MAX: usize = 1_024;

/// Times are monotonic.
#[derive(Debug, Clone, Copy, Default)]
struct Share {
    in_flight: u32,
    /// How long its last job took.
    job_ms: Option<u32>,
    delivered_at: u64,
    /// When a lease last began or was extended.
    renewed_at: u64,
    /// The message of its last extra delivery while that is in flight, and how long the next one must wait meanwhile.
    extra: Option<NonZeroU64>,
    extra_wait_ms: u32,
}

impl Share {
    fn wait_ms(&self) -> u32 {
        let for_extra = if self.extra.is_some() { self.extra_wait_ms } else { 0 };
        self.job_ms.unwrap_or(0).saturating_mul(JOBS_WAITED).max(for_extra)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Shares(BTreeMap<Tenant, Share>);

fn clamped(ms: u64) -> u32 {
    ms.try_into().unwrap_or(u32::MAX)
}

impl Shares {
    pub fn in_flight(&self, tenant: Tenant) -> u64 {
        self.0.get(&tenant).map_or(0, |share| share.in_flight.into())
    }

    /// Returns the old and the new count.
    pub fn add_in_flight(&mut self, tenant: Tenant, change: i32) -> (u64, u64) {
        let share = self.0.entry(tenant).or_default();
        let old = share.in_flight;
        share.in_flight = old.checked_add_signed(change).expect("every running lease is counted");
        (old.into(), share.in_flight.into())
    }

    /// Forgets a tenant with nothing in flight, unless it has a backlog and there is room to remember it.
    pub fn forget_if_idle(&mut self, tenant: Tenant, has_backlog: bool) {
        // The backlog of the ungrouped tenant is in no index.
        let is_kept = tenant == Tenant::UNGROUPED || has_backlog && self.0.len() <= REMEMBERED_MAX;
        if !is_kept && self.in_flight(tenant) == 0 {
            self.0.remove(&tenant);
        }
    }

    pub fn note_delivery(&mut self, tenant: Tenant, now: u64) {
        let Some(share) = self.0.get_mut(&tenant) else { return };
        share.delivered_at = now;
        share.renewed_at = now;
    }

    pub fn note_extra(&mut self, tenant: Tenant, id: u64) {
        let Some(share) = self.0.get_mut(&tenant) else { return };
        // It doubles, so that slow jobs which never extend their leases gain few workers.
        let doubled = if share.extra.is_some() { share.extra_wait_ms.saturating_mul(2) } else { 0 };
        share.extra_wait_ms = doubled.max(SILENT_WAIT_MS);
        share.extra = NonZeroU64::new(id);
    }

    /// A lease was extended, `age_ms` after its delivery.
    pub fn note_extension(&mut self, tenant: Tenant, id: u64, age_ms: u64, now: u64) {
        let Some(share) = self.0.get_mut(&tenant) else { return };
        share.renewed_at = now;
        if share.extra == NonZeroU64::new(id) {
            // It may be a backoff or a heartbeat. Only a tenant whose jobs have a known length gains from the doubt.
            let at_least = if share.job_ms.is_some() { 0 } else { share.extra_wait_ms };
            share.extra_wait_ms = clamped(age_ms).saturating_mul(JOBS_WAITED).max(at_least);
        }
    }

    /// A lease ends. `job_ms` is `None` if it ran out, which says nothing about the job.
    pub fn note_end(&mut self, tenant: Tenant, id: u64, job_ms: Option<u64>) {
        let Some(share) = self.0.get_mut(&tenant) else { return };
        share.job_ms = job_ms.map(clamped).or(share.job_ms);
        share.extra.take_if(|extra| extra.get() == id);
    }

    /// Whether a tenant that is below the limit has waited long enough for an extra delivery.
    pub fn is_extra_due(&self, tenant: Tenant, limit: u64, now: u64) -> bool {
        self.0.get(&tenant).is_some_and(|share| {
            (1..limit).contains(&share.in_flight.into()) && now > share.delivered_at + u64::from(share.wait_ms())
        })
    }

    /// The next tenant in rotation.
    pub fn after(&self, tenant: Tenant) -> Option<Tenant> {
        self.0.range((Excluded(tenant), Unbounded)).next().or(self.0.first_key_value()).map(|(tenant, _)| *tenant)
    }

    /// The groups that have reached the limit, each with the time at which one of its leases last began or was extended.
    pub fn saturated(&self, limit: u64) -> impl Iterator<Item = (Tenant, u64)> {
        let groups = self.0.iter().filter(|(tenant, _)| **tenant != Tenant::UNGROUPED);
        groups
            .filter(move |(_, share)| u64::from(share.in_flight) >= limit)
            .map(|(tenant, share)| (*tenant, share.renewed_at))
    }
}
