//! Per-account rate limits on requests and appended bytes, as two token buckets.

use super::recent::Recent;
use crate::core::limiter::{Limiter, Quota, Refill, TokenBucket};
use axum::body::Body;
use bytes::Bytes;
use highwater_api::usage::RateUsage;
use highwater_base::Lock as _;
use highwater_control::PlanLimits;
use highwater_node::api::usage::Spent;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Instant;

/// The token buckets of every account with a rate limit.
#[derive(Debug, Clone)]
pub(super) struct Rates(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    epoch: Instant,
    requests: Limiter<String>,
    bytes: Limiter<String>,
    spending: Mutex<Spending>,
}

#[derive(Debug, Default)]
struct Spending {
    /// Usage not yet reported to the other nodes of a cluster.
    unshared: BTreeMap<String, Spent>,
    /// Usage on all nodes.
    recent: BTreeMap<String, Recent>,
}

impl Default for Rates {
    fn default() -> Self {
        // Only the operator creates accounts, so no key needs to be evicted.
        let (requests, bytes) = (Limiter::new(usize::MAX), Limiter::new(usize::MAX));
        Self(Arc::new(Shared { epoch: Instant::now(), requests, bytes, spending: Mutex::default() }))
    }
}

fn quota(rate: Option<u64>, burst: Option<u64>) -> Option<Quota> {
    rate.map(|rate| Quota { limit: burst.unwrap_or(rate), refill: Refill::PerSecond(rate) })
}

fn request_quota(limits: &PlanLimits) -> Option<Quota> {
    quota(limits.requests_per_second, limits.requests_burst).map(|quota| Quota { limit: quota.limit.max(1), ..quota })
}

impl Rates {
    /// Charges one request. Returns a meter for its body if it writes and the plan limits bytes.
    /// # Errors
    /// The seconds until the next request is allowed.
    pub(super) fn take(&self, account: &str, limits: &PlanLimits, writes: bool) -> Result<Option<Meter>, u64> {
        self.take_at(account, limits, writes, Instant::now())
    }

    pub(super) fn take_spent(&self) -> Vec<(String, Spent)> {
        std::mem::take(&mut self.spending().unshared).into_iter().collect()
    }

    /// Counts what another node allowed. Every node's buckets then drain at the rate of the whole cluster.
    pub(super) fn charge(&self, account: &str, limits: &PlanLimits, spent: Spent, now: Instant) {
        if let Some(quota) = request_quota(limits) {
            self.0.requests.charge(account.to_owned(), quota, spent.requests as f64, self.millis(now));
        }
        if let Some(quota) = quota(limits.append_bytes_per_second, None) {
            self.0.bytes.charge(account.to_owned(), quota, spent.bytes as f64, self.millis(now));
        }
        self.spending().recent.entry(account.to_owned()).or_default().add(self.second(now), spent);
    }

    /// The use of each rate that the plan limits. Other rates are not measured.
    pub(super) fn usage(&self, account: &str, limits: &PlanLimits, now: Instant) -> Vec<RateUsage> {
        let average = self.spending().recent.get(account).map(|recent| recent.per_second(self.second(now)));
        let Spent { requests, bytes } = average.unwrap_or_default();
        let mut usage = Vec::new();
        let mut report = |name: &str, used, limit| usage.push(RateUsage { name: name.to_owned(), used, limit });
        if let Some((limit, quota)) = limits.requests_per_second.zip(request_quota(limits)) {
            report("requests_per_second", requests, limit);
            let left = self.0.requests.charge(account.to_owned(), quota, 0.0, self.millis(now)).left;
            report("requests_burst", quota.limit.saturating_sub(left as u64), quota.limit);
        }
        if let Some(quota) = quota(limits.append_bytes_per_second, None) {
            // A large body takes the whole rate until it is paid for, which can outlast the average.
            let is_throttled = self.0.bytes.charge(account.to_owned(), quota, 0.0, self.millis(now)).left <= 0.0;
            let used = if is_throttled { bytes.max(quota.limit) } else { bytes };
            report("append_bytes_per_second", used, quota.limit);
        }
        usage
    }

    fn take_at(&self, account: &str, limits: &PlanLimits, writes: bool, now: Instant) -> Result<Option<Meter>, u64> {
        let now_ms = self.millis(now);
        let wait_s = |bucket: TokenBucket| bucket.ready_ms().saturating_sub(now_ms).div_ceil(1_000).clamp(1, 3_600);
        // A body is accepted whole and paid for afterwards, so any positive balance admits it.
        let bytes = quota(limits.append_bytes_per_second.filter(|_| writes), None);
        let balance = bytes.map(|quota| self.0.bytes.charge(account.to_owned(), quota, 0.0, now_ms));
        if let Some(empty) = balance.filter(|bucket| bucket.left <= 0.0) {
            return Err(wait_s(empty));
        }
        if let Some(quota) = request_quota(limits) {
            self.0.requests.take(account.to_owned(), quota, 1, now_ms).map_err(wait_s)?;
            self.record(account, Spent { requests: 1, bytes: 0 }, now);
        }
        Ok(bytes.map(|quota| Meter { rates: self.clone(), account: account.to_owned(), quota, now_ms }))
    }

    fn millis(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.0.epoch).as_millis() as u64
    }

    fn second(&self, now: Instant) -> u64 {
        self.millis(now) / 1_000
    }

    /// Counts what this node allowed.
    fn record(&self, account: &str, spent: Spent, now: Instant) {
        let mut spending = self.spending();
        *spending.unshared.entry(account.to_owned()).or_default() += spent;
        spending.recent.entry(account.to_owned()).or_default().add(self.second(now), spent);
    }

    fn spending(&self) -> MutexGuard<'_, Spending> {
        self.0.spending.locked()
    }
}

