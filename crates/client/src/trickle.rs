//! Notices a response that never falls silent and never finishes. A proxy can keep one open with a space now and then.

use std::time::{Duration, Instant};

/// How long a response may bring fewer than [`PROGRESS_BYTES`].
pub(crate) const TRICKLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Fewer bytes are no progress.
const PROGRESS_BYTES: usize = 256;
/// The messages of TLS can precede the response to a long poll by any time.
const UNTIMED_READS: u32 = 4;

/// What has arrived since the request, or since the last progress.
#[derive(Default)]
pub(crate) struct Trickle {
    bytes: usize,
    reads: u32,
    since: Option<Instant>,
}

impl Trickle {
    pub fn record(&mut self, bytes: usize, now: Instant) {
        self.bytes += bytes;
        self.reads += 1;
        if self.bytes >= PROGRESS_BYTES {
            *self = Self::default();
        } else if self.reads > UNTIMED_READS {
            self.since.get_or_insert(now);
        }
    }

    pub fn is_overdue(&self, now: Instant) -> bool {
        self.since.is_some_and(|since| now >= since + TRICKLE_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_small_pieces_become_overdue() {
        for (bytes, reads, expected) in [(1, 10, true), (1, UNTIMED_READS, false), (PROGRESS_BYTES, 10, false)] {
            let (mut trickle, mut now) = (Trickle::default(), Instant::now());
            for _ in 0..reads {
                trickle.record(bytes, now);
                now += TRICKLE_TIMEOUT / 2;
            }
            assert_eq!(trickle.is_overdue(now), expected, "{reads} reads of {bytes}");
        }
    }
}
