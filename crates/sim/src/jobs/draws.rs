//! The random choices of a run: the queue's settings, and each job's options.

use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use highwater_queue::settings::DeliveryLimits;
use highwater_queue::{Content, Message, Rate, Settings};
use std::ops::Range;

pub(super) const QUEUE: &str = "jobs";
pub(super) const DEAD_LETTERS: &str = "dead";

pub(super) struct Draws(pub SplitMix);

impl Draws {
    pub fn chance(&mut self, percent: u64) -> bool {
        self.0.below(100) < percent
    }

    pub fn between(&mut self, range: Range<u64>) -> u64 {
        range.start + self.0.below(range.end - range.start)
    }

    pub fn sometimes(&mut self, percent: u64, range: Range<u64>) -> Option<u64> {
        self.chance(percent).then(|| self.between(range))
    }

    pub fn settings(&mut self) -> Settings {
        Settings {
            ordered: self.chance(25),
            lease_seconds: self.between(2..12),
            retention_seconds: self.between(60..80),
            delay_seconds: self.sometimes(20, 1..5).unwrap_or(0),
            max_attempts: self.between(1..5),
            dedup_window_seconds: self.sometimes(70, 20..300).unwrap_or(0),
            dead_letter: self.chance(50).then(|| DEAD_LETTERS.to_owned()),
            retry_delay: self.sometimes(50, 1..4).map(|min| (min, 4 * min)),
            max_messages: self.sometimes(20, 1..40),
            max_bytes: self.sometimes(15, 2_000..6_000),
            dead_letter_expired: self.chance(30),
            delivery: Box::new(self.limits()),
            ..Settings::default()
        }
    }

    pub fn limits(&mut self) -> DeliveryLimits {
        DeliveryLimits {
            max_in_flight: self.sometimes(35, 1..3),
            max_in_flight_per_group: self.sometimes(35, 1..3),
            max_deliveries_per_second: self.sometimes(35, 3..15).map(|tenths| Rate::new(tenths as f64 / 10.0)),
        }
    }

    /// Repeats of a dedup key have the same body, as the outbox requires of a duplicate.
    pub fn message(&mut self) -> Message {
        let key = self.sometimes(25, 0..8).map(|key| format!("key {key}"));
        let content = Content {
            body: key.clone().unwrap_or_default().into(),
            key,
            unique_key: self.sometimes(45, 0..3).map(unique_key),
            group: self.sometimes(60, 0..3).map(|group| group.to_string()),
            priority: self.sometimes(20, 1..3).unwrap_or(0) as u8,
            ..Content::default()
        };
        Message { content, delay_ms: self.sometimes(20, 0..20_000), ttl_seconds: self.sometimes(20, 2..40) }
    }
}

pub(super) fn unique_key(number: u64) -> String {
    format!("unique {number}")
}
