//! Formats and parses SQS identifiers: queue URLs, ARNs, message IDs and receipt handles.

use super::error::{ErrorCode, SqsError};
use crate::auth::RequestHead;
use data_encoding::HEXLOWER;
use highwater_base::Millis;
use std::fmt;

/// The account number in every URL and ARN. The key selects the real account.
pub(super) const ACCOUNT_NUMBER: &str = "000000000000";

pub(super) fn is_fifo(queue: &str) -> bool {
    queue.ends_with(".fifo")
}

pub(super) fn queue_url(head: &RequestHead, queue: &str) -> String {
    let path = format!("/{ACCOUNT_NUMBER}/{queue}");
    head.url(&path).unwrap_or(path)
}

pub(super) fn queue_in_url(url: &str) -> &str {
    url.trim().trim_end_matches('/').rsplit('/').next().unwrap_or_default()
}

pub(super) fn queue_arn(region: &str, queue: &str) -> String {
    format!("arn:aws:sqs:{region}:{ACCOUNT_NUMBER}:{queue}")
}

pub(super) fn queue_in_arn(parameter: &str, arn: &str) -> Result<String, SqsError> {
    match Vec::from_iter(arn.trim().splitn(7, ':'))[..] {
        ["arn", _, "sqs", _, _, queue] if !queue.is_empty() => Ok(queue.to_owned()),
        _ => Err(SqsError::invalid(format!("{parameter} must be the ARN of a queue"))),
    }
}

/// A message's SQS ID. It is a UUID, since some clients parse it. A duplicate gets the same UUID as the original,
/// because it has the same `id` and dedup key.
pub(super) fn message_id(id: u64, key: Option<&str>, sent_at: Millis) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&id.to_le_bytes());
    match key {
        Some(key) => hasher.update(key.as_bytes()),
        None => hasher.update(&sent_at.0.to_le_bytes()),
    };
    let mut bytes = *hasher.finalize().as_bytes();
    // The version and variant bits of a random UUID.
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    [0..4, 4..6, 6..8, 8..10, 10..16].map(|part| HEXLOWER.encode(&bytes[part])).join("-")
}

/// A FIFO sequence number, padded to a fixed width so that text and numeric order agree.
pub(super) fn sequence_number(id: u64) -> String {
    format!("{id:020}")
}

/// Identifies a queue in a receipt handle, so that a delete on the wrong queue does not look as if its message is gone.
pub(super) fn queue_tag(queue: &str) -> u32 {
    u32::from_le_bytes(blake3::hash(queue.as_bytes()).as_bytes().as_chunks().0[0])
}

/// A lease token, with what identifies its message once a restart or a failover has ended the lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReceiptHandle {
    pub token: String,
    pub id: u64,
    /// Distinguishes messages with the same ID, which is reused after a restore or lost writes.
    pub sent_at: Millis,
    /// Absent from the handles of a cluster that has nodes of an earlier release.
    pub queue_tag: Option<u32>,
}

impl ReceiptHandle {
    pub fn parse(text: &str, queue: &str) -> Result<Self, SqsError> {
        let parse = || {
            let mut parts = text.trim().splitn(4, '_');
            let id = u64::from_str_radix(parts.next()?, 16).ok()?;
            let sent_at = Millis(u64::from_str_radix(parts.next()?, 16).ok()?);
            let token = parts.next().filter(|token| (1..=128).contains(&token.len()))?.to_owned();
            let queue_tag = parts.next().map(|tag| u32::from_str_radix(tag, 16)).transpose().ok()?;
            Some(Self { token, id, sent_at, queue_tag })
        };
        let handle = parse().filter(|handle| handle.queue_tag.is_none_or(|tag| tag == queue_tag(queue)));
        handle.ok_or_else(|| {
            SqsError::new(ErrorCode::ReceiptHandleIsInvalid, "this is not a receipt handle of this queue")
        })
    }
}

impl fmt::Display for ReceiptHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}_{:x}_{}", self.id, self.sent_at.0, self.token)?;
        self.queue_tag.map_or(Ok(()), |tag| write!(f, "_{tag:x}"))
    }
}
