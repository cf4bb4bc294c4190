//! Named values that are stored for the whole server, such as invite codes and emailed tokens. Each may expire.

use crate::time::Micros;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use std::collections::BTreeMap;
use std::ops::Bound;

/// A restore deletes every value whose name starts with this, because it may have been spent after the backup.
pub const SINGLE_USE: &str = "once.";

/// A value to store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerValue {
    /// Its name.
    pub name: String,
    /// Its content. Empty bytes delete the value.
    pub bytes: Bytes,
    /// When it expires, if ever.
    pub expires: Option<Micros>,
}

impl ServerValue {
    fn is_live(&self, now: Micros) -> bool {
        self.expires.is_none_or(|expires| now < expires)
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.bytes(self.name.as_bytes()).bytes(&self.bytes).option(self.expires, |out, expires| {
            out.u64(expires.0);
        });
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { name: input.string()?, bytes: input.bytes()?, expires: input.option(Reader::u64)?.map(Micros) })
    }
}

/// All values of the server.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServerValues(BTreeMap<String, ServerValue>);

impl ServerValues {
    /// A value that has not expired.
    #[must_use]
    pub fn get(&self, name: &str, now: Micros) -> Option<&Bytes> {
        self.0.get(name).filter(|value| value.is_live(now)).map(|value| &value.bytes)
    }

    /// The unexpired values whose names start with `prefix`, in name order.
    pub fn with_prefix<'a>(&'a self, prefix: &'a str, now: Micros) -> impl Iterator<Item = &'a ServerValue> {
        let from = self.0.range::<str, _>((Bound::Included(prefix), Bound::Unbounded)).map(|(_, value)| value);
        from.take_while(move |value| value.name.starts_with(prefix)).filter(move |value| value.is_live(now))
    }

    /// Stores a value, and drops those that have expired.
    pub(crate) fn set(&mut self, value: &ServerValue, now: Micros) {
        self.0.retain(|name, other| *name != value.name && other.is_live(now));
        if !value.bytes.is_empty() {
            // A slice would keep the whole WAL buffer in memory.
            let bytes = Bytes::copy_from_slice(&value.bytes);
            self.0.insert(value.name.clone(), ServerValue { bytes, ..value.clone() });
        }
    }

    pub(crate) fn revoke_single_use(&mut self) {
        self.0.retain(|name, _| !name.starts_with(SINGLE_USE));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.u32(self.0.len() as u32);
        for value in self.0.values() {
            value.encode(out);
        }
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let mut values = BTreeMap::new();
        for _ in 0..input.u32()? {
            let value = ServerValue::decode(input)?;
            if values.last_key_value().is_some_and(|(last, _)| *last >= value.name) {
                return Err(DecodeError::Invalid("order of server values"));
            }
            values.insert(value.name.clone(), value);
        }
        if values.is_empty() { Err(DecodeError::Invalid("server values")) } else { Ok(Self(values)) }
    }
}
