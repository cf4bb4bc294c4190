//! Encodes, decodes and applies index records. A record is a change to one object, or the end of a checkpoint.

use crate::data;
use crate::extent::{self, FileExtent};
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use std::cmp::Ordering;

/// The most extents in one record, so that a huge object's records stay far below the block limit.
const EXTENTS_PER_RECORD_MAX: usize = 32 << 10;
const EXTENT_BYTES: usize = 24;

const CHECKPOINT: u8 = 1;
const OBJECT: u8 = 2;
const REMOVED: u8 = 3;

/// A checkpoint's metadata.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Head {
    /// The caller's position that the checkpoint covers.
    pub applied: u64,
    /// Opaque metadata of the caller.
    pub meta: Bytes,
    /// Number of the next data file.
    pub file_next: u32,
}

/// One record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Record {
    /// The end of a checkpoint.
    Checkpoint(Head),
    /// A change to an object: drop the bytes below `start_offset`, replace the extents from the first of `added`, and
    /// set the state if there is one.
    Object { key: u64, state: Option<Bytes>, start_offset: u64, added: Vec<FileExtent> },
    /// The object is gone.
    Removed { key: u64 },
}

impl Record {
    /// The key of its object.
    pub fn key(&self) -> Option<u64> {
        match self {
            Self::Checkpoint(_) => None,
            Self::Object { key, .. } | Self::Removed { key } => Some(*key),
        }
    }

    /// Appends the record.
    pub fn encode(&self, out: &mut Writer) {
        match self {
            Self::Checkpoint(head) => {
                out.u8(CHECKPOINT).u64(head.applied).u32(head.file_next).bytes(&head.meta);
            }
            Self::Removed { key } => {
                out.u8(REMOVED).u64(*key);
            }
            Self::Object { key, state, start_offset, added } => {
                out.u8(OBJECT).u64(*key).option(state.as_ref(), |out, state| {
                    out.bytes(state);
                });
                out.u64(*start_offset).u32(added.len() as u32);
                for extent in added {
                    out.u64(extent.start).u32(extent.length).u32(extent.file).u32(extent.position).u32(0);
                }
            }
        }
    }

    /// Bytes that [`Record::encode`] appends.
    pub fn encoded_bytes(&self) -> usize {
        match self {
            Self::Checkpoint(head) => 17 + head.meta.len(),
            Self::Removed { .. } => 9,
            Self::Object { state, added, .. } => {
                22 + state.as_ref().map_or(0, |state| 4 + state.len()) + added.len() * EXTENT_BYTES
            }
        }
    }

    /// Applies the record to its object.
    /// # Errors
    /// `Invalid` if it contradicts the earlier records.
    pub fn apply(self, entry: &mut Option<ObjectEntry>) -> Result<(), DecodeError> {
        match self {
            Self::Object { state, start_offset, added, .. } => {
                return entry.get_or_insert_default().apply(state, start_offset, &added);
            }
            Self::Removed { .. } => *entry = None,
            Self::Checkpoint(_) => {}
        }
        Ok(())
    }

    /// Whether the earlier records of its object make no difference.
    pub fn replaces_all(&self) -> bool {
        match self {
            Self::Object { state, added, .. } => state.is_some() && added.first().is_some_and(|first| first.start == 0),
            Self::Removed { .. } => true,
            Self::Checkpoint(_) => false,
        }
    }

    /// Decodes the records of one key in a block's body. The others are skipped, because decoding them dominates a lookup.
    /// # Errors
    /// As [`Self::decode`].
    pub fn find_all(mut body: &[u8], key: u64, mut each: impl FnMut(Self)) -> Result<(), DecodeError> {
        while body.first().is_some_and(|kind| *kind != CHECKPOINT) {
            let (found, record) = Self::split_off(&mut body).ok_or(DecodeError::Short)?;
            match found.cmp(&key) {
                Ordering::Less => {}
                // Copied, so that a state does not keep its whole block in memory.
                Ordering::Equal => each(Self::decode(&mut Reader::new(Bytes::copy_from_slice(record)))?),
                Ordering::Greater => break,
            }
        }
        Ok(())
    }

    fn split_off<'a>(body: &mut &'a [u8]) -> Option<(u64, &'a [u8])> {
        let count = |at: usize| Some(u32::from_le_bytes(*body.get(at..)?.first_chunk()?) as usize);
        let key = u64::from_le_bytes(*body.get(1..)?.first_chunk()?);
        let length = if body[0] == REMOVED {
            9
        } else {
            let state = if *body.get(9)? == 0 { 0 } else { 4 + count(10)? };
            22 + state + count(18 + state)? * EXTENT_BYTES
        };
        Some((key, body.split_off(..length)?))
    }

    /// Decodes the next record.
    /// # Errors
    /// If it is truncated or invalid.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        match reader.u8()? {
            CHECKPOINT => {
                let applied = reader.u64()?;
                let file_next = reader.u32()?;
                Ok(Self::Checkpoint(Head { applied, meta: reader.bytes()?, file_next }))
            }
            OBJECT => {
                let key = reader.u64()?;
                let state = reader.option(Reader::bytes)?;
                let start_offset = reader.u64()?;
                let count = reader.u32()? as usize;
                if count > reader.remaining() / EXTENT_BYTES {
                    return Err(DecodeError::Short);
                }
                let added = (0..count).map(|_| decode_extent(reader)).collect::<Result<_, _>>()?;
                Ok(Self::Object { key, state, start_offset, added })
            }
            REMOVED => Ok(Self::Removed { key: reader.u64()? }),
            _ => Err(DecodeError::Invalid("record kind")),
        }
    }
}

