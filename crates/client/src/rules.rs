//! How a server and a bucket want to be used.

use std::time::Duration;

const MINUTE_MS: u64 = 60_000;
/// One in this many of a minute's appends is set aside for bursts.
const BURST_SHARE: u64 = 20;

/// The least time between two small appends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pacing {
    /// While a caller waits for them.
    pub awaited_ms: u64,
    /// Otherwise.
    pub background_ms: u64,
    /// How many more may follow an append at once, after a quiet time and while a caller waits.
    pub burst: u64,
}

/// The rules of whatever holds a stream. It is chosen once, from the URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transport {
    /// `server` or `bucket`, for messages.
    pub holder: &'static str,
    /// Whether it has a server's other features: API keys, branches, a catalog, and reports of a database's copies.
    pub has_server: bool,
    /// Whether it has other replicas, so that corrupt data may be intact at the next attempt.
    pub has_replicas: bool,
    /// Whether an operation is one round trip, which can have a short timeout and ends at its caller's deadline.
    pub is_prompt: bool,
    /// `None` if requests cost nothing.
    pub pacing: Option<Pacing>,
    /// The least time between two background snapshots.
    pub snapshot_pause_ms: u64,
    /// What each database of a process adds to the time between an idle owner's checks.
    pub idle_check_share: Duration,
    /// Chunks that are transferred at a time.
    pub workers_max: u64,
    /// The same for the chunks of files, of which most are small.
    pub file_requests_max: usize,
    /// The wait after a first refusal that may need an operator. It doubles, up to a server's.
    pub refusal_pause_ms: u64,
    /// Whether an outage is waited out for as long as the caller allows, and not only for a number of attempts.
    pub outlasts_outages: bool,
}

impl Transport {
    /// A Highwater server or cluster.
    pub const SERVER: Self = Self {
        holder: "server",
        has_server: true,
        has_replicas: true,
        is_prompt: true,
        pacing: None,
        snapshot_pause_ms: 0,
        idle_check_share: Duration::from_secs(2),
        // Enough to keep the link, the server's disk and the local one busy together.
        workers_max: 4,
        // A client keeps four idle connections.
        file_requests_max: 4,
        refusal_pause_ms: 30_000,
        outlasts_outages: false,
    };

    /// A bucket, which charges for each request and takes tens of milliseconds for it. `interval` is the least time
    /// between two appends while a caller waits.
    #[must_use]
    pub fn bucket(interval: Duration) -> Self {
        let awaited_ms = interval.as_millis() as u64;
        Self {
            holder: "bucket",
            has_server: false,
            has_replicas: false,
            is_prompt: false,
            pacing: Some(Pacing { awaited_ms, background_ms: awaited_ms.max(1_000), burst: 0 }),
            snapshot_pause_ms: 60_000,
            // One database's whole interval, so that many make no more requests than one does.
            idle_check_share: Duration::from_secs(10),
            workers_max: 16,
            file_requests_max: 64,
            // A provider also refuses requests for a moment, as when a clock is set or a key is rotated.
            refusal_pause_ms: 250,
            outlasts_outages: true,
        }
    }

    /// Lets a burst of appends pass at once. The others slow down, so that no minute has more than without it.
    #[must_use]
    pub fn with_bursts(mut self) -> Self {
        if let Some(pacing) = &mut self.pacing
            && let Some(per_minute @ BURST_SHARE..) = MINUTE_MS.checked_div(pacing.awaited_ms)
        {
            pacing.burst = per_minute / BURST_SHARE;
            pacing.awaited_ms = MINUTE_MS.div_ceil(per_minute - pacing.burst);
        }
        self
    }
}
