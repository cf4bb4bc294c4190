//! Checks a value against a schema. Fields that the schema does not name are allowed.

use super::schema::{Definitions, Format, Object, Schema, Text};
use crate::data::Map;
use crate::{Tid, Value, cid, syntax};
use std::fmt::{Debug, Display};
use thiserror::Error;
use unicode_segmentation::UnicodeSegmentation as _;

/// Where and how a record violates its schema.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("record{path} {problem}")]
pub struct Invalid {
    path: String,
    problem: String,
}

impl Invalid {
    fn prefix_path(self, step: impl Display) -> Self {
        Self { path: format!("/{step}{}", self.path), ..self }
    }
}

type Checked = Result<(), Invalid>;

fn fail(problem: impl Into<String>) -> Checked {
    Err(Invalid { path: String::new(), problem: problem.into() })
}

pub(super) fn key(kind: &str, rkey: Option<&str>) -> Checked {
    let valid = match kind {
        "any" => true,
        "tid" => rkey.is_none_or(|rkey| rkey.parse::<Tid>().is_ok()),
        "nsid" => rkey.is_some_and(syntax::is_nsid),
        literal => literal.strip_prefix("literal:") == rkey,
    };
    if valid { Ok(()) } else { fail(format!("key must be of type {kind}")) }
}

