//! A queue's settings.

use crate::error::{Error, check_range, invalid};
use crate::format::{since_2, since_5};
use crate::limits::{
    ATTEMPTS_MAX, DEDUP_SECONDS_MAX, LEASE_SECONDS_MAX, LEASES_MAX, MESSAGE_BYTES_MAX, RETENTION_SECONDS_MAX,
    WAIT_SECONDS_MAX,
};
use crate::rate::Rate;
use highwater_base::Backoff;
use serde::{Deserialize, Serialize};

/// A queue's settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Whether each group is delivered one message at a time, in order. Messages without a group form one group.
    /// Fixed at creation.
    pub ordered: bool,
    /// How long a receive leases a message.
    pub lease_seconds: u64,
    /// How long a deliverable or dead message is kept.
    pub retention_seconds: u64,
    /// The delay of a message that names none.
    pub delay_seconds: u64,
    /// Failed deliveries after which a message is dead.
    pub max_attempts: u64,
    /// How long a key identifies its message; 0 turns keys off.
    pub dedup_window_seconds: u64,
    /// The queue that takes dead messages. Without one they stay, in state `dead`.
    pub dead_letter: Option<String>,
    /// Seconds of delay after the first nack, and the limit up to which it doubles.
    pub retry_delay: Option<(u64, u64)>,
    /// Sends are rejected above this many messages, not counting dead ones.
    pub max_messages: Option<u64>,
    /// Sends are rejected above this many stored bytes.
    pub max_bytes: Option<u64>,
    /// Whether an expired message becomes a dead letter instead of being deleted.
    #[serde(with = "since_2")]
    pub dead_letter_expired: bool,
    /// Whether the last primary keeps delivering while it cannot reach a majority.
    #[serde(with = "since_2")]
    pub receive_without_majority: bool,
    /// What only SQS requests use.
    #[serde(with = "since_2")]
    pub sqs: Box<SqsSettings>,
    /// What limits deliveries.
    #[serde(with = "since_5")]
    pub delivery: Box<DeliveryLimits>,
}

/// Limits on a queue's deliveries. A message is *in flight* while its lease runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryLimits {
    /// Messages in flight.
    pub max_in_flight: Option<u64>,
    /// Messages of one group in flight. It does not limit messages without a group.
    pub max_in_flight_per_group: Option<u64>,
    /// The rate of deliveries, including retries.
    pub max_deliveries_per_second: Option<Rate>,
}

/// The attributes of an SQS queue that have no native setting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SqsSettings {
    /// `VisibilityTimeout` is 0, which `lease_seconds` cannot be.
    pub zero_lease: bool,
    /// `ReceiveMessageWaitTimeSeconds`.
    pub wait_seconds: u64,
    /// `MaximumMessageSize`.
    pub message_bytes_max: Option<u64>,
    /// `ContentBasedDeduplication`.
    pub content_based_dedup: bool,
    /// `DeduplicationScope` is `messageGroup`.
    pub dedup_per_group: bool,
    /// `FifoThroughputLimit` is `perMessageGroupId`. It has no effect.
    pub throughput_per_group: bool,
    /// `RedriveAllowPolicy` is set, to `allowAll`. It has no effect.
    #[serde(with = "since_5")]
    pub allows_all_redrives: bool,
    /// `KmsDataKeyReusePeriodSeconds`. It has no effect.
    #[serde(with = "since_5")]
    pub key_reuse_seconds: Option<u64>,
}

/// A new value for the field of [`Settings`], [`DeliveryLimits`] or [`SqsSettings`] with the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields document the variants")]
pub enum Setting {
    LeaseSeconds(u64),
    RetentionSeconds(u64),
    DelaySeconds(u64),
    MaxAttempts(u64),
    DedupWindowSeconds(u64),
    DeadLetter(Option<String>),
    RetryDelay(Option<(u64, u64)>),
    MaxMessages(Option<u64>),
    MaxBytes(Option<u64>),
    // Since version 2.
    DeadLetterExpired(bool),
    ReceiveWithoutMajority(bool),
    /// Sets `zero_lease`, and `lease_seconds` to its minimum. A later `LeaseSeconds` undoes it.
    ZeroLease,
    WaitSeconds(u64),
    MessageBytesMax(Option<u64>),
    ContentBasedDedup(bool),
    DedupPerGroup(bool),
    ThroughputPerGroup(bool),
    // Since version 5.
    MaxInFlight(Option<u64>),
    MaxInFlightPerGroup(Option<u64>),
    MaxDeliveriesPerSecond(Option<Rate>),
    AllowsAllRedrives(bool),
    KeyReuseSeconds(Option<u64>),
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            ordered: false,
            lease_seconds: 30,
            retention_seconds: 345_600,
            delay_seconds: 0,
            max_attempts: 10,
            dedup_window_seconds: 0,
            dead_letter: None,
            retry_delay: None,
            max_messages: None,
            max_bytes: None,
            dead_letter_expired: false,
            receive_without_majority: false,
            sqs: Box::default(),
            delivery: Box::default(),
        }
    }
}

