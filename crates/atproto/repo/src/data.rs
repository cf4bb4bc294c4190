//! The AT Protocol data model and its canonical encoding.
//!
//! Source: atproto data model specification. The encoding is DRISL, a strict subset of CBOR.

mod decode;
mod encode;
mod json;

pub use decode::{Decoder, decode, decode_lenient};
pub use encode::{Encoder, encode, head_bytes};
pub use json::{Bounded, Encoded, TooLarge};

use crate::cid::{Cid, CidError};
use bytes::Bytes;
use std::cmp::Ordering;
use thiserror::Error;

/// The largest integer magnitude. Every client can represent it exactly.
pub const INTEGER_MAX: i64 = (1 << 53) - 1;

/// The nesting limit for lists and maps. It prevents stack overflow, and real records stay below ten.
pub const DEPTH_MAX: usize = 128;

/// A value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// Null.
    Null,
    /// True or false.
    Bool(bool),
    /// A signed integer of at most 53 bits.
    Integer(i64),
    /// A UTF-8 string.
    Text(String),
    /// A byte string.
    Bytes(Bytes),
    /// A list.
    List(Vec<Value>),
    /// A map with string keys.
    Map(Map),
    /// A link to another block.
    Link(Cid),
}

/// Why bytes are not a canonically encoded value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum DataError {
    /// The input is truncated.
    #[error("the CBOR value is truncated")]
    Short,
    /// Extra bytes follow the value.
    #[error("{0} bytes follow the value")]
    Trailing(usize),
    /// A length or number is indefinite or not minimally encoded.
    #[error("a length or number is not in its shortest form")]
    NotMinimal,
    /// A float, an undefined value, another tag, or a reserved type.
    #[error("floats, undefined values and tags other than CID links are not allowed")]
    Unsupported,
    /// An integer exceeds 53 bits.
    #[error("an integer's magnitude exceeds 2^53 - 1")]
    Range,
    /// A string is not UTF-8.
    #[error("text is not UTF-8")]
    Utf8,
    /// Map keys are not unique, sorted strings.
    #[error("map keys must be unique, sorted strings")]
    Keys,
    /// A link has an invalid CID.
    #[error("invalid CID in a link: {0}")]
    Link(#[from] CidError),
    /// Nesting exceeds [`DEPTH_MAX`].
    #[error("lists and maps are nested too deeply")]
    Depth,
    /// A different value was expected here.
    #[error("expected {0}")]
    Expected(&'static str),
}

/// The canonical order of map keys: by length, then bytewise.
pub(crate) fn compare_keys(one: &str, other: &str) -> Ordering {
    one.len().cmp(&other.len()).then_with(|| one.as_bytes().cmp(other.as_bytes()))
}

/// A map with unique keys in canonical order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Map(Vec<(String, Value)>);

impl Map {
    /// Creates an empty map.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds a map with one sort, because inserting each entry takes quadratic time. Returns `None` on a duplicate
    /// key.
    pub(crate) fn from_entries(mut entries: Vec<(String, Value)>) -> Option<Self> {
        entries.sort_unstable_by(|(one, _), (other, _)| compare_keys(one, other));
        let twice = entries.windows(2).any(|pair| pair[0].0 == pair[1].0);
        (!twice).then_some(Self(entries))
    }

    /// Inserts a value and returns the previous one. Use `collect` to insert many.
    pub fn insert(&mut self, key: impl Into<String>, value: Value) -> Option<Value> {
        let key = key.into();
        match self.0.binary_search_by(|(other, _)| compare_keys(other, &key)) {
            Ok(at) => Some(std::mem::replace(&mut self.0[at].1, value)),
            Err(at) => {
                self.0.insert(at, (key, value));
                None
            }
        }
    }

    /// Looks up a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Value> {
        let found = self.0.binary_search_by(|(other, _)| compare_keys(other, key));
        found.ok().map(|at| &self.0[at].1)
    }

    /// Iterates in key order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &Value)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value))
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the map is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Appends an entry. Returns `false` if its key is out of order.
    pub(crate) fn push(&mut self, key: String, value: Value) -> bool {
        let ordered = self.0.last().is_none_or(|(last, _)| compare_keys(last, &key).is_lt());
        if ordered {
            self.0.push((key, value));
        }
        ordered
    }
}

impl FromIterator<(String, Value)> for Map {
    /// For duplicate keys, the last value wins.
    fn from_iter<I: IntoIterator<Item = (String, Value)>>(values: I) -> Self {
        let mut entries: Vec<(String, Value)> = values.into_iter().collect();
        entries.sort_by(|(one, _), (other, _)| compare_keys(one, other));
        entries.dedup_by(|later, kept| {
            let same = later.0 == kept.0;
            if same {
                std::mem::swap(later, kept);
            }
            same
        });
        Self(entries)
    }
}

#[cfg(test)]
mod tests;
