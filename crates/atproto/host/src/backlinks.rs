//! Finds an account's follows, blocks, likes and reposts by their subject.
//!
//! The index is a cache, built by reading a collection when it is first needed. It may list records that are gone, so
//! each match is checked against the tree.

use crate::error::ReadError;
use bytes::Bytes;
use highwater_repo::{Cid, Codec, Tid, Value, data};
use std::collections::{BTreeMap, BTreeSet};

const COLLECTIONS: [&str; 4] =
    ["app.bsky.feed.like", "app.bsky.feed.repost", "app.bsky.graph.block", "app.bsky.graph.follow"];
/// The memory of one entry, with its share of a B-tree node.
const ENTRY_BYTES: u64 = 28;

/// The DID or AT URI that a record is about, if its collection has one record per subject.
pub(crate) fn subject(collection: &str, record: &Bytes) -> Option<String> {
    if !COLLECTIONS.contains(&collection) {
        return None;
    }
    let Value::Map(record) = data::decode_lenient(record.clone()).ok()? else { return None };
    let subject = match record.get("subject")? {
        Value::Map(reference) => reference.get("uri")?,
        other => other,
    };
    let Value::Text(subject) = subject else { return None };
    Some(subject.clone())
}

fn hash(subject: &str) -> u64 {
    Cid::of(Codec::Raw, subject.as_bytes()).to_bytes().last_chunk().map_or(0, |tail| u64::from_le_bytes(*tail))
}

/// The lexicons require TIDs as keys, so a record with another key is not indexed.
fn entry(path: &str, record: &Bytes) -> Option<(u64, u64)> {
    let (collection, rkey) = path.split_once('/')?;
    Some((hash(&subject(collection, record)?), rkey.parse::<Tid>().ok()?.bits()))
}

/// For each indexed collection, pairs of a subject's hash and a record key.
#[derive(Debug, Default)]
pub(crate) struct Backlinks(BTreeMap<String, BTreeSet<(u64, u64)>>);

impl Backlinks {
    pub fn clear(&mut self) {
        self.0.clear();
    }

    pub fn bytes(&self) -> u64 {
        self.0.values().map(|entries| entries.len() as u64 * ENTRY_BYTES).sum()
    }

    /// Adds a written record, if its collection is indexed.
    pub fn add(&mut self, path: &str, record: &Bytes) {
        if let Some(entries) = path.split_once('/').and_then(|(collection, _)| self.0.get_mut(collection)) {
            entries.extend(entry(path, record));
        }
    }

    /// The keys of the records that may have this subject. `next_record` lists the collection, if it is not indexed yet.
    pub fn candidates(
        &mut self,
        collection: &str,
        subject: &str,
        mut next_record: impl FnMut() -> Result<Option<(String, Bytes)>, ReadError>,
    ) -> Result<Vec<Tid>, ReadError> {
        if !self.0.contains_key(collection) {
            let mut entries = BTreeSet::new();
            while let Some((path, record)) = next_record()? {
                entries.extend(entry(&path, &record));
            }
            self.0.insert(collection.to_owned(), entries);
        }
        let hash = hash(subject);
        Ok(self.0[collection]
            .range((hash, 0)..=(hash, u64::MAX))
            .filter_map(|(_, rkey)| Tid::from_bits(*rkey))
            .collect())
    }

    /// Drops a candidate that turned out not to match.
    pub fn remove(&mut self, collection: &str, subject: &str, rkey: Tid) {
        if let Some(entries) = self.0.get_mut(collection) {
            entries.remove(&(hash(subject), rkey.bits()));
        }
    }
}