impl Setting {
    /// Whether format version 5 added it.
    #[must_use]
    pub fn needs_version_5(&self) -> bool {
        matches!(
            self,
            Self::MaxInFlight(_)
                | Self::MaxInFlightPerGroup(_)
                | Self::MaxDeliveriesPerSecond(_)
                | Self::AllowsAllRedrives(_)
                | Self::KeyReuseSeconds(_)
        )
    }

    pub(crate) fn is_in_version_1(&self) -> bool {
        matches!(
            self,
            Self::LeaseSeconds(_)
                | Self::RetentionSeconds(_)
                | Self::DelaySeconds(_)
                | Self::MaxAttempts(_)
                | Self::DedupWindowSeconds(_)
                | Self::DeadLetter(_)
                | Self::RetryDelay(_)
                | Self::MaxMessages(_)
                | Self::MaxBytes(_)
        )
    }
}

impl Settings {
    /// Changes one setting.
    pub fn set(&mut self, setting: Setting) {
        match setting {
            Setting::LeaseSeconds(value) => {
                self.lease_seconds = value;
                self.sqs.zero_lease = false;
            }
            Setting::ZeroLease => {
                self.lease_seconds = 1;
                self.sqs.zero_lease = true;
            }
            Setting::RetentionSeconds(value) => self.retention_seconds = value,
            Setting::DelaySeconds(value) => self.delay_seconds = value,
            Setting::MaxAttempts(value) => self.max_attempts = value,
            Setting::DedupWindowSeconds(value) => self.dedup_window_seconds = value,
            Setting::DeadLetter(value) => self.dead_letter = value,
            Setting::RetryDelay(value) => self.retry_delay = value,
            Setting::MaxMessages(value) => self.max_messages = value,
            Setting::MaxBytes(value) => self.max_bytes = value,
            Setting::DeadLetterExpired(value) => self.dead_letter_expired = value,
            Setting::ReceiveWithoutMajority(value) => self.receive_without_majority = value,
            Setting::WaitSeconds(value) => self.sqs.wait_seconds = value,
            Setting::MessageBytesMax(value) => self.sqs.message_bytes_max = value,
            Setting::ContentBasedDedup(value) => self.sqs.content_based_dedup = value,
            Setting::DedupPerGroup(value) => self.sqs.dedup_per_group = value,
            Setting::ThroughputPerGroup(value) => self.sqs.throughput_per_group = value,
            Setting::MaxInFlight(value) => self.delivery.max_in_flight = value,
            Setting::MaxInFlightPerGroup(value) => self.delivery.max_in_flight_per_group = value,
            Setting::MaxDeliveriesPerSecond(value) => self.delivery.max_deliveries_per_second = value,
            Setting::AllowsAllRedrives(value) => self.sqs.allows_all_redrives = value,
            Setting::KeyReuseSeconds(value) => self.sqs.key_reuse_seconds = value,
        }
    }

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
        check_range("maxInFlight", self.delivery.max_in_flight, 1..=LEASES_MAX as u64)?;
        check_range("maxInFlightPerGroup", self.delivery.max_in_flight_per_group, 1..=LEASES_MAX as u64)?;
        if self.delivery.max_deliveries_per_second.is_some_and(|rate| !Rate::RANGE.contains(&rate.per_second())) {
            let problem = format!("must be between {} and {}", Rate::RANGE.start(), Rate::RANGE.end());
            return Err(invalid("maxDeliveriesPerSecond", problem));
        }
        let (min, max) = self.retry_delay.unwrap_or_default();
        check_range("retryDelay.min", min, 0..=RETENTION_SECONDS_MAX)?;
        check_range("retryDelay.max", max, min..=RETENTION_SECONDS_MAX)?;
        check_range("ReceiveMessageWaitTimeSeconds", self.sqs.wait_seconds, 0..=WAIT_SECONDS_MAX)?;
        check_range("MaximumMessageSize", self.sqs.message_bytes_max, 1_024..=MESSAGE_BYTES_MAX as u64)
    }

    pub(crate) fn needs_version_5(&self) -> bool {
        *self.delivery != DeliveryLimits::default()
            || self.sqs.allows_all_redrives
            || self.sqs.key_reuse_seconds.is_some()
    }

    /// Whether the two agree in everything that the native API can set.
    pub(crate) fn same_native_settings(&self, other: &Self) -> bool {
        *self == Self { sqs: self.sqs.clone(), ..other.clone() }
    }

    /// The delay after a nack of this attempt.
    pub(crate) fn retry_seconds(&self, attempts: u64) -> u64 {
        let Some((min, max)) = self.retry_delay else { return 0 };
        Backoff { min, max }.delay(attempts.saturating_sub(1))
    }
}