fn decode_extent(reader: &mut Reader) -> Result<FileExtent, DecodeError> {
    let start = reader.u64()?;
    let length = reader.u32()?;
    let extent = FileExtent { start, length, file: reader.u32()?, position: reader.u32()? };
    let file_end = u64::from(extent.position) + data::run_bytes(u64::from(length));
    let within_file = extent.position >= data::PAGE_BYTES && file_end <= u64::from(data::FILE_BYTES_MAX);
    let within_object = length > 0 && start.checked_add(u64::from(length)).is_some();
    if reader.u32()? != 0 || !within_file || !within_object {
        return Err(DecodeError::Invalid("extent"));
    }
    Ok(extent)
}

/// One object's entry in the index.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ObjectEntry {
    /// Opaque state of the caller; empty if none was stored.
    pub state: Bytes,
    /// In order. There are gaps only where a range was released.
    pub extents: Vec<FileExtent>,
}

/// Appends extents, which must follow the existing ones.
fn extend(extents: &mut Vec<FileExtent>, added: &[FileExtent]) -> Result<(), DecodeError> {
    for extent in added {
        if extents.last().is_some_and(|last| last.end() > extent.start) {
            return Err(DecodeError::Invalid("extents in order"));
        }
        extents.push(*extent);
    }
    Ok(())
}

impl ObjectEntry {
    /// Applies an object record.
    /// # Errors
    /// `Invalid` if it contradicts the existing extents.
    pub fn apply(&mut self, state: Option<Bytes>, start_offset: u64, added: &[FileExtent]) -> Result<(), DecodeError> {
        extent::release(&mut self.extents, start_offset, |_| ());
        if let Some(first) = added.first() {
            if self.extents.iter().any(|extent| extent.start < first.start && first.start < extent.end()) {
                return Err(DecodeError::Invalid("extents in order"));
            }
            extent::truncate(&mut self.extents, first.start);
            extend(&mut self.extents, added)?;
        }
        if let Some(state) = state {
            self.state = state;
        }
        Ok(())
    }

    /// The records that describe the whole object in a base, the full listing at the start of an index file.
    pub fn records(&self, key: u64) -> impl Iterator<Item = Record> + '_ {
        let first = &self.extents[..self.extents.len().min(EXTENTS_PER_RECORD_MAX)];
        let rest = self.extents[first.len()..].chunks(EXTENTS_PER_RECORD_MAX);
        let head = Record::Object { key, state: Some(self.state.clone()), start_offset: 0, added: first.to_vec() };
        let more = rest.map(move |chunk| Record::Object { key, state: None, start_offset: 0, added: chunk.to_vec() });
        std::iter::once(head).chain(more)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn extent(start: u64) -> FileExtent {
        FileExtent { start, length: 10, file: 1, position: 4096 }
    }

    #[test]
    fn record_round_trips() {
        let records = [
            Record::Checkpoint(Head { applied: 9, meta: Bytes::from_static(b"meta"), file_next: 4 }),
            Record::Object {
                key: 1,
                state: Some(Bytes::from_static(b"s")),
                start_offset: 1 << 40,
                added: vec![extent(0), extent(10)],
            },
            Record::Object { key: 1, state: None, start_offset: 0, added: vec![] },
            Record::Removed { key: 2 },
        ];
        let mut writer = Writer::new();
        for record in &records {
            let before = writer.len();
            record.encode(&mut writer);
            assert_eq!(writer.len() - before, record.encoded_bytes());
        }
        let mut reader = Reader::new(writer.into_vec().into());
        for record in &records {
            assert_eq!(Record::decode(&mut reader).as_ref(), Ok(record));
        }
        assert_eq!(reader.finish(), Ok(()));
    }

    #[test]
    fn huge_object_round_trips_through_several_records() {
        let extents = (0..70_000).map(|index| extent(index * 10)).collect();
        let entry = ObjectEntry { state: Bytes::from_static(b"state"), extents };
        let mut back = ObjectEntry::default();
        let records: Vec<_> = entry.records(5).collect();
        assert_eq!(records.len(), 3);
        for record in records {
            let Record::Object { state, start_offset, added, .. } = record else { panic!("an object") };
            back.apply(state, start_offset, &added).expect("in order");
        }
        assert_eq!(back, entry);
    }

    /// The rest of a released extent starts at a block boundary, where a relocated extent can replace it.
    #[test]
    fn partly_released_extent_can_be_relocated() {
        let whole = FileExtent { start: 100, length: 300_000, file: 1, position: 4096 };
        let mut left = vec![whole];
        extent::release(&mut left, 70_000, |_| ());
        let moved = FileExtent { file: 2, position: 4096, ..left[0] };
        let base = ObjectEntry { state: Bytes::from_static(b"state"), extents: vec![whole] };
        let mut entry = base.clone();
        assert_eq!((entry.apply(None, 70_000, &[moved]), &entry.extents[..]), (Ok(()), &[moved][..]));
        assert_eq!(entry.apply(None, 200_000, &[]), Ok(()));
        assert!({ base }.apply(None, 0, &[FileExtent { start: 5000, ..moved }]).is_err());
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic_the_decoder(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            Record::find_all(&bytes, u64::MAX, drop).ok();
            let mut reader = Reader::new(bytes.into());
            while reader.remaining() > 0 && Record::decode(&mut reader).is_ok() {}
        }
    }
}
