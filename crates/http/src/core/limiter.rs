//! The rate limiter: a token bucket for each key, in bounded memory. Callers pass the time, in milliseconds.

use highwater_base::Lock as _;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Mutex;

/// How a bucket refills.
#[derive(Debug, Clone, Copy)]
pub enum Refill {
    /// Continuously, by this many tokens a second.
    PerSecond(u64),
    /// Completely, this many milliseconds after the first use: a fixed window.
    Window(u64),
    /// Completely, this many milliseconds after the last use.
    Idle(u64),
}

/// The size and refill of a bucket. It may change between calls.
#[derive(Debug, Clone, Copy)]
pub struct Quota {
    /// Tokens in a full bucket.
    pub limit: u64,
    /// How it refills.
    pub refill: Refill,
}

/// The state of one key.
#[derive(Debug, Clone, Copy)]
pub struct TokenBucket {
    /// Tokens left; negative after a charge that exceeded them.
    pub left: f64,
    quota: Quota,
    since_ms: u64,
}

#[doc(hidden)]
#[deprecated = "renamed to `TokenBucket`"]
pub use self::TokenBucket as Bucket;

impl TokenBucket {
    /// When an empty bucket has a token again.
    #[must_use]
    pub fn ready_ms(&self) -> u64 {
        self.since_ms.saturating_add(match self.quota.refill {
            Refill::PerSecond(rate) => ((1.0 - self.left) * 1_000.0 / rate as f64).ceil() as u64,
            Refill::Window(ms) | Refill::Idle(ms) => ms,
        })
    }

    fn refilled(self, now_ms: u64) -> Self {
        let (limit, elapsed) = (self.quota.limit as f64, now_ms.saturating_sub(self.since_ms));
        let (left, since_ms) = match self.quota.refill {
            Refill::PerSecond(rate) => (self.left + elapsed as f64 * rate as f64 / 1_000.0, self.since_ms + elapsed),
            // A clock that was set back ends the window. A smaller step is only a race between threads.
            Refill::Window(ms) | Refill::Idle(ms) if elapsed >= ms || now_ms + 1_000 < self.since_ms => (limit, now_ms),
            Refill::Window(_) => (self.left, self.since_ms),
            Refill::Idle(_) => (self.left, now_ms),
        };
        Self { left: left.min(limit), since_ms, ..self }
    }
}

/// Buckets by key.
#[derive(Debug)]
pub struct Limiter<K> {
    keys_max: usize,
    buckets: Mutex<HashMap<K, TokenBucket>>,
}

impl<K: Hash + Eq> Limiter<K> {
    /// Beyond `keys_max` keys, the half that spent least is forgotten.
    #[must_use]
    pub fn new(keys_max: usize) -> Self {
        Self { keys_max: keys_max.max(1), buckets: Mutex::default() }
    }

    /// Takes `cost` tokens.
    /// # Errors
    /// The unchanged bucket, if it has too few.
    pub fn take(&self, key: K, quota: Quota, cost: u64, now_ms: u64) -> Result<TokenBucket, TokenBucket> {
        self.update(key, quota, now_ms, |bucket| {
            if bucket.left < cost as f64 {
                return Err(*bucket);
            }
            bucket.left -= cost as f64;
            Ok(*bucket)
        })
    }

    /// Takes `cost` tokens even if that leaves a debt. Zero only reads, and a negative cost is a refund.
    pub fn charge(&self, key: K, quota: Quota, cost: f64, now_ms: u64) -> TokenBucket {
        self.update(key, quota, now_ms, |bucket| {
            bucket.left -= cost;
            *bucket
        })
    }

    fn update<T>(&self, key: K, quota: Quota, now_ms: u64, change: impl FnOnce(&mut TokenBucket) -> T) -> T {
        let mut buckets = self.buckets.locked();
        if buckets.len() >= self.keys_max && !buckets.contains_key(&key) {
            let spent = |bucket: &TokenBucket| bucket.quota.limit as f64 - bucket.refilled(now_ms).left;
            let mut all: Vec<f64> = buckets.values().map(spent).collect();
            let median = *all.select_nth_unstable_by(self.keys_max / 2, f64::total_cmp).1;
            buckets.retain(|_, bucket| spent(bucket) > median);
        }
        let bucket = buckets.entry(key).or_insert(TokenBucket { left: quota.limit as f64, quota, since_ms: now_ms });
        *bucket = TokenBucket { quota, ..*bucket }.refilled(now_ms);
        change(bucket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_flood_is_limited_and_keeps_the_heaviest_user() {
        let (limiter, quota) = (Limiter::new(100), Quota { limit: 10, refill: Refill::Window(1_000) });
        limiter.take(0, quota, 10, 0).unwrap();
        assert!((1..1_000).all(|key| limiter.take(key, quota, 1, 0).is_ok()));
        assert!(limiter.buckets.lock().unwrap().len() <= 100);
        assert_eq!(limiter.take(0, quota, 1, 999).unwrap_err().ready_ms(), 1_000);
    }
}
