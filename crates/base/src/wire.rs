//! The encoding of serde types in peer messages and cluster metadata: the postcard wire format.
//!
//! The format is positional. Reordering the fields or variants of an encoded type changes it.

use crate::codec::DecodeError;
use postcard::DeserializerError;
use postcard::ser_flavors::Flavor;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::convert::Infallible;

/// Encodes `value` after `prefix`.
/// # Panics
/// If the type serializes a sequence of unknown length.
#[must_use]
pub fn encode<T: Serialize + ?Sized>(prefix: &[u8], value: &T) -> Vec<u8> {
    let mut buffer = Vec::with_capacity(prefix.len() + 512);
    buffer.extend_from_slice(prefix);
    encode_into(&mut buffer, value);
    buffer
}

/// Appends the encoding of `value` to `buffer`.
/// # Panics
/// As [`encode`].
pub fn encode_into<T: Serialize + ?Sized>(buffer: &mut Vec<u8>, value: &T) {
    postcard::serialize_with_flavor(value, Buffer(buffer)).expect("every encoded sequence has a length");
}

/// Encodes a value that holds many byte strings. It is measured first, because a growing buffer would copy them again.
/// # Panics
/// As [`encode`].
#[must_use]
pub fn encode_exact<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    let mut buffer = Vec::with_capacity(postcard::serialized_size(value).unwrap_or(0));
    encode_into(&mut buffer, value);
    buffer
}

/// Decodes exactly one value.
/// # Errors
/// `Short`, `Trailing` or `Invalid`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    match decode_prefix(bytes)? {
        (value, []) => Ok(value),
        (_, rest) => Err(DecodeError::Trailing(rest.len())),
    }
}

/// Decodes one value, and returns it with the bytes after it.
/// # Errors
/// `Short` or `Invalid`.
pub fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    match postcard::take_from_bytes(bytes) {
        Ok(decoded) => Ok(decoded),
        Err(DeserializerError::Decode(postcard::DecodeError::Pop(_))) => Err(DecodeError::Short),
        Err(_) => Err(DecodeError::Invalid("value")),
    }
}

struct Buffer<'a>(&'a mut Vec<u8>);

impl Flavor for Buffer<'_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        match bytes {
            // Most numbers and lengths take one byte, which needs no `memcpy`.
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

/// For `#[serde(with)]` on `Bytes` and `Vec<u8>` fields: copies them as one block.
pub mod bytes {
    use serde::{Deserialize as _, Deserializer, Serializer};

    /// Writes a byte string.
    /// # Errors
    /// The serializer's.
    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    /// Reads a byte string.
    /// # Errors
    /// The deserializer's.
    pub fn deserialize<'de, D: Deserializer<'de>, T: From<Vec<u8>>>(deserializer: D) -> Result<T, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|bytes| bytes.to_vec().into())
    }
}
