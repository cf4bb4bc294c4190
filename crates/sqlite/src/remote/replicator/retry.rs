//! When a blocking caller repeats what has failed: [`Retries`] for each request, and a [`Deadline`] for each operation.
//!
//! The replicator never blocks, and so keeps its own timers.

use highwater_base::{Backoff, Random};
use highwater_client::backend::Transport;
use highwater_client::{Answer, Cause, Outcome};
use std::cell::Cell;
use std::time::{Duration, Instant};

/// With [`BACKOFF_MS`], this outlasts a change of leader and reports a dead server within half a minute.
pub(crate) const ATTEMPTS_MAX: u32 = 12;
const BACKOFF_MS: Backoff = Backoff { min: 100, max: 2_000 };
/// An unrecognized success is probably an unrelated web page.
const UNRECOGNIZED_ATTEMPTS_MAX: u32 = 3;
/// A person or a transaction waits for the next attempt, whatever pause the server has requested.
const REQUESTED_PAUSE_MS_MAX: u64 = 10_000;
const OPERATION_PAUSE: Duration = Duration::from_millis(500);

/// What follows an attempt.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Another attempt would get the same response.
    Return,
    /// The failure may pass, but the attempts or the time are used up.
    GiveUp,
    RepeatAfter(Duration),
}

/// The attempts of one request that is safe to repeat. This policy does no I/O.
pub(super) struct Retries {
    transport: Transport,
    deadline: Option<Instant>,
    attempts: u32,
}

impl Retries {
    pub fn new(transport: Transport, deadline: Option<Instant>) -> Self {
        Self { transport, deadline, attempts: 0 }
    }

    pub fn after<T>(&mut self, response: &Answer<T>, now: Instant, random: &mut impl Random) -> Next {
        self.attempts += 1;
        let Some(cause) = response.cause() else { return Next::Return };
        let may_pass = match cause {
            Cause::Unavailable => true,
            Cause::Unrecognized => self.attempts < UNRECOGNIZED_ATTEMPTS_MAX,
            _ => matches!(response.outcome, Outcome::Unknown),
        };
        if !may_pass {
            return Next::Return;
        }
        let has_attempts = self.attempts < ATTEMPTS_MAX;
        let outlasts = self.transport.outlasts_outages && cause != Cause::Damaged;
        let may_repeat = match self.deadline {
            Some(deadline) => now < deadline && (has_attempts || outlasts),
            None => has_attempts,
        };
        if !may_repeat {
            return Next::GiveUp;
        }
        let half_ms = BACKOFF_MS.delay(self.attempts) / 2;
        let requested_ms = response.retry_after_ms.unwrap_or(0).min(REQUESTED_PAUSE_MS_MAX);
        Next::RepeatAfter(Duration::from_millis(requested_ms.max(half_ms + random.below(half_ms))))
    }
}

/// How long an operation of several requests may go without progress before its failure is final.
#[derive(Debug)]
pub struct Deadline {
    timeout: Duration,
    progressed_at: Cell<Instant>,
    /// The least that any attempt still had to do.
    bytes_left: Cell<u64>,
    attempts_min: u32,
}

impl Deadline {
    /// How long a listing is repeated, because its requests have no retries of their own.
    pub const LISTING: Duration = Duration::from_secs(12);

    /// The time counts from now.
    #[must_use]
    pub fn after(timeout: Duration) -> Self {
        Self { timeout, progressed_at: Instant::now().into(), bytes_left: u64::MAX.into(), attempts_min: 1 }
    }

    /// For a listing, which gets a second attempt even if one hung request has taken all the time.
    #[must_use]
    pub fn for_listing(timeout: Duration) -> Self {
        Self { attempts_min: if timeout.is_zero() { 1 } else { 2 }, ..Self::after(timeout) }
    }

    /// For a start, which waits out an outage of a bucket. A server's outage is reported after the first request.
    #[must_use]
    pub fn for_outage(url: &str, timeout: Duration) -> Self {
        Self::after(if Transport::of(url).outlasts_outages { timeout } else { Duration::ZERO })
    }

    /// Transferring the same bytes again is no progress.
    pub(crate) fn record_progress(&self, bytes_left: u64) {
        if bytes_left < self.bytes_left.get() {
            self.bytes_left.set(bytes_left);
            self.progressed_at.set(Instant::now());
        }
    }

    fn has_passed(&self) -> bool {
        self.progressed_at.get().elapsed() >= self.timeout
    }

    /// Repeats `operation` while its errors may pass. `report` gets each error that is followed by another attempt.
    /// # Errors
    /// The last attempt's error.
    pub fn repeat<T, E>(
        &self,
        mut operation: impl FnMut() -> Result<T, E>,
        may_pass: impl Fn(&E) -> bool,
        mut report: impl FnMut(E),
    ) -> Result<T, E> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            match operation() {
                Err(error) if may_pass(&error) && (attempts < self.attempts_min || !self.has_passed()) => report(error),
                result => return result,
            }
            std::thread::sleep(OPERATION_PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_client::backend::Failure;

    struct NoJitter;

    impl Random for NoJitter {
        fn next_u64(&mut self) -> u64 {
            0
        }

        fn below(&mut self, _bound: u64) -> u64 {
            0
        }
    }

    #[test]
    fn only_an_outage_of_a_bucket_is_repeated_until_the_deadline() {
        let bucket = Transport::bucket(Duration::ZERO);
        let cases = [
            (bucket, Cause::Unavailable, Some(60), 64),
            (bucket, Cause::Unavailable, Some(0), 1),
            (bucket, Cause::Unavailable, None, ATTEMPTS_MAX),
            (bucket, Cause::Damaged, Some(60), ATTEMPTS_MAX),
            (bucket, Cause::Forbidden, Some(60), 1),
            (Transport::SERVER, Cause::Unavailable, Some(60), ATTEMPTS_MAX),
        ];
        for (transport, cause, timeout_s, attempts) in cases {
            let response = Failure::new(cause, "").into_answer::<()>();
            let mut now = Instant::now();
            let mut retries = Retries::new(transport, timeout_s.map(|seconds| now + Duration::from_secs(seconds)));
            while let Next::RepeatAfter(pause) = retries.after(&response, now, &mut NoJitter) {
                now += pause;
            }
            assert_eq!(retries.attempts, attempts, "{cause:?} {timeout_s:?}");
        }
    }

    #[test]
    fn listing_is_repeated_once_after_its_deadline() {
        let deadline = Deadline::for_listing(Deadline::LISTING);
        deadline.progressed_at.set(Instant::now() - Deadline::LISTING);
        let mut repeats = 0;
        assert_eq!(deadline.repeat(|| Err::<(), _>("hung"), |_| true, |_| repeats += 1), Err("hung"));
        assert_eq!(repeats, 1);
    }

    #[test]
    fn outage_of_a_bucket_counts_from_the_last_new_bytes() {
        let timeout = Duration::from_secs(30);
        assert!(Deadline::for_outage("http://server/v1/stream/app", timeout).has_passed());
        let deadline = Deadline::for_outage("s3://bucket/app", timeout);
        assert_eq!(deadline.repeat(|| Err::<(), _>("final"), |_| false, |_| panic!("repeated")), Err("final"));
        for (bytes_left, is_new) in [(90, true), (90, false), (89, true)] {
            deadline.progressed_at.set(Instant::now() - timeout);
            deadline.record_progress(bytes_left);
            assert_eq!(deadline.has_passed(), !is_new);
        }
    }
}
