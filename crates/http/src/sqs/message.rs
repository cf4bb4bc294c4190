//! Checks a message against SQS's rules, and computes the digests that SDKs verify.

use super::error::{ErrorCode, SqsError};
use super::xml;
use crate::queues::input;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use data_encoding::HEXLOWER;
use highwater_queue::limits::{LABEL_CHARS_MAX, MESSAGE_BYTES_MAX};
use highwater_queue::message::{SqsContent, TypedValue};
use highwater_queue::{Content, Message};
use md5::Md5;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub(super) const TRACE_HEADER: &str = "AWSTraceHeader";
pub(super) const DELAY_SECONDS_MAX: u64 = 900;
const ATTRIBUTES_MAX: usize = 10;
/// The length limit of an attribute's name, and of its type.
const NAME_BYTES_MAX: usize = 256;
/// The trace header does not count towards the size of a message.
pub(super) const TRACE_HEADER_BYTES_MAX: usize = 1_024;

/// The parameters of `SendMessage`, or an entry of `SendMessageBatch`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct NewMessage {
    pub queue_url: Option<String>,
    pub id: Option<String>,
    message_body: Option<String>,
    delay_seconds: Option<i64>,
    #[serde(default, deserialize_with = "input::attributes")]
    message_attributes: BTreeMap<String, NewAttribute>,
    #[serde(default, deserialize_with = "input::attributes")]
    message_system_attributes: BTreeMap<String, NewAttribute>,
    message_deduplication_id: Option<String>,
    pub message_group_id: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NewAttribute {
    data_type: Option<String>,
    string_value: Option<String>,
    binary_value: Option<String>,
}

/// Checks an optional integer parameter.
pub(super) fn in_range(name: &str, value: Option<i64>, range: RangeInclusive<u64>) -> Result<Option<u64>, SqsError> {
    let Some(value) = value else { return Ok(None) };
    match u64::try_from(value) {
        Ok(value) if range.contains(&value) => Ok(Some(value)),
        _ => Err(SqsError::invalid(format!("{name} must be between {} and {}", range.start(), range.end()))),
    }
}

/// Checks a group ID, a deduplication ID or a receive attempt ID.
pub(super) fn check_label(name: &str, label: Option<&str>) -> Result<(), SqsError> {
    let Some(label) = label else { return Ok(()) };
    if (1..=LABEL_CHARS_MAX).contains(&label.len()) && label.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(());
    }
    Err(SqsError::invalid(format!("{name} must be 1 to {LABEL_CHARS_MAX} ASCII letters, digits or punctuation marks")))
}

/// SQS allows the characters of XML 1.0.
fn check_characters(code: ErrorCode, what: &str, text: &str) -> Result<(), SqsError> {
    let Some(found) = text.chars().find(|c| !xml::is_allowed(*c)) else { return Ok(()) };
    let message = format!("{what} contains U+{:04X}, which SQS does not allow", u32::from(found));
    Err(SqsError::new(code, message))
}

fn check_attribute_name(name: &str) -> Result<(), SqsError> {
    let is_word = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || c == '_' || c == '-');
    if name.len() > NAME_BYTES_MAX || !name.split('.').all(is_word) {
        return Err(SqsError::invalid(format!(
            "the attribute name {name:.80} must be up to {NAME_BYTES_MAX} bytes of letters, digits, '_' and '-', with single dots between them"
        )));
    }
    let (first_word, _) = name.split_once('.').unwrap_or_default();
    if first_word.eq_ignore_ascii_case("aws") || first_word.eq_ignore_ascii_case("amazon") {
        return Err(SqsError::invalid(format!("the attribute name {name} has a reserved prefix")));
    }
    Ok(())
}

impl NewAttribute {
    fn size(&self) -> usize {
        let length = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        let binary = self.binary_value.as_ref().map_or(0, |text| text.trim_end_matches('=').len() * 3 / 4);
        length(&self.data_type) + length(&self.string_value) + binary
    }

    fn decode(self, name: &str) -> Result<TypedValue, SqsError> {
        let invalid = |problem: &str| SqsError::invalid(format!("the attribute {name} {problem}"));
        let data_type = self.data_type.unwrap_or_default();
        if data_type.len() > NAME_BYTES_MAX {
            return Err(invalid("has a type of more than 256 bytes"));
        }
        check_characters(ErrorCode::InvalidParameterValue, "an attribute's type", &data_type)?;
        let base_type = data_type.split('.').next().unwrap_or_default();
        let value = match (base_type, self.string_value, self.binary_value) {
            ("Number", Some(text), None) if !text.parse::<f64>().is_ok_and(f64::is_finite) => {
                return Err(invalid("is not a number"));
            }
            ("String" | "Number", Some(text), None) => {
                check_characters(ErrorCode::InvalidParameterValue, "an attribute's value", &text)?;
                text.into_bytes()
            }
            ("Binary", None, Some(text)) => STANDARD.decode(text).map_err(|_| invalid("is not valid base64"))?,
            ("String" | "Number", ..) => return Err(invalid("must have a StringValue and no other")),
            ("Binary", ..) => return Err(invalid("must have a BinaryValue and no other")),
            _ => return Err(invalid("must have the type String, Number or Binary, with an optional .label")),
        };
        if value.is_empty() {
            return Err(invalid("must not be empty"));
        }
        Ok(TypedValue { data_type, value: value.into() })
    }
}

