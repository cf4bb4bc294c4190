//! A strict CBOR decoder that accepts only the canonical encoding, with a lenient mode for imported records.

use super::{DEPTH_MAX, DataError, INTEGER_MAX, Map, Value};
use crate::cid::{CID_BYTES, Cid};
use bytes::Bytes;

const LINK_TAG: u64 = 42;
const FALSE: u8 = 20;
const TRUE: u8 = 21;
const NULL: u8 = 22;
const UNDEFINED: u8 = 0xf7;
const FLOAT_64: u8 = 0xfb;

/// A CBOR major type and its argument.
#[derive(Debug, Clone, Copy)]
struct Head {
    kind: u8,
    number: u64,
}

/// A pull decoder over CBOR bytes.
#[derive(Debug, Clone)]
pub struct Decoder {
    bytes: Bytes,
    at: usize,
    is_lenient: bool,
}

/// One decoded item: a scalar, or the length of a list or map.
#[derive(Debug)]
pub(super) enum Item {
    Null,
    Bool(bool),
    Integer(i64),
    /// A string, not yet validated as UTF-8.
    Text(Bytes),
    Bytes(Bytes),
    Link(Cid),
    List(u64),
    Map(u64),
    /// This and the following items occur only in lenient mode.
    Float(f64),
    LargeInteger(i128),
    OtherLink(Bytes),
}

impl Decoder {
    /// Starts at the first byte.
    #[must_use]
    pub fn new(bytes: Bytes) -> Self {
        Self { bytes, at: 0, is_lenient: false }
    }

    pub(super) fn lenient(bytes: Bytes) -> Self {
        Self { bytes, at: 0, is_lenient: true }
    }

    /// The number of unread bytes.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// Ends decoding.
    /// # Errors
    /// `Trailing` if bytes remain.
    pub fn finish(self) -> Result<(), DataError> {
        if self.remaining() == 0 { Ok(()) } else { Err(DataError::Trailing(self.remaining())) }
    }

    fn take(&mut self, count: u64) -> Result<Bytes, DataError> {
        if count > self.remaining() as u64 {
            return Err(DataError::Short);
        }
        let end = self.at + count as usize;
        let taken = self.bytes.slice(self.at..end);
        self.at = end;
        Ok(taken)
    }

    fn head(&mut self) -> Result<Head, DataError> {
        let first = *self.bytes.get(self.at).ok_or(DataError::Short)?;
        let (kind, short) = (first >> 5, first & 31);
        let width = match short {
            0..24 => 0,
            24..28 => 1 << (short - 24),
            _ => return Err(DataError::NotMinimal),
        };
        let end = self.at + 1 + width;
        let long = self.bytes.get(self.at + 1..end).ok_or(DataError::Short)?;
        let number = long.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let number = if width == 0 { u64::from(short) } else { number };
        // The minimal-length rule does not apply to simple values and floats.
        if kind != 7 && super::head_bytes(number) != width + 1 {
            return Err(DataError::NotMinimal);
        }
        if kind == 7 && width > 0 {
            return Err(DataError::Unsupported);
        }
        self.at = end;
        Ok(Head { kind, number })
    }

    fn expect(&mut self, kind: u8, what: &'static str) -> Result<u64, DataError> {
        let head = self.head()?;
        if head.kind == kind { Ok(head.number) } else { Err(DataError::Expected(what)) }
    }

    /// Reads a map header and returns the number of entries.
    /// # Errors
    /// [`DataError`].
    pub fn map(&mut self) -> Result<u64, DataError> {
        self.expect(5, "a map")
    }

    /// Reads a list header and returns the number of items.
    /// # Errors
    /// [`DataError`].
    pub fn list(&mut self) -> Result<u64, DataError> {
        self.expect(4, "a list")
    }

    /// Reads the given map key.
    /// # Errors
    /// `Expected` if another key follows.
    pub fn key(&mut self, key: &'static str) -> Result<(), DataError> {
        let length = self.expect(3, "a key")?;
        if self.take(length)? == key.as_bytes() { Ok(()) } else { Err(DataError::Expected(key)) }
    }

    /// Reads a string.
    /// # Errors
    /// [`DataError`].
    pub fn text(&mut self) -> Result<String, DataError> {
        let length = self.expect(3, "text")?;
        text(&self.take(length)?)
    }

    /// Reads a byte string.
    /// # Errors
    /// [`DataError`].
    pub fn bytes(&mut self) -> Result<Bytes, DataError> {
        let length = self.expect(2, "bytes")?;
        self.take(length)
    }

    /// Reads a non-negative integer.
    /// # Errors
    /// [`DataError`].
    pub fn unsigned(&mut self) -> Result<u64, DataError> {
        let number = self.expect(0, "a number")?;
        if number > INTEGER_MAX as u64 { Err(DataError::Range) } else { Ok(number) }
    }

    /// Reads a link.
    /// # Errors
    /// [`DataError`].
    pub fn link(&mut self) -> Result<Cid, DataError> {
        if self.expect(6, "a link")? != LINK_TAG {
            return Err(DataError::Unsupported);
        }
        self.link_of()
    }

    fn link_of(&mut self) -> Result<Cid, DataError> {
        let bytes = self.bytes()?;
        match bytes.split_first() {
            Some((0, cid)) if cid.len() == CID_BYTES => Ok(Cid::from_bytes(cid)?),
            _ => Err(DataError::Link(crate::cid::CidError::Length)),
        }
    }

