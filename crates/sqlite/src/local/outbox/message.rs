//! Checks the columns of an outbox row against the queue's limits, and encodes them for the queue API.

use super::schema::{Row, Sequence};
use crate::sys::ffi::SqlValue;
use highwater_api::messages::UNIQUE_KEY_ATTRIBUTE;
use highwater_client::queue::Body;
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use thiserror::Error;

/// Bytes of the bodies and attributes of one message, and of one batch.
pub const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Attributes of one message.
pub const ATTRIBUTES_MAX: usize = 16;
/// Characters of a dedup key, a group or an attribute name.
pub const LABEL_CHARS_MAX: usize = 128;
/// Bytes of a queue's name.
pub const NAME_BYTES_MAX: usize = 80;
/// The highest priority.
pub const PRIORITY_MAX: i64 = 9;
/// The longest delay and time to live: 14 days.
pub const SECONDS_MAX: i64 = 1_209_600;

/// JSON escapes can make a text six times as long. Longer attributes are rejected without being parsed.
const ATTRIBUTES_JSON_BYTES_MAX: usize = 7 * MESSAGE_BYTES_MAX;

/// A column that no queue would accept.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("invalid_message: {0}")]
pub struct Invalid(pub String);

/// `queue`, `key`, `group`, `priority`, `delay_seconds`, `not_before` in Unix seconds, `ttl_seconds`, `attributes`
/// and `body`.
pub type Columns<'a> = [SqlValue<'a>; 9];

/// A valid message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message<'a> {
    key: Option<&'a str>,
    group: Option<&'a str>,
    priority: Option<i64>,
    delay_seconds: Option<i64>,
    not_before: Option<i64>,
    ttl_seconds: Option<i64>,
    attributes: BTreeMap<String, String>,
    body: &'a [u8],
    binary: bool,
}

/// A message as the queue API takes it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Encoded<'a> {
    #[serde(flatten)]
    body: Body,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delay_seconds: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    not_before: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_seconds: Option<i64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    attributes: &'a BTreeMap<String, String>,
    origin: Origin<'a>,
}

#[derive(Serialize)]
struct Origin<'a> {
    source: &'a str,
    sequence: Sequence,
}

impl<'a> Message<'a> {
    /// Checks a row's columns.
    /// # Errors
    /// The column at fault, and what it must be.
    pub fn parse(columns: Columns<'a>) -> Result<Self, Invalid> {
        let [queue, key, group, priority, delay_seconds, not_before, ttl_seconds, attributes, body] = columns;
        check_queue(queue)?;
        let (body, binary) = match body {
            SqlValue::Blob(bytes) => (bytes, true),
            SqlValue::Text(bytes) if str::from_utf8(bytes).is_ok() => (bytes, false),
            _ => return Err(invalid("body must be UTF-8 text or a blob")),
        };
        let delay_seconds = match delay_seconds {
            SqlValue::Real(seconds) if seconds > 0.0 => SqlValue::Integer(seconds.ceil() as i64),
            other => other,
        };
        let not_before = match not_before {
            SqlValue::Null => None,
            SqlValue::Integer(seconds) => Some(seconds),
            _ => return Err(invalid("not_before must be Unix seconds, or a time such as '2026-03-01 14:30:00' (UTC)")),
        };
        let message = Self {
            key: label("key", key)?,
            group: label("group", group)?,
            priority: number("priority", priority, 0..=PRIORITY_MAX)?,
            delay_seconds: number("delay_seconds", delay_seconds, 0..=SECONDS_MAX)?,
            not_before,
            ttl_seconds: number("ttl_seconds", ttl_seconds, 1..=SECONDS_MAX)?,
            attributes: parse_attributes(attributes)?,
            body,
            binary,
        };
        if message.delay_seconds.is_some() && message.not_before.is_some() {
            return Err(invalid("not_before cannot be combined with delay_seconds"));
        }
        let size = message.size();
        if size > MESSAGE_BYTES_MAX {
            return Err(invalid(format!("body and attributes must be at most {MESSAGE_BYTES_MAX} bytes, not {size}")));
        }
        Ok(message)
    }

