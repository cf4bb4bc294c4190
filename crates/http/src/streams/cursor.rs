//! Computes `Stream-Cursor`, a number that live readers echo in their next URL. It lets a shared cache, such as a CDN,
//! collapse readers that wait for the same bytes. It always advances, so a reader never loops on a cached response.
//!
//! Source: Durable Streams protocol, section 10, query-based caching and cursors.

use highwater_base::{Incarnation, Offset};
use std::hash::{BuildHasher, RandomState};
use std::time::{SystemTime, UNIX_EPOCH};

/// The start of interval numbering, 2024-10-09T00:00:00Z, in Unix seconds.
const EPOCH_S: u64 = 1_728_432_000;
/// Seconds of one interval.
const INTERVAL_S: u64 = 20;
/// The most seconds by which a collision advances a cursor.
const JITTER_S_MAX: u64 = 3_600;

/// The cursor for a response at `now_s` (Unix seconds) to a reader that sent `sent`.
///
/// It is the current interval's number, but always greater than `sent`. On a collision it advances by a random 1 to
/// 3,600 seconds, so that colliding readers separate.
pub(crate) fn next(now_s: u64, sent: Option<u64>, entropy: u64) -> u64 {
    let current = now_s.saturating_sub(EPOCH_S) / INTERVAL_S;
    match sent {
        Some(sent) if sent >= current => {
            let jitter_s = 1 + entropy % JITTER_S_MAX;
            sent.saturating_add(jitter_s.div_ceil(INTERVAL_S))
        }
        _ => current,
    }
}

/// A long poll's cursor ends in nine digits of the stream's random incarnation ID. More would not fit into 64 bits.
const INCARNATION_MODULUS: u64 = 1_000_000_000;

/// The cursor for a long poll from `offset`. A recreated stream gets other cursors, and so other URLs. The jitter comes
/// from the offset, so readers that had the same cursor keep sharing one.
pub(crate) fn for_poll(now_s: u64, sent: Option<u64>, incarnation: Incarnation, offset: Offset) -> u64 {
    let interval = next(now_s, sent.map(interval), offset.0);
    interval * INCARNATION_MODULUS + incarnation.get() % INCARNATION_MODULUS
}

/// The interval number in a cursor of a long poll or of SSE.
pub(crate) fn interval(cursor: u64) -> u64 {
    if cursor < INCARNATION_MODULUS { cursor } else { cursor / INCARNATION_MODULUS }
}

/// Whether [`for_poll`] gave this cursor for this incarnation.
pub(crate) fn is_for(cursor: u64, incarnation: Incarnation) -> bool {
    cursor >= INCARNATION_MODULUS && cursor % INCARNATION_MODULUS == incarnation.get() % INCARNATION_MODULUS
}

/// Unix seconds.
pub(crate) fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// A cheap random number, not suitable for secrets.
pub(crate) fn entropy() -> u64 {
    RandomState::new().hash_one(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_counts_20_second_intervals() {
        assert_eq!(next(EPOCH_S, None, 0), 0);
        assert_eq!(next(EPOCH_S + 59, None, 0), 2);
        assert_eq!(next(0, None, 0), 0, "a clock before the epoch");
    }

    #[test]
    fn cursor_always_advances() {
        let now = EPOCH_S + 1_000_000;
        let current = next(now, None, 0);
        assert_eq!(next(now, Some(current - 1), 7), current);
        for entropy in 0..4_000 {
            let ahead = next(now, Some(current), entropy) - current;
            assert!((1..=180).contains(&ahead), "{ahead}");
            assert!(next(now, Some(current + 500), entropy) > current + 500);
        }
    }
}
