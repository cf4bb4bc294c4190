//! Stored records: streams, snapshot parts and names. See `docs/formats/stream-command.md`.
//!
//! A stream is stored under its object key, which cannot be derived from its path. A *name* record is the index between
//! them. Its key is a hash of the path, and it lists the streams with that hash, normally one.

use crate::command::take_postcard;
use crate::fork::Phase;
use crate::state::{self, Extras, Stream};
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_base::wire;

/// The only supported encoding version.
const VERSION: u16 = 3;

const KIND_STREAM: u8 = 1;
const KIND_PART: u8 = 2;
const KIND_NAME: u8 = 3;
/// A stream that is a fork or has forks.
const KIND_LINKED: u8 = 4;
/// A stream that has chunks, or holds them for forks.
const KIND_CHUNKED: u8 = 5;
/// A database's stream whose owner has stated its epoch.
const KIND_OWNED: u8 = 6;
/// A stream that has or had a retention policy.
const KIND_RETAINED: u8 = 7;

/// The bit that distinguishes name keys from object keys.
const NAME: u64 = 1 << 63;

/// A stored record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Record {
    Stream(Box<Stream>),
    /// A staged or snapshot part, with its stream's object.
    Part(u64),
    /// The objects of the streams with this name key, in ascending order.
    Name(Vec<u64>),
}

/// The name key of a path. It uses different bytes of the BLAKE3 hash than the choice of group does.
pub(crate) fn name_key(path: &str) -> u64 {
    let hash = blake3::hash(path.as_bytes());
    let second = hash.as_bytes()[8..16].try_into().expect("a hash has 32 bytes");
    NAME | u64::from_le_bytes(second)
}

/// Whether a key is a name's.
pub(crate) fn is_name(key: u64) -> bool {
    key & NAME != 0
}

/// The keys that a name record refers to, so that one disk request can load a stream by path. Empty for other records.
#[must_use]
pub fn links(key: u64, record: &Bytes) -> Vec<u64> {
    match is_name(key).then(|| Record::decode(key, record.clone())) {
        Some(Ok(Record::Name(objects))) => objects,
        _ => Vec::new(),
    }
}

/// Whether a record is that of a database which clients can read.
#[must_use]
pub fn is_live_database(key: u64, record: &Bytes) -> bool {
    let is_live = |stream: &Stream| stream.is_database() && stream.phase() == Phase::Live;
    matches!(Record::decode(key, record.clone()), Ok(Record::Stream(stream)) if is_live(&stream))
}

fn record_writer(kind: u8) -> Writer {
    let mut w = Writer::with_capacity(if kind == KIND_STREAM { 128 } else { 16 });
    w.u16(VERSION).u8(kind);
    w
}

pub(crate) fn encode_stream(stream: &Stream) -> Bytes {
    let (kind, prefix) = match (stream.lineage(), stream.chunks(), stream.stated_epoch()) {
        (lineage, chunks, _) if let Some(retention) = stream.retention() => {
            (KIND_RETAINED, Some(wire::encode(&[], &(lineage, chunks, retention))))
        }
        (lineage, chunks, Some(epoch)) => (KIND_OWNED, Some(wire::encode(&[], &(lineage, chunks, epoch)))),
        (lineage, Some(chunks), None) => (KIND_CHUNKED, Some(wire::encode(&[], &(lineage, chunks)))),
        (Some(lineage), None, None) => (KIND_LINKED, Some(wire::encode(&[], lineage))),
        (None, None, None) => (KIND_STREAM, None),
    };
    let mut w = record_writer(kind);
    if let Some(prefix) = prefix {
        w.bytes(&prefix);
    }
    state::encode(&mut w, stream);
    w.into_vec().into()
}

pub(crate) fn encode_part(stream: u64) -> Bytes {
    let mut w = record_writer(KIND_PART);
    w.u64(stream);
    w.into_vec().into()
}

pub(crate) fn encode_name(objects: &[u64]) -> Bytes {
    let mut w = record_writer(KIND_NAME);
    w.u32(u32::try_from(objects.len()).expect("streams of one name are far below 2^32"));
    for object in objects {
        w.u64(*object);
    }
    w.into_vec().into()
}

