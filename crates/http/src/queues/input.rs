//! Parses the queue API's JSON bodies and query strings. Errors name the invalid field.

use super::problem::{Kind, Problem};
use highwater_queue::limits::{ATTRIBUTES_MAX, BATCH_MAX};
use serde::de::{DeserializeOwned, Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_path_to_error::{Path, Segment};
use std::collections::BTreeMap;
use std::fmt;

/// The largest body that is parsed into a tree, which takes many times its size.
const TREE_BYTES_MAX: usize = 2 << 20;

/// No parameters, or no response body.
#[derive(Deserialize, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Empty {}

/// Parses a JSON object. An empty body counts as `{}`.
pub(crate) fn json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Problem> {
    let bytes = match bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes).trim_ascii() {
        [] => b"{}",
        object @ [b'{', ..] => object,
        _ => return Err(Problem::new(Kind::InvalidRequest, "the request body must be a JSON object")),
    };
    serde_json::from_slice(bytes).or_else(|error| {
        // Tracking the path is slow, so only a second pass does it.
        let converted = with_integral_floats_converted(bytes, &error);
        let mut second_pass = serde_json::Deserializer::from_slice(converted.as_deref().unwrap_or(bytes));
        match serde_path_to_error::deserialize(&mut second_pass) {
            Ok(value) if converted.is_some() => Ok(value),
            second => Err(describe(&error, second.err(), converted.is_some())),
        }
    })
}

/// The body again, if `error` may go away once its integral floats are integers. This returns text and not the tree,
/// because each request type's parser is compiled again for each kind of input.
fn with_integral_floats_converted(bytes: &[u8], error: &serde_json::Error) -> Option<Vec<u8>> {
    if !error.to_string().starts_with("invalid type: floating point") || bytes.len() > TREE_BYTES_MAX {
        return None;
    }
    let mut tree = serde_json::from_slice(bytes).ok()?;
    convert_integral_floats(&mut tree);
    serde_json::to_vec(&tree).ok()
}

/// The problem with a body, from the errors of both passes.
fn describe(
    first: &serde_json::Error,
    second: Option<serde_path_to_error::Error<serde_json::Error>>,
    was_converted: bool,
) -> Problem {
    let located = match second {
        Some(located) if first.is_data() => located,
        _ => return Problem::new(Kind::InvalidRequest, format!("the request body is not valid JSON: {first}")),
    };
    let (error, message) = (located.inner(), located.inner().to_string());
    // A position in the converted text would mislead the client.
    let position = format!(" at line {} column {}", error.line(), error.column());
    let message = if was_converted { message.trim_end_matches(&position) } else { &message };
    locate(located.path(), message)
}

/// JSON Schema counts `30.0` as an integer, and Python writes a duration that way.
fn convert_integral_floats(value: &mut Value) {
    match value {
        Value::Array(items) => {
            for item in items {
                convert_integral_floats(item);
            }
        }
        Value::Object(fields) => {
            for field in fields.values_mut() {
                convert_integral_floats(field);
            }
        }
        Value::Number(number) if number.is_f64() => {
            let Some(float) = number.as_f64() else { return };
            let integer = float as i64;
            if integer as f64 == float {
                *number = integer.into();
            }
        }
        _ => {}
    }
}

pub(super) fn query<T: DeserializeOwned>(query: &str) -> Result<T, Problem> {
    let pairs = serde_urlencoded::Deserializer::new(form_urlencoded::parse(query.as_bytes()));
    serde_path_to_error::deserialize(pairs).map_err(|error| locate(error.path(), &error.inner().to_string()))
}

fn locate(segments: &Path, message: &str) -> Problem {
    // The path and the message may each quote megabytes of input.
    let short = |text: &str| String::from_iter(text.chars().take(400));
    let (path, message) = (short(&segments.to_string()), short(message));
    let named = message.strip_prefix("missing field `").or(message.strip_prefix("duplicate field `"));
    let field = match named.and_then(|rest| rest.split('`').next()) {
        Some(name) => format!("{path}.{name}"),
        None => path.clone(),
    };
    let field = field.trim_start_matches('.');
    let problem = Problem::new(Kind::InvalidRequest, format!("{field}: {message}")).at(field);
    match segments.iter().nth(1) {
        Some(Segment::Seq { index }) if path.starts_with("messages") => problem.item(*index),
        _ => problem,
    }
}

/// Distinguishes `null` from an absent field.
pub(super) fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

/// A visitor that fails once a list or map exceeds its entry limit, because parsed entries take many times the memory
/// of their text.
struct Bounded<T>(T);

pub(crate) fn batch<'de, T: Deserialize<'de>, D: Deserializer<'de>>(from: D) -> Result<Vec<T>, D::Error> {
    from.deserialize_seq(Bounded(Vec::new()))
}

pub(crate) fn attributes<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, T>, D::Error> {
    from.deserialize_map(Bounded(BTreeMap::new()))
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for Bounded<Vec<T>> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut entries: A) -> Result<Vec<T>, A::Error> {
        while self.0.len() <= BATCH_MAX {
            let Some(entry) = entries.next_element()? else { return Ok(self.0) };
            self.0.push(entry);
        }
        Err(A::Error::custom(format_args!("must have at most {BATCH_MAX} entries")))
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for Bounded<BTreeMap<String, T>> {
    type Value = BTreeMap<String, T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of attributes")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self::Value, A::Error> {
        while self.0.len() <= ATTRIBUTES_MAX {
            let Some((name, value)) = entries.next_entry()? else { return Ok(self.0) };
            self.0.insert(name, value);
        }
        Err(A::Error::custom(format_args!("must have at most {ATTRIBUTES_MAX} entries")))
    }
}
