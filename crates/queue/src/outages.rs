//! The times during which a queue held messages and could not deliver them. They do not count toward retention.
//!
//! While a queue has messages, its primary logs a record at least once per *heartbeat interval*. A much longer gap
//! between two records is therefore an outage, whether the spool was down, had no quorum, or was a backup.

use serde::{Deserialize, Serialize};

/// The longest heartbeat interval. It is also what an outage can be overestimated by.
const HEARTBEAT_MS_MAX: u64 = 60_000;

/// No shorter gap is an outage: twice the heartbeat interval of the shortest retention.
pub(crate) const GAP_MS_MIN: u64 = 15_000;

/// With more outages than this within one retention period, the oldest two are merged.
const OUTAGES_MAX: usize = 64;

/// The limit of such a merged outage, 30 days, so that it does not grow for ever.
const MERGED_MS_MAX: u64 = 30 * 86_400_000;

pub(crate) fn heartbeat_interval_ms(retention_ms: u64) -> u64 {
    (retention_ms / 8).min(HEARTBEAT_MS_MAX)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Outage {
    /// In log time.
    end: u64,
    length_ms: u64,
}

/// A queue's recent outages, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outages(Vec<Outage>);

impl Outages {
    /// Adds an outage, and forgets those that only expired messages could have lived through.
    pub fn add(&mut self, end: u64, length_ms: u64, retention_ms: u64) {
        self.0.push(Outage { end, length_ms });
        let cutoff = self.discount(end.saturating_sub(retention_ms));
        self.0.retain(|outage| outage.end > cutoff);
        if self.0.len() > OUTAGES_MAX {
            let oldest = self.0.remove(0);
            let next = &mut self.0[0];
            next.length_ms = next.length_ms.max((next.length_ms + oldest.length_ms).min(MERGED_MS_MAX));
        }
    }

    /// Moves a time back by the outages after it, so that as much uptime follows the result as time followed it.
    pub fn discount(&self, mut time: u64) -> u64 {
        for outage in self.0.iter().rev() {
            if outage.end > time {
                time = time.saturating_sub(outage.length_ms);
            }
        }
        time
    }

    /// Until when nothing expires. Consumers get as long as an outage lasted to take its backlog, even for a message
    /// that was about to expire when it began.
    pub fn grace_end(&self, retention_ms: u64) -> u64 {
        self.0.iter().map(|outage| outage.end + outage.length_ms.min(retention_ms)).max().unwrap_or(0)
    }

    /// The same outages in another spool's log time.
    pub fn translated(&self, translate: impl Fn(u64) -> u64) -> Self {
        Self(self.0.iter().map(|outage| Outage { end: translate(outage.end), ..*outage }).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_uptime_counts() {
        let mut outages = Outages::default();
        outages.add(1_000, 300, 500);
        outages.add(1_200, 100, 500);
        // At 1,300, the last 500 ms of uptime began at 400, and the last 150 ms at 1,050.
        assert_eq!([800, 1_150, 1_250].map(|time| outages.discount(time)), [400, 1_050, 1_250]);
        assert_eq!(outages.grace_end(500), 1_300);
    }

    #[test]
    fn the_list_stays_short_and_keeps_the_total() {
        let mut frequent = Outages::default();
        let mut rare = Outages::default();
        for number in 1..=200 {
            frequent.add(10_000 + 10 * number, 5, 5_000);
            rare.add(10_000 * number, 5, 5_000);
        }
        assert_eq!((frequent.0.len(), frequent.discount(10_000)), (OUTAGES_MAX, 9_000));
        assert_eq!(rare.0.len(), 1);
    }
}