fn decode_attributes(given: BTreeMap<String, NewAttribute>) -> Result<BTreeMap<String, TypedValue>, SqsError> {
    if given.len() > ATTRIBUTES_MAX {
        return Err(SqsError::invalid(format!("a message has at most {ATTRIBUTES_MAX} attributes")));
    }
    let mut attributes = BTreeMap::new();
    for (name, attribute) in given {
        check_attribute_name(&name)?;
        let value = attribute.decode(&name)?;
        attributes.insert(name, value);
    }
    Ok(attributes)
}

fn decode_trace_header(mut given: BTreeMap<String, NewAttribute>) -> Result<Option<String>, SqsError> {
    let header = given.remove(TRACE_HEADER);
    if !given.is_empty() {
        return Err(SqsError::invalid(format!("the only system attribute that can be sent is {TRACE_HEADER}")));
    }
    let Some(header) = header else { return Ok(None) };
    let header = header.decode(TRACE_HEADER)?;
    if header.data_type != "String" || header.value.len() > TRACE_HEADER_BYTES_MAX {
        let message = format!("{TRACE_HEADER} must be a String of at most {TRACE_HEADER_BYTES_MAX} bytes");
        return Err(SqsError::invalid(message));
    }
    Ok(Some(String::from_utf8_lossy(&header.value).into_owned()))
}

impl NewMessage {
    /// Bytes of the body and the attributes, as the size limits count them.
    pub fn size(&self) -> usize {
        let attributes: usize = self.message_attributes.iter().map(|(name, value)| name.len() + value.size()).sum();
        self.message_body.as_ref().map_or(0, String::len) + attributes
    }

    /// The message without its time and sender.
    pub fn decode(self, fifo: bool) -> Result<Message, SqsError> {
        if self.size() > MESSAGE_BYTES_MAX {
            return Err(SqsError::invalid(format!("the message must be at most {MESSAGE_BYTES_MAX} bytes")));
        }
        let body = self.message_body.filter(|body| !body.is_empty()).ok_or_else(|| SqsError::missing("MessageBody"))?;
        check_characters(ErrorCode::InvalidMessageContents, "the message body", &body)?;
        let mut delay_seconds = in_range("DelaySeconds", self.delay_seconds, 0..=DELAY_SECONDS_MAX)?;
        let (group, mut key) = (self.message_group_id, self.message_deduplication_id);
        check_label("MessageGroupId", group.as_deref())?;
        check_label("MessageDeduplicationId", key.as_deref())?;
        let key_from_body = fifo && key.is_none();
        if fifo {
            if group.is_none() {
                return Err(SqsError::missing("MessageGroupId"));
            }
            if delay_seconds.is_some_and(|seconds| seconds > 0) {
                return Err(SqsError::invalid("DelaySeconds applies to a whole FIFO queue, not to one message"));
            }
            delay_seconds = None;
        } else if key.is_some() {
            return Err(SqsError::invalid("MessageDeduplicationId applies only to FIFO queues"));
        }
        if key_from_body {
            key = Some(HEXLOWER.encode(&Sha256::digest(&body)));
        }
        let sqs = SqsContent {
            attributes: decode_attributes(self.message_attributes)?,
            trace_header: decode_trace_header(self.message_system_attributes)?,
            sender_id: None,
            key_from_body,
        };
        let content = Content { key, group, body: body.into(), sqs: Some(Box::new(sqs)), ..Content::default() };
        Ok(Message { content, delay_ms: delay_seconds.map(|seconds| seconds * 1_000), ttl_seconds: None })
    }
}

pub(super) fn string_value(text: String) -> TypedValue {
    TypedValue { data_type: "String".to_owned(), value: text.into() }
}

pub(super) fn body_digest(body: &[u8]) -> String {
    HEXLOWER.encode(&Md5::digest(body))
}

/// `MD5OfMessageAttributes`: each name, type and value with its length, in the order of the names.
pub(super) fn attributes_digest(attributes: &BTreeMap<String, TypedValue>) -> String {
    fn put(out: &mut Vec<u8>, bytes: &[u8]) {
        out.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
        out.extend_from_slice(bytes);
    }
    let mut encoded = Vec::new();
    for (name, typed) in attributes {
        put(&mut encoded, name.as_bytes());
        put(&mut encoded, typed.data_type.as_bytes());
        encoded.push(if typed.data_type.starts_with("Binary") { 2 } else { 1 });
        put(&mut encoded, &typed.value);
    }
    body_digest(&encoded)
}
