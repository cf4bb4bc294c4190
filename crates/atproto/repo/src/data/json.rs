//! Values as JSON: links are `{"$link": …}`, bytes are `{"$bytes": …}`.
//!
//! Source: atproto data model specification, "JSON Representation".

mod parse;

pub use parse::{Bounded, TooLarge};

use super::decode::Item;
use super::{DEPTH_MAX, DataError, Decoder, Value};
use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use serde::ser::{Error, Serialize, SerializeMap, SerializeSeq, Serializer};
use std::cell::RefCell;

const LINK: &str = "$link";
const BYTES: &str = "$bytes";

/// Encodes without padding. Decoding accepts padding and non-zero trailing bits, as the published test vectors require.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_encode_padding(false)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => serializer.serialize_unit(),
            Self::Bool(value) => serializer.serialize_bool(*value),
            Self::Integer(value) => serializer.serialize_i64(*value),
            Self::Text(value) => serializer.serialize_str(value),
            Self::List(values) => serializer.collect_seq(values),
            Self::Map(map) => serializer.collect_map(map.iter()),
            Self::Bytes(value) => wrapped(serializer, BYTES, &BASE64.encode(value)),
            Self::Link(value) => wrapped(serializer, LINK, &value.to_string()),
        }
    }
}

fn wrapped<S: Serializer>(serializer: S, key: &str, text: &str) -> Result<S::Ok, S::Error> {
    let mut map = serializer.serialize_map(Some(1))?;
    map.serialize_entry(key, text)?;
    map.end()
}

/// A CBOR value that serializes to JSON without being decoded into memory, where it could be fifty times larger.
#[derive(Debug, Clone)]
pub struct Encoded(pub Bytes);

impl Serialize for Encoded {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let decoder = RefCell::new(Decoder::lenient(self.0.clone()));
        let serialized = Next { decoder: &decoder, depth: 0 }.serialize(serializer)?;
        decoder.into_inner().finish().map_err(S::Error::custom)?;
        Ok(serialized)
    }
}

/// The decoder's next value.
struct Next<'a> {
    decoder: &'a RefCell<Decoder>,
    /// The nesting depth.
    depth: usize,
}

impl Next<'_> {
    fn nested<E: Error>(&self) -> Result<Self, E> {
        if self.depth == DEPTH_MAX {
            return Err(E::custom(DataError::Depth));
        }
        Ok(Self { decoder: self.decoder, depth: self.depth + 1 })
    }
}

impl Serialize for Next<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let part = self.decoder.borrow_mut().item().map_err(S::Error::custom)?;
        match part {
            Item::Null => serializer.serialize_unit(),
            Item::Bool(value) => serializer.serialize_bool(value),
            Item::Integer(value) => serializer.serialize_i64(value),
            Item::Text(bytes) => serializer.serialize_str(text(&bytes)?),
            Item::Bytes(bytes) => wrapped(serializer, BYTES, &BASE64.encode(bytes)),
            Item::Link(cid) => wrapped(serializer, LINK, &cid.to_string()),
            Item::OtherLink(cid) => wrapped(serializer, LINK, &crate::cid::any_to_string(&cid)),
            Item::Float(value) => serializer.serialize_f64(value),
            Item::LargeInteger(value) => serializer.serialize_i128(value),
            Item::List(count) => {
                let (nested, mut list) = (self.nested()?, serializer.serialize_seq(None)?);
                (0..count).try_for_each(|_| list.serialize_element(&nested))?;
                list.end()
            }
            Item::Map(count) => {
                let (nested, mut map) = (self.nested()?, serializer.serialize_map(None)?);
                for _ in 0..count {
                    let key = self.decoder.borrow_mut().item().map_err(S::Error::custom)?;
                    let Item::Text(key) = key else { return Err(S::Error::custom(DataError::Keys)) };
                    map.serialize_entry(text(&key)?, &nested)?;
                }
                map.end()
            }
        }
    }
}

fn text<E: Error>(bytes: &[u8]) -> Result<&str, E> {
    std::str::from_utf8(bytes).map_err(|_| E::custom(DataError::Utf8))
}
