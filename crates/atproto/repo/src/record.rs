//! The rules that every record must follow, regardless of its lexicon.
//!
//! Source: atproto data model specification, "blob Type" and "Important considerations"; Lexicon specification, "$type".

use crate::data::{Map, Value};
use thiserror::Error;

/// Why a value is not a valid record.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RecordError {
    /// It is not a map.
    #[error("a record must be an object")]
    NoMap,
    /// Its `$type` is missing or does not match the collection.
    #[error("the record's $type must be {0}")]
    Type(String),
    /// A nested `$type` is not a non-empty string.
    #[error("$type must be a non-empty string")]
    InnerType,
    /// A blob reference is malformed.
    #[error("a blob must have ref, mimeType and size, and no other fields")]
    Blob,
}

/// Checks that a value is a valid record of the collection.
/// # Errors
/// [`RecordError`].
pub fn check(value: &Value, collection: &str) -> Result<(), RecordError> {
    let Value::Map(map) = value else { return Err(RecordError::NoMap) };
    match map.get("$type") {
        Some(Value::Text(kind)) if kind == collection => check_inside(value),
        _ => Err(RecordError::Type(collection.to_owned())),
    }
}

/// Checks all nested `$type` fields and blob references.
/// # Errors
/// `InnerType` or `Blob`.
pub fn check_inside(value: &Value) -> Result<(), RecordError> {
    match value {
        Value::List(values) => values.iter().try_for_each(check_inside),
        Value::Map(map) => {
            match map.get("$type") {
                Some(Value::Text(kind)) if kind == "blob" => check_blob(map)?,
                Some(Value::Text(kind)) if !kind.is_empty() => {}
                Some(_) => return Err(RecordError::InnerType),
                None => {}
            }
            map.iter().try_for_each(|(_, value)| check_inside(value))
        }
        _ => Ok(()),
    }
}

/// A stored blob always has a raw CID. Other codecs are still accepted here, because other servers' repositories and
/// the published test vectors contain them.
fn check_blob(map: &Map) -> Result<(), RecordError> {
    let reference = matches!(map.get("ref"), Some(Value::Link(_)));
    let mime_type = matches!(map.get("mimeType"), Some(Value::Text(text)) if !text.is_empty());
    let size = matches!(map.get("size"), Some(Value::Integer(size)) if *size >= 0);
    if reference && mime_type && size && map.len() == 4 { Ok(()) } else { Err(RecordError::Blob) }
}