pub(super) fn value(all: &Definitions, schema: &Schema, data: &Value) -> Checked {
    let is_blob = |map| type_of(map) == Some("blob");
    match (schema, data) {
        (Schema::Ref { r#ref }, _) => named(all, r#ref, data),
        (Schema::Record { record, .. }, _) => value(all, record, data),
        (Schema::Null, Value::Null) | (Schema::CidLink, Value::Link(_)) => Ok(()),
        (Schema::Boolean { r#const }, Value::Bool(flag)) => one_of(flag, r#const, &None),
        (Schema::Integer { minimum, maximum, r#enum, r#const }, Value::Integer(number)) => {
            one_of(number, r#const, r#enum).and_then(|()| between(*number, *minimum, *maximum, ""))
        }
        (Schema::String(rules), Value::Text(text)) => string(rules, text),
        (Schema::Bytes { min_length, max_length }, Value::Bytes(bytes)) => {
            between(bytes.len(), *min_length, *max_length, " bytes")
        }
        (Schema::Array { items, min_length, max_length }, Value::List(list)) => {
            between(list.len(), *min_length, *max_length, " items")?;
            list.iter()
                .enumerate()
                .try_for_each(|(at, item)| value(all, items, item).map_err(|error| error.prefix_path(at)))
        }
        (Schema::Blob { accept, max_size }, Value::Map(map)) if is_blob(map) => blob(map, accept.as_deref(), *max_size),
        (Schema::Unknown, Value::Map(map)) if !is_blob(map) => Ok(()),
        (Schema::Object(rules), Value::Map(map)) if !is_blob(map) => object(all, rules, map),
        (Schema::Union { refs, closed }, Value::Map(map)) if !is_blob(map) => {
            match type_of(map).map(|kind| kind.strip_suffix("#main").unwrap_or(kind)) {
                None => fail("must have a $type"),
                Some(kind) if refs.iter().any(|known| known == kind) => named(all, kind, data),
                Some(_) if *closed == Some(true) => fail(format!("must have one of the types {refs:?}")),
                Some(_) => Ok(()),
            }
        }
        (Schema::Null, _) => fail("must be null"),
        (Schema::Boolean { .. }, _) => fail("must be a boolean"),
        (Schema::Integer { .. }, _) => fail("must be an integer"),
        (Schema::String(_) | Schema::Token, _) => fail("must be a string"),
        (Schema::Bytes { .. }, _) => fail("must be bytes"),
        (Schema::CidLink, _) => fail("must be a CID link"),
        (Schema::Blob { .. }, _) => fail("must be a blob"),
        (Schema::Array { .. }, _) => fail("must be an array"),
        (Schema::Object(_) | Schema::Union { .. } | Schema::Unknown, _) => fail("must be an object"),
        (Schema::Endpoint, _) => fail("refers to a lexicon that describes no data"),
    }
}

fn type_of(map: &Map) -> Option<&str> {
    if let Some(Value::Text(kind)) = map.get("$type") { Some(kind) } else { None }
}

fn named(all: &Definitions, name: &str, data: &Value) -> Checked {
    match (all.get(name), data) {
        (Some(Schema::Token), Value::Text(text)) => one_of(&text.as_str(), &Some(name), &None),
        (Some(schema), _) => value(all, schema, data),
        (None, _) => fail(format!("needs the unknown lexicon {name}")),
    }
}

fn one_of<T: PartialEq + Debug>(found: &T, constant: &Option<T>, choices: &Option<Vec<T>>) -> Checked {
    match (constant, choices) {
        (Some(constant), _) if constant != found => fail(format!("must be {constant:?}")),
        (_, Some(choices)) if !choices.contains(found) => fail(format!("must be one of {choices:?}")),
        _ => Ok(()),
    }
}

fn between<T: PartialOrd + Display>(found: T, min: Option<T>, max: Option<T>, unit: &str) -> Checked {
    match (min, max) {
        (Some(min), _) if found < min => fail(format!("must be at least {min}{unit}, not {found}")),
        (_, Some(max)) if found > max => fail(format!("must be at most {max}{unit}, not {found}")),
        _ => Ok(()),
    }
}

fn object(all: &Definitions, rules: &Object, map: &Map) -> Checked {
    if let Some(missing) = rules.required.iter().find(|name| map.get(name).is_none()) {
        return fail(format!("must have the field {missing}"));
    }
    rules.properties.iter().try_for_each(|(name, schema)| match map.get(name) {
        None => Ok(()),
        Some(Value::Null) if rules.nullable.contains(name) => Ok(()),
        Some(field) => value(all, schema, field).map_err(|error| error.prefix_path(name)),
    })
}

fn blob(map: &Map, accept: Option<&[String]>, max_size: Option<i64>) -> Checked {
    let (Some(Value::Integer(size)), Some(Value::Text(kind))) = (map.get("size"), map.get("mimeType")) else {
        return fail("must be a blob");
    };
    let accepts =
        |pattern: &String| pattern.split_once('*').map_or(pattern == kind, |(start, _)| kind.starts_with(start));
    match accept {
        Some(accept) if !accept.iter().any(accepts) => fail(format!("must have one of the media types {accept:?}")),
        _ => between(*size, None, max_size, " bytes"),
    }
}

fn string(rules: &Text, text: &String) -> Checked {
    one_of(text, &rules.r#const, &rules.r#enum)?;
    between(text.len(), rules.min_length, rules.max_length, " bytes")?;
    // A grapheme has at least one character, so most text needs no segmentation.
    if rules.min_graphemes.is_some() || rules.max_graphemes.is_some_and(|max| text.chars().count() > max) {
        between(text.graphemes(true).count(), rules.min_graphemes, rules.max_graphemes, " graphemes")?;
    }
    let Some(format) = rules.format else { return Ok(()) };
    let (valid, expected) = match format {
        Format::AtIdentifier => (syntax::is_at_identifier(text), "a handle or DID"),
        Format::AtUri => (syntax::is_at_uri(text), "an AT URI"),
        Format::Cid => (cid::is_version_1(text), "a CID"),
        Format::Datetime => (syntax::is_datetime(text), "a datetime with a time zone, such as 2026-01-31T12:00:00Z"),
        Format::Did => (syntax::is_did(text), "a DID"),
        Format::Handle => (syntax::is_handle(text), "a handle"),
        Format::Language => (syntax::is_language_text(text), "a language tag"),
        Format::Nsid => (syntax::is_nsid(text), "an NSID"),
        Format::RecordKey => (syntax::is_record_key(text), "a record key"),
        Format::Tid => (text.parse::<Tid>().is_ok(), "a TID"),
        Format::Uri => (is_link(text), "a URI"),
    };
    if valid { Ok(()) } else { fail(format!("must be {expected}")) }
}

/// Wider than [`syntax::is_uri`]: clients store links as people type them, with capitals and non-ASCII paths.
fn is_link(text: &str) -> bool {
    let Some((scheme, rest)) = text.split_once(':') else { return false };
    text.len() <= 8_192
        && scheme.starts_with(|first: char| first.is_ascii_alphabetic())
        && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+.-".contains(&byte))
        && !rest.is_empty()
        && !rest.contains(|c: char| c.is_whitespace() || c.is_control())
}
