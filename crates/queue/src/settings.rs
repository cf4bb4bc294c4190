//! A queue's settings.

use crate::error::{Error, check_range};
use crate::limits::{ATTEMPTS_MAX, DEDUP_SECONDS_MAX, LEASE_SECONDS_MAX, RETENTION_SECONDS_MAX};
use serde::{Deserialize, Serialize};

macro_rules! settings {
    ($(#[$doc:meta] $field:ident $variant:ident: $type:ty = $default:expr,)*) => {
        /// A queue's settings.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub struct Settings {
            /// Whether each group is delivered one message at a time, in order. Messages without a group form one group.
            /// Fixed at creation.
            pub ordered: bool,
            $(#[$doc] pub $field: $type,)*
        }

        /// A new value for one setting.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Setting {
            $(#[$doc] $variant($type),)*
        }

        impl Default for Settings {
            fn default() -> Self {
                Self { ordered: false, $($field: $default,)* }
            }
        }

        impl Settings {
            /// Changes one setting.
            pub fn set(&mut self, setting: Setting) {
                match setting {
                    $(Setting::$variant(value) => self.$field = value,)*
                }
            }
        }
    };
}

settings! {
    /// How long a receive leases a message.
    lease_seconds LeaseSeconds: u64 = 30,
    /// How long a message is kept after it is due, dead-lettered or redriven.
    retention_seconds RetentionSeconds: u64 = 345_600,
    /// The delay of a message that names none.
    delay_seconds DelaySeconds: u64 = 0,
    /// Failed deliveries after which a message is dead.
    max_attempts MaxAttempts: u64 = 10,
    /// How long a key identifies its message; 0 turns keys off.
    dedup_window_seconds DedupWindowSeconds: u64 = 0,
    /// The queue that takes dead messages. Without one they stay, in state `dead`.
    dead_letter DeadLetter: Option<String> = None,
    /// Seconds of delay after the first nack, and the limit up to which it doubles.
    retry_delay RetryDelay: Option<(u64, u64)> = None,
    /// Sends are rejected above this many messages.
    max_messages MaxMessages: Option<u64> = None,
    /// Sends are rejected above this many stored bytes.
    max_bytes MaxBytes: Option<u64> = None,
}

impl Settings {
    /// Checks the ranges.
    /// # Errors
    /// `Invalid`.
    pub fn check(&self) -> Result<(), Error> {
        check_range("leaseSeconds", self.lease_seconds, 1..=LEASE_SECONDS_MAX)?;
        check_range("retentionSeconds", self.retention_seconds, 60..=RETENTION_SECONDS_MAX)?;
        check_range("delaySeconds", self.delay_seconds, 0..=RETENTION_SECONDS_MAX)?;
        check_range("maxAttempts", self.max_attempts, 1..=ATTEMPTS_MAX)?;
        check_range("dedupWindowSeconds", self.dedup_window_seconds, 0..=DEDUP_SECONDS_MAX)?;
        check_range("maxMessages", self.max_messages, 1..=1 << 53)?;
        check_range("maxBytes", self.max_bytes, 1..=1 << 53)?;
        let (min, max) = self.retry_delay.unwrap_or_default();
        check_range("retryDelay.min", min, 0..=RETENTION_SECONDS_MAX)?;
        check_range("retryDelay.max", max, min..=RETENTION_SECONDS_MAX)
    }

    /// The delay after a nack of this attempt.
    pub(crate) fn retry_seconds(&self, attempts: u64) -> u64 {
        self.retry_delay.map_or(0, |(min, max)| (min << attempts.saturating_sub(1).min(32)).min(max))
    }
}
