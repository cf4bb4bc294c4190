//! Translates between SQS queue attributes and Highwater's queue settings.

use super::error::{ErrorCode, SqsError};
use super::identifiers::{is_fifo, queue_arn, queue_in_arn};
use super::message::DELAY_SECONDS_MAX;
use highwater_queue::api::Description;
use highwater_queue::limits::{
    ATTEMPTS_MAX, LEASE_SECONDS_MAX, MESSAGE_BYTES_MAX, RETENTION_SECONDS_MAX, WAIT_SECONDS_MAX,
};
use highwater_queue::{Setting, Settings};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

const FIFO_DEDUP_SECONDS: u64 = 300;
const RECEIVE_COUNT_DEFAULT: u64 = 10;
const RECEIVE_COUNT_MAX: u64 = 1_000;

const FIFO_ONLY: [&str; 4] = ["FifoQueue", "ContentBasedDeduplication", "DeduplicationScope", "FifoThroughputLimit"];

/// Attributes that can be asked for, but that a queue may not have.
const OPTIONAL: [&str; 5] =
    ["RedrivePolicy", "RedriveAllowPolicy", "Policy", "KmsMasterKeyId", "KmsDataKeyReusePeriodSeconds"];

const NO_POLICY: &str =
    "Leave it out (`policy` in Terraform), and limit access with the scopes and prefixes of API keys";
const NO_REDRIVE_POLICY: &str = "Set redrivePermission to allowAll or leave it out (`redrive_allow_policy` in Terraform), \
    and limit access with the scopes and prefixes of API keys";
const NO_KMS: &str = "Leave it out (`kms_master_key_id` in Terraform), and encrypt the server's disks instead";
const NO_SSE: &str =
    "Set it to false (`sqs_managed_sse_enabled = false` in Terraform), and encrypt the server's disks instead";

/// The settings of a new queue without attributes.
pub(super) fn default_settings(queue: &str) -> Settings {
    let ordered = is_fifo(queue);
    let dedup_window_seconds = if ordered { FIFO_DEDUP_SECONDS } else { 0 };
    Settings { ordered, dedup_window_seconds, max_attempts: ATTEMPTS_MAX, ..Settings::default() }
}

/// Without a redrive policy, SQS delivers a message until it expires.
pub(super) fn no_redrive_policy() -> Vec<Setting> {
    vec![Setting::DeadLetter(None), Setting::MaxAttempts(ATTEMPTS_MAX)]
}

fn unknown(name: &str) -> SqsError {
    SqsError::new(ErrorCode::InvalidAttributeName, format!("{name:.80} is not an attribute of this kind of queue"))
}

/// An attribute of a request.
struct Attribute<'a> {
    name: &'a str,
    value: &'a str,
}

impl Attribute<'_> {
    fn invalid(&self, problem: &str) -> SqsError {
        SqsError::new(ErrorCode::InvalidAttributeValue, format!("{} {problem}", self.name))
    }

    fn number(&self, range: RangeInclusive<u64>) -> Result<u64, SqsError> {
        let number = self.value.parse::<u64>().ok().filter(|number| range.contains(number));
        number.ok_or_else(|| self.invalid(&format!("must be between {} and {}", range.start(), range.end())))
    }

    /// Whether the value is `yes` rather than `no`.
    fn parse_choice(&self, yes: &str, no: &str) -> Result<bool, SqsError> {
        let is_yes = self.value.eq_ignore_ascii_case(yes);
        if is_yes || self.value.eq_ignore_ascii_case(no) {
            return Ok(is_yes);
        }
        Err(self.invalid(&format!("must be {yes} or {no}")))
    }

    fn flag(&self) -> Result<bool, SqsError> {
        self.parse_choice("true", "false")
    }

    /// Accepts an attribute that has no setting, unless it asks for protection that the server would not provide.
    fn unenforced(&self, is_off: bool, remedy: &str) -> Result<Vec<Setting>, SqsError> {
        if is_off { Ok(Vec::new()) } else { Err(self.invalid(&format!("is not enforced by this server. {remedy}"))) }
    }

    fn allows_all_redrives(&self) -> bool {
        let policy = serde_json::from_str::<Value>(self.value).unwrap_or_default();
        self.value.is_empty() || policy["redrivePermission"] == "allowAll"
    }

    fn redrive_policy(&self, queue: &str) -> Result<Vec<Setting>, SqsError> {
        if self.value.is_empty() {
            return Ok(no_redrive_policy());
        }
        let policy = serde_json::from_str::<Value>(self.value).unwrap_or_default();
        let Some(arn) = policy["deadLetterTargetArn"].as_str() else {
            return Err(SqsError::invalid("RedrivePolicy must be a JSON object with a deadLetterTargetArn"));
        };
        let target = queue_in_arn("deadLetterTargetArn", arn)?;
        if is_fifo(&target) != is_fifo(queue) {
            return Err(SqsError::invalid("a queue and its dead-letter queue must both be FIFO or both be standard"));
        }
        let count = match &policy["maxReceiveCount"] {
            Value::Null => Some(RECEIVE_COUNT_DEFAULT),
            Value::String(text) => text.trim().parse().ok(),
            other => other.as_u64(),
        };
        let Some(count) = count.filter(|count| (1..=RECEIVE_COUNT_MAX).contains(count)) else {
            return Err(SqsError::invalid(format!("maxReceiveCount must be between 1 and {RECEIVE_COUNT_MAX}")));
        };
        Ok(vec![Setting::DeadLetter(Some(target)), Setting::MaxAttempts(count)])
    }

    fn settings(&self, queue: &str) -> Result<Vec<Setting>, SqsError> {
        let fifo = is_fifo(queue);
        let setting = match self.name {
            "VisibilityTimeout" => match self.number(0..=LEASE_SECONDS_MAX)? {
                0 => Setting::ZeroLease,
                seconds => Setting::LeaseSeconds(seconds),
            },
            "MessageRetentionPeriod" => Setting::RetentionSeconds(self.number(60..=RETENTION_SECONDS_MAX)?),
            "DelaySeconds" => Setting::DelaySeconds(self.number(0..=DELAY_SECONDS_MAX)?),
            "ReceiveMessageWaitTimeSeconds" => Setting::WaitSeconds(self.number(0..=WAIT_SECONDS_MAX)?),
            "MaximumMessageSize" => {
                let bytes = self.number(1_024..=MESSAGE_BYTES_MAX as u64)?;
                Setting::MessageBytesMax((bytes < MESSAGE_BYTES_MAX as u64).then_some(bytes))
            }
            "RedrivePolicy" => return self.redrive_policy(queue),
            "FifoQueue" if self.flag()? == fifo => return Ok(Vec::new()),
            "FifoQueue" if fifo => return Err(self.invalid("cannot be changed")),
            "ContentBasedDeduplication" if fifo || !self.flag()? => Setting::ContentBasedDedup(self.flag()?),
            "DeduplicationScope" if fifo => Setting::DedupPerGroup(self.parse_choice("messageGroup", "queue")?),
            "FifoThroughputLimit" if fifo => {
                Setting::ThroughputPerGroup(self.parse_choice("perMessageGroupId", "perQueue")?)
            }
            "Policy" => return self.unenforced(self.value.is_empty(), NO_POLICY),
            "RedriveAllowPolicy" => {
                self.unenforced(self.allows_all_redrives(), NO_REDRIVE_POLICY)?;
                Setting::AllowsAllRedrives(!self.value.is_empty())
            }
            "KmsMasterKeyId" => return self.unenforced(self.value.is_empty(), NO_KMS),
            "SqsManagedSseEnabled" => return self.unenforced(!self.flag()?, NO_SSE),
            // It means nothing without a KMS key, and provisioning tools send it by default.
            "KmsDataKeyReusePeriodSeconds" => Setting::KeyReuseSeconds(Some(self.number(60..=86_400)?)),
            name => return Err(unknown(name)),
        };
        Ok(vec![setting])
    }
}