    /// Reads a link, or `None` for null.
    /// # Errors
    /// [`DataError`].
    pub fn optional_link(&mut self) -> Result<Option<Cid>, DataError> {
        if self.bytes.get(self.at) == Some(&(7 << 5 | NULL)) {
            self.at += 1;
            return Ok(None);
        }
        self.link().map(Some)
    }

    /// Reads any value.
    /// # Errors
    /// [`DataError`].
    pub fn value(&mut self) -> Result<Value, DataError> {
        self.nested(0)
    }

    /// Reads the next item.
    pub(super) fn item(&mut self) -> Result<Item, DataError> {
        let start = self.at;
        match self.strict_item() {
            Err(error) if self.is_lenient => {
                self.at = start;
                self.lenient_item().ok_or(error)
            }
            item => item,
        }
    }

    /// Reads what DAG-CBOR libraries write but the data model forbids.
    fn lenient_item(&mut self) -> Option<Item> {
        match *self.bytes.get(self.at)? {
            UNDEFINED => self.take(1).ok().map(|_| Item::Null),
            FLOAT_64 => Some(Item::Float(f64::from_be_bytes(*self.take(9).ok()?.last_chunk()?))),
            _ => match self.head().ok()? {
                Head { kind: 0, number } => Some(Item::LargeInteger(number.into())),
                Head { kind: 1, number } => Some(Item::LargeInteger(-1 - i128::from(number))),
                Head { kind: 6, number: LINK_TAG } => {
                    let bytes = self.bytes().ok()?;
                    let is_cid = matches!(bytes[..], [0, 1, _, _, _, ..])
                        || bytes.len() == 35 && bytes.starts_with(&[0, 0x12, 32]);
                    is_cid.then(|| Item::OtherLink(bytes.slice(1..)))
                }
                _ => None,
            },
        }
    }

    fn strict_item(&mut self) -> Result<Item, DataError> {
        let Head { kind, number } = self.head()?;
        match kind {
            0 | 1 if number > INTEGER_MAX as u64 - u64::from(kind) => Err(DataError::Range),
            0 => Ok(Item::Integer(number as i64)),
            1 => Ok(Item::Integer(-1 - number as i64)),
            2 => self.take(number).map(Item::Bytes),
            3 => self.take(number).map(Item::Text),
            4 => Ok(Item::List(number)),
            5 => Ok(Item::Map(number)),
            6 if number == LINK_TAG => self.link_of().map(Item::Link),
            7 if number == u64::from(FALSE) => Ok(Item::Bool(false)),
            7 if number == u64::from(TRUE) => Ok(Item::Bool(true)),
            7 if number == u64::from(NULL) => Ok(Item::Null),
            _ => Err(DataError::Unsupported),
        }
    }

    fn nested(&mut self, depth: usize) -> Result<Value, DataError> {
        match self.item()? {
            Item::Null | Item::Float(_) | Item::LargeInteger(_) | Item::OtherLink(_) => Ok(Value::Null),
            Item::Bool(value) => Ok(Value::Bool(value)),
            Item::Integer(value) => Ok(Value::Integer(value)),
            Item::Text(bytes) => text(&bytes).map(Value::Text),
            Item::Bytes(bytes) => Ok(Value::Bytes(bytes)),
            Item::Link(cid) => Ok(Value::Link(cid)),
            Item::List(_) | Item::Map(_) if depth == DEPTH_MAX => Err(DataError::Depth),
            Item::List(count) => self.values(count, depth + 1),
            Item::Map(count) => self.entries(count, depth + 1),
        }
    }

    /// Limits preallocation by the remaining input, since a declared length cannot be trusted.
    fn capacity_for(&self, count: u64) -> usize {
        count.min(self.remaining() as u64) as usize
    }

    fn values(&mut self, count: u64, depth: usize) -> Result<Value, DataError> {
        let mut values = Vec::with_capacity(self.capacity_for(count).min(64));
        for _ in 0..count {
            values.push(self.nested(depth)?);
        }
        Ok(Value::List(values))
    }

    fn entries(&mut self, count: u64, depth: usize) -> Result<Value, DataError> {
        let mut map = Map::new();
        let mut unsorted = Vec::new();
        for _ in 0..count {
            let head = self.head()?;
            if head.kind != 3 {
                return Err(DataError::Keys);
            }
            let key = text(&self.take(head.number)?)?;
            let value = self.nested(depth)?;
            if self.is_lenient {
                unsorted.push((key, value));
            } else if !map.push(key, value) {
                return Err(DataError::Keys);
            }
        }
        if self.is_lenient {
            map = Map::from_entries(unsorted).ok_or(DataError::Keys)?;
        }
        Ok(Value::Map(map))
    }
}

fn text(bytes: &[u8]) -> Result<String, DataError> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| DataError::Utf8)
}

/// Decodes one value that spans all of `bytes`.
/// # Errors
/// The first [`DataError`].
pub fn decode(bytes: Bytes) -> Result<Value, DataError> {
    let mut decoder = Decoder::new(bytes);
    let value = decoder.value()?;
    decoder.finish()?;
    Ok(value)
}

/// Decodes a record that another server stored, to inspect it. Keys may be in any order. Floats, large integers and
/// links with other codecs or hash functions become [`Value::Null`], so the result must not be encoded again.
/// # Errors
/// The bytes are not DAG-CBOR.
pub fn decode_lenient(bytes: Bytes) -> Result<Value, DataError> {
    let mut decoder = Decoder::lenient(bytes);
    let value = decoder.value()?;
    decoder.finish()?;
    Ok(value)
}