/// Charges a body's bytes to an account.
#[derive(Debug)]
pub(super) struct Meter {
    rates: Rates,
    account: String,
    quota: Quota,
    now_ms: u64,
}

impl Meter {
    /// Wraps the body so that it is counted as it is read.
    pub(super) fn wrap(self, body: Body) -> Body {
        if body.is_end_stream() { body } else { Body::new(Metered { body, meter: self }) }
    }

    fn count(&self, bytes: usize, now: Instant) {
        self.rates.0.bytes.charge(self.account.clone(), self.quota, bytes as f64, self.now_ms);
        self.rates.record(&self.account, Spent { requests: 0, bytes: bytes as u64 }, now);
    }
}

struct Metered {
    body: Body,
    meter: Meter,
}

impl HttpBody for Metered {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &frame {
            self.meter.count(frame.data_ref().map_or(0, Bytes::len), Instant::now());
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn limits(requests: Option<u64>, burst: Option<u64>, bytes: Option<u64>) -> PlanLimits {
        PlanLimits {
            requests_per_second: requests,
            requests_burst: burst,
            append_bytes_per_second: bytes,
            ..PlanLimits::default()
        }
    }

    #[test]
    fn cluster_shares_one_rate() {
        for plan in [limits(Some(10), None, None), limits(None, None, Some(1_000))] {
            let (nodes, start, mut allowed) = (<[Rates; 3]>::default(), Instant::now(), 0);
            for (tick, own) in (0..6_000).flat_map(|tick| (0..3).map(move |own| (tick, own))) {
                let now = start + Duration::from_millis(tick * 10);
                if let Ok(meter) = nodes[own].take_at("a", &plan, true, now) {
                    if let Some(meter) = meter {
                        meter.count(100, now);
                    }
                    allowed += 1;
                }
                for (account, spent) in if tick % 20 == 0 { nodes[own].take_spent() } else { Vec::new() } {
                    (1..3).for_each(|step| nodes[(own + step) % 3].charge(&account, &plan, spent, now));
                }
            }
            assert!((600..=630).contains(&allowed), "{allowed} in a minute");
            for node in &nodes {
                let usage = |seconds| node.usage("a", &plan, start + Duration::from_secs(seconds));
                let RateUsage { used, limit, .. } = usage(60)[0];
                assert!(used.abs_diff(limit) <= limit / 5, "{used} of {limit}");
                assert!(usage(70).iter().all(|rate| rate.used == 0), "{:?}", usage(70));
            }
        }
    }

    #[test]
    fn requests_allow_bursts_at_the_average_rate() {
        let (rates, start, plan) = (Rates::default(), Instant::now(), limits(Some(2), Some(4), None));
        let take = |ms| rates.take_at("a", &plan, false, start + Duration::from_millis(ms)).map(drop);
        assert_eq!((0..5).map(|_| take(0)).collect::<Vec<_>>(), [Ok(()), Ok(()), Ok(()), Ok(()), Err(1)]);
        let burst = &rates.usage("a", &plan, start)[1];
        assert_eq!((burst.name.as_str(), burst.used, burst.limit), ("requests_burst", 4, 4));
        assert_eq!((take(499), take(500), take(600)), (Err(1), Ok(()), Err(1)));
        let taken = (0..100).filter(|n| take(600 + n * 100).is_ok()).count();
        assert!((20..=22).contains(&taken), "{taken} in ten seconds");
        assert!(rates.take_at("b", &plan, false, start).is_ok(), "each account should have its own limit");
    }

    #[test]
    fn large_body_is_charged_afterwards() {
        let (rates, start, plan) = (Rates::default(), Instant::now(), limits(None, None, Some(1_000)));
        let take = |ms| rates.take_at("a", &plan, true, start + Duration::from_millis(ms));
        take(0).expect("full").expect("a meter").count(5_000, start);
        assert_eq!(take(0).map(drop), Err(5));
        assert_eq!(take(3_000).map(drop), Err(2));
        assert!(take(4_100).is_ok());
        assert!(rates.take_at("a", &plan, false, start).expect("a read").is_none(), "reads append nothing");
    }

    #[test]
    fn usage_stays_at_the_limit_until_a_large_body_is_paid_for() {
        let (rates, start, plan) = (Rates::default(), Instant::now(), limits(None, None, Some(1_000)));
        rates.take_at("a", &plan, true, start).expect("full").expect("a meter").count(30_000, start);
        let used = |seconds| rates.usage("a", &plan, start + Duration::from_secs(seconds))[0].used;
        assert_eq!([0, 1, 6, 28, 30].map(used), [1_000, 6_000, 1_000, 1_000, 0]);
    }

    #[test]
    fn plan_without_rates_keeps_no_state() {
        let rates = Rates::default();
        assert!(rates.take("a", &limits(None, None, None), true).expect("unbounded").is_none());
        assert!(rates.take_spent().is_empty());
    }

    #[test]
    fn zero_rate_suggests_retry_within_an_hour() {
        let (rates, plan) = (Rates::default(), limits(Some(0), None, None));
        assert!(rates.take("a", &plan, false).is_ok(), "the first request should be allowed");
        assert_eq!(rates.take("a", &plan, false).map(drop), Err(3_600));
    }
}
