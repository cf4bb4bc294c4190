//! Cuts a checkpoint down to some of its objects, so that a restore of one of them copies little else.

use super::source::Changes;
use super::writer::end_position;
use crate::index::memory::{self, Cursor};
use crate::index::{self, Head, Identity};
use crate::names;
use bytes::Bytes;
use highwater_base::OwnerId;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

/// What an excerpt keeps of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Wanted {
    /// Nothing.
    Nothing,
    /// Its state, but none of its bytes.
    State,
    /// Its state and its bytes.
    All,
}

/// A store with some objects of another. Their bytes stay where they are in its data files.
#[derive(Debug)]
#[non_exhaustive]
pub struct Excerpt {
    /// The name of the index file, which replaces the original one.
    pub index_name: String,
    /// Its contents.
    pub index: Vec<u8>,
    /// The positions that it needs of each data file, in order. It also needs their headers.
    pub needed: BTreeMap<String, Vec<Range<u64>>>,
}

/// The name and the bytes of the index of a store without objects, which is all of that store.
/// # Errors
/// `meta` is too large for an index.
pub fn empty_index(owner: OwnerId, meta: Bytes, applied: u64) -> io::Result<(String, Vec<u8>)> {
    let identity = Identity { owner, generation: 1 };
    let mut cursor = Cursor { identity, checkpoint: 0, end: 0, base_bytes: 0, deltas: 0 };
    let index = memory::encode(&mut cursor, &[], &Head { applied, meta, file_next: 1 })?;
    Ok((index::file_name(identity.generation), index))
}

impl Changes {
    /// `wanted` receives each object's key and state.
    /// # Errors
    /// A record is too large for an index.
    /// # Panics
    /// If this is not a whole index.
    pub fn excerpt(self, wanted: &dyn Fn(u64, &Bytes) -> Wanted) -> io::Result<Excerpt> {
        assert!(self.is_whole, "an excerpt is cut from a whole index");
        let mut records = Vec::new();
        let mut needed = BTreeMap::<String, Vec<Range<u64>>>::new();
        for (key, mut entry) in self.objects.into_iter().filter_map(|(key, change)| Some((key, change?.entry))) {
            match wanted(key, &entry.state) {
                Wanted::Nothing => continue,
                Wanted::State => entry.extents.clear(),
                Wanted::All => {}
            }
            for extent in &entry.extents {
                needed
                    .entry(names::file_name(extent.file))
                    .or_default()
                    .push(extent.position.into()..end_position(extent));
            }
            records.extend(entry.records(key));
        }
        for ranges in needed.values_mut() {
            ranges.sort_by_key(|range| range.start);
            let mut joined = Vec::<Range<u64>>::new();
            for range in ranges.drain(..) {
                match joined.last_mut() {
                    Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
                    _ => joined.push(range),
                }
            }
            *ranges = joined;
        }
        let mut cursor = Cursor { end: 0, base_bytes: 0, deltas: 0, ..self.cursor };
        let index = memory::encode(&mut cursor, &records, &self.head)?;
        Ok(Excerpt { index_name: index::file_name(cursor.identity.generation), index, needed })
    }
}