pub(super) fn parse(queue: &str, attributes: &BTreeMap<String, String>) -> Result<Vec<Setting>, SqsError> {
    let mut settings = Vec::new();
    for (name, value) in attributes {
        let attribute = Attribute { name, value: value.trim() };
        settings.extend(attribute.settings(queue)?);
    }
    Ok(settings)
}

fn all(queue: &Description, region: &str) -> BTreeMap<&'static str, String> {
    let (settings, sqs) = (&queue.settings, &queue.settings.sqs);
    let numbers = [
        ("ApproximateNumberOfMessages", queue.ready),
        ("ApproximateNumberOfMessagesNotVisible", queue.leased),
        ("ApproximateNumberOfMessagesDelayed", queue.delayed),
        ("CreatedTimestamp", queue.created_at / 1_000),
        ("LastModifiedTimestamp", queue.modified_at.max(queue.created_at) / 1_000),
        ("VisibilityTimeout", if sqs.zero_lease { 0 } else { settings.lease_seconds }),
        ("MaximumMessageSize", sqs.message_bytes_max.unwrap_or(MESSAGE_BYTES_MAX as u64)),
        ("MessageRetentionPeriod", settings.retention_seconds),
        ("DelaySeconds", settings.delay_seconds),
        ("ReceiveMessageWaitTimeSeconds", sqs.wait_seconds),
    ];
    let mut attributes = BTreeMap::from(numbers.map(|(name, number)| (name, number.to_string())));
    attributes.insert("QueueArn", queue_arn(region, &queue.name));
    attributes.insert("SqsManagedSseEnabled", false.to_string());
    if sqs.allows_all_redrives {
        attributes.insert("RedriveAllowPolicy", json!({ "redrivePermission": "allowAll" }).to_string());
    }
    if let Some(seconds) = sqs.key_reuse_seconds {
        attributes.insert("KmsDataKeyReusePeriodSeconds", seconds.to_string());
    }
    if let Some(target) = &settings.dead_letter {
        let arn = queue_arn(region, target);
        let policy = json!({ "deadLetterTargetArn": arn, "maxReceiveCount": settings.max_attempts });
        attributes.insert("RedrivePolicy", policy.to_string());
    }
    if is_fifo(&queue.name) {
        let scope = if sqs.dedup_per_group { "messageGroup" } else { "queue" };
        let limit = if sqs.throughput_per_group { "perMessageGroupId" } else { "perQueue" };
        attributes.insert("FifoQueue", settings.ordered.to_string());
        attributes.insert("ContentBasedDeduplication", sqs.content_based_dedup.to_string());
        attributes.insert("DeduplicationScope", scope.to_owned());
        attributes.insert("FifoThroughputLimit", limit.to_owned());
    }
    attributes
}

/// The attributes with these names.
pub(super) fn describe(
    queue: &Description,
    names: &[String],
    region: &str,
) -> Result<BTreeMap<&'static str, String>, SqsError> {
    let mut attributes = all(queue, region);
    let is_known = |name: &str| {
        name == "All" || attributes.contains_key(name) || FIFO_ONLY.contains(&name) || OPTIONAL.contains(&name)
    };
    if let Some(name) = names.iter().find(|name| !is_known(name)) {
        return Err(unknown(name));
    }
    attributes.retain(|attribute, _| names.iter().any(|name| name == "All" || name == attribute));
    Ok(attributes)
}
