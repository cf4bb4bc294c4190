//! Records latencies and computes their quantiles.

use serde::Serialize;
use std::time::Duration;

/// Quantiles of a latency in microseconds.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Quantiles {
    /// The number of samples.
    pub count: u64,
    /// The median.
    pub p50: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p999: f64,
    /// The maximum.
    pub max: f64,
}

/// Collects latencies. A plain list, because a histogram for each connection adds its page faults to what is measured.
pub struct Recorder(Vec<Duration>);

impl Quantiles {
    /// An empty collection.
    pub fn recorder() -> Recorder {
        Recorder(Vec::new())
    }
}

impl Recorder {
    /// Adds one latency.
    pub fn record(&mut self, latency: Duration) {
        self.0.push(latency);
    }

    /// Adds all of another collection.
    pub fn merge(&mut self, other: &Self) {
        self.0.extend(&other.0);
    }

    /// The quantiles of the samples, by nearest rank.
    pub fn finish(&self) -> Quantiles {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        let at = |per_mille: usize| {
            let rank = (sorted.len() * per_mille).div_ceil(1_000);
            sorted[..rank].last().map_or(0.0, |latency| latency.as_secs_f64() * 1e6)
        };
        Quantiles { count: sorted.len() as u64, p50: at(500), p99: at(990), p999: at(999), max: at(1_000) }
    }
}