    /// Checks what depends on the time of the insert.
    /// # Errors
    /// `not_before` is too far ahead.
    pub fn check_due(&self, now_seconds: i64) -> Result<(), Invalid> {
        if self.not_before.is_some_and(|due| due > now_seconds + SECONDS_MAX) {
            return Err(invalid("not_before must be at most 14 days ahead"));
        }
        Ok(())
    }

    /// Bytes of the body and the attributes, as the queue counts them.
    #[must_use]
    pub fn size(&self) -> usize {
        let attributes: usize = self.attributes.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.body.len() + attributes
    }

    /// Whether it has a dedup key or a unique key.
    pub(crate) fn has_key(&self) -> bool {
        self.key.is_some() || self.attributes.contains_key(UNIQUE_KEY_ATTRIBUTE)
    }

    /// An element of a batch request. `not_before` is that column in RFC 3339.
    #[must_use]
    pub fn encode(&self, row: &Row, not_before: Option<&str>) -> serde_json::Value {
        serde_json::json!(self.encoded(row, not_before))
    }

    /// Like [`Self::encode`], as text.
    pub(crate) fn append_json(&self, row: &Row, not_before: Option<&str>, out: &mut Vec<u8>) {
        serde_json::to_writer(out, &self.encoded(row, not_before)).expect("its maps have string keys");
    }

    fn encoded<'b>(&'b self, row: &'b Row, not_before: Option<&'b str>) -> Encoded<'b> {
        Encoded {
            body: if self.binary { Body::binary(self.body) } else { Body::new(self.body) },
            key: self.key,
            group: self.group,
            priority: self.priority,
            delay_seconds: self.delay_seconds,
            not_before,
            ttl_seconds: self.ttl_seconds,
            attributes: &self.attributes,
            origin: Origin { source: &row.stamp.source, sequence: row.sequence() },
        }
    }
}

fn invalid(text: impl Into<String>) -> Invalid {
    Invalid(text.into())
}

fn check_queue(queue: SqlValue<'_>) -> Result<(), Invalid> {
    let name = queue.text().unwrap_or_default();
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('.') && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(invalid(format!("queue must be 1 to {NAME_BYTES_MAX} letters, digits, '_', '-' or '.', without a dot first")))
}

fn is_label(text: &str) -> bool {
    (1..=LABEL_CHARS_MAX).contains(&text.chars().take(LABEL_CHARS_MAX + 1).count())
}

fn label<'a>(column: &str, value: SqlValue<'a>) -> Result<Option<&'a str>, Invalid> {
    match value.text() {
        Some(text) if is_label(text) => Ok(Some(text)),
        None if value == SqlValue::Null => Ok(None),
        _ => Err(invalid(format!("{column} must be text of 1 to {LABEL_CHARS_MAX} characters"))),
    }
}

fn number(column: &str, value: SqlValue<'_>, range: RangeInclusive<i64>) -> Result<Option<i64>, Invalid> {
    match value {
        SqlValue::Null => Ok(None),
        SqlValue::Integer(number) if range.contains(&number) => Ok(Some(number)),
        _ => Err(invalid(format!("{column} must be a whole number from {} to {}", range.start(), range.end()))),
    }
}

fn parse_attributes(value: SqlValue<'_>) -> Result<BTreeMap<String, String>, Invalid> {
    if value == SqlValue::Null {
        return Ok(BTreeMap::new());
    }
    let text = value.text().unwrap_or_default();
    if text.len() > ATTRIBUTES_JSON_BYTES_MAX {
        return Err(invalid(format!("body and attributes must be at most {MESSAGE_BYTES_MAX} bytes")));
    }
    let attributes: BTreeMap<String, String> =
        serde_json::from_str(text).map_err(|_| invalid("attributes must be a JSON object of strings, as text"))?;
    if attributes.len() > ATTRIBUTES_MAX || !attributes.keys().all(|name| is_label(name)) {
        let text = format!("attributes must have at most {ATTRIBUTES_MAX} names, of 1 to {LABEL_CHARS_MAX} characters");
        return Err(invalid(text));
    }
    Ok(attributes)
}