impl Record {
    /// Decodes the record stored under `key`.
    pub fn decode(key: u64, record: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(record);
        let version = r.u16()?;
        if version != VERSION {
            return Err(DecodeError::Version(version));
        }
        let kind = r.u8()?;
        let decoded = match kind {
            KIND_STREAM => Self::Stream(Box::new(state::decode(&mut r, Extras::default())?)),
            KIND_LINKED => {
                let lineage = take_postcard(&mut r)?;
                Self::Stream(Box::new(state::decode(&mut r, Extras { lineage: Some(lineage), ..Extras::default() })?))
            }
            KIND_CHUNKED => {
                let (lineage, chunks) = take_postcard(&mut r)?;
                Self::Stream(Box::new(state::decode(
                    &mut r,
                    Extras { lineage, chunks: Some(chunks), ..Extras::default() },
                )?))
            }
            KIND_OWNED => {
                let (lineage, chunks, epoch) = take_postcard(&mut r)?;
                let prefix = Extras { lineage, chunks, stated_epoch: Some(epoch), ..Extras::default() };
                Self::Stream(Box::new(state::decode(&mut r, prefix)?))
            }
            KIND_RETAINED => {
                let (lineage, chunks, retention) = take_postcard(&mut r)?;
                let prefix = Extras { lineage, chunks, retention: Some(retention), ..Extras::default() };
                Self::Stream(Box::new(state::decode(&mut r, prefix)?))
            }
            KIND_PART => Self::Part(r.u64()?),
            KIND_NAME => Self::Name(take_objects(&mut r)?),
            _ => return Err(DecodeError::Invalid("record kind")),
        };
        r.finish()?;
        if is_name(key) == (kind == KIND_NAME) { Ok(decoded) } else { Err(DecodeError::Invalid("key")) }
    }
}

fn take_objects(r: &mut Reader) -> Result<Vec<u64>, DecodeError> {
    let mut objects = Vec::new();
    for _ in 0..r.u32()? {
        let object = r.u64()?;
        if objects.last().is_some_and(|last| *last >= object) {
            return Err(DecodeError::Invalid("object order"));
        }
        objects.push(object);
    }
    if objects.is_empty() { Err(DecodeError::Invalid("name")) } else { Ok(objects) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_key_is_stable() {
        // This value is part of the format. A different hash would not find existing streams.
        assert_eq!(["a", "bucket/stream"].map(name_key), [11_740_536_209_257_356_690, 12_338_929_528_840_676_090]);
    }

    #[test]
    fn golden_records_round_trip() {
        let (name, part): (&[u8], &[u8]) =
            (include_bytes!("../golden/name-v3.bin"), include_bytes!("../golden/part-v3.bin"));
        assert_eq!(Record::decode(NAME | 5, Bytes::from_static(name)), Ok(Record::Name(vec![3, 7])));
        assert_eq!(Record::decode(5, Bytes::from_static(part)), Ok(Record::Part(9)));
        assert_eq!((encode_name(&[3, 7]), encode_part(9)), (Bytes::from_static(name), Bytes::from_static(part)));
    }

    #[test]
    fn record_under_wrong_key_kind_is_rejected() {
        let (name, part) = (encode_name(&[3, 7]), encode_part(9));
        assert_eq!(Record::decode(NAME | 5, name.clone()), Ok(Record::Name(vec![3, 7])));
        assert_eq!(Record::decode(5, part.clone()), Ok(Record::Part(9)));
        assert_eq!(Record::decode(5, name.clone()), Err(DecodeError::Invalid("key")));
        assert_eq!(Record::decode(NAME | 5, part), Err(DecodeError::Invalid("key")));
        assert_eq!((links(NAME | 5, &name), links(5, &encode_part(9))), (vec![3, 7], vec![]));
    }

    #[test]
    fn name_must_list_distinct_streams() {
        for objects in [&[][..], &[7, 7], &[7, 3]] {
            assert!(Record::decode(NAME, encode_name(objects)).is_err(), "{objects:?}");
        }
        let name = encode_name(&[3, 7]);
        for cut in 0..name.len() {
            assert!(Record::decode(NAME, name.slice(..cut)).is_err(), "decoded although truncated at {cut}");
        }
    }
}
