//! The rate and delay of the links between a lab's nodes.

use clap::Args;
use highwater_base::Lock as _;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The unused time that a sender may make up for, because sleeps end late.
const BURST: Duration = Duration::from_millis(5);

const RATE_BITS_MIN: f64 = 1e5;
const DELAY_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, Args)]
pub(super) struct LinkLimits {
    /// Limit what each node sends to all others together, in bits per second, such as 20Mbit
    #[arg(long, value_name = "RATE", value_parser = bytes_per_second)]
    pub link_rate: Option<f64>,
    /// Delay peer traffic by this much in each direction, such as 40ms
    #[arg(long, value_name = "DURATION", value_parser = delay)]
    pub link_delay: Option<Duration>,
}

fn bytes_per_second(text: &str) -> Result<f64, &'static str> {
    let text = text.trim().to_lowercase();
    let text = text.trim_end_matches("/s");
    let bits = ["bit", "bits", "bps"].iter().find_map(|unit| text.strip_suffix(unit)).and_then(|scaled| {
        let mut scales = [("k", 1e3), ("m", 1e6), ("g", 1e9), ("", 1.0)].into_iter();
        scales.find_map(|(prefix, scale)| Some(scaled.strip_suffix(prefix)?.trim().parse::<f64>().ok()? * scale))
    });
    let bits = bits.filter(|bits| bits.is_finite() && *bits >= RATE_BITS_MIN);
    bits.map(|bits| bits / 8.0).ok_or("expected a rate of at least 100kbit, such as 20Mbit or 1.5Gbit")
}

fn delay(text: &str) -> Result<Duration, &'static str> {
    let delay = humantime::parse_duration(text.trim()).ok().filter(|delay| *delay <= DELAY_MAX);
    delay.ok_or("expected a delay of at most 1s, such as 40ms")
}

/// Shares each node's rate between its connections.
#[derive(Default)]
pub(super) struct Uplinks(Mutex<BTreeMap<u64, Instant>>);

impl Uplinks {
    /// Occupies a node's link for a time, after what it already sends. Returns when that ends.
    pub fn reserve(&self, node: u64, duration: Duration, now: Instant) -> Instant {
        let mut nodes = self.0.locked();
        let free_at = nodes.entry(node).or_insert(now);
        *free_at = (*free_at).max(now - BURST) + duration;
        *free_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_needs_a_unit_of_bits() {
        for text in ["20Mbit", " 20 mbit/s", "20Mbps", "0.02Gbit", "20000kbit"] {
            assert_eq!(bytes_per_second(text), Ok(2.5e6), "{text}");
        }
        for text in ["", "20", "20MB", "0Mbit", "-1Mbit", "infbit"] {
            assert!(bytes_per_second(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_connections_of_one_node_share_its_rate() {
        let (uplinks, now) = (Uplinks::default(), Instant::now());
        let seconds = [1, 1, 2].map(|node| (uplinks.reserve(node, Duration::from_secs(1), now) - now).as_secs());
        assert_eq!(seconds, [1, 2, 1]);
    }
}
