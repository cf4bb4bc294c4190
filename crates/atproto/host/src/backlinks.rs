//! Finds an account's follows, blocks, likes and reposts by their subject.
//!
//! The account's index file lists the older records, and memory those written since. Both may list records that are
//! gone, so each match is checked against the tree.

use crate::index::short_hash;
use crate::index_file::Entry;
use bytes::Bytes;
use highwater_repo::{Cid, Codec, Tid, Value, data};
use std::collections::BTreeSet;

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

pub(crate) fn hash(collection: &str, subject: &str) -> u64 {
    short_hash(&Cid::of(Codec::Raw, format!("{collection} {subject}").as_bytes()))
}

/// The lexicons require TIDs as keys, so a record with another key is not indexed.
pub(crate) fn entry(path: &str, record: &Bytes) -> Option<Entry> {
    let (collection, rkey) = path.split_once('/')?;
    Some((hash(collection, &subject(collection, record)?), rkey.parse::<Tid>().ok()?.bits()))
}

pub(crate) fn is_indexed(path: &str) -> bool {
    path.split_once('/').is_some_and(|(collection, _)| COLLECTIONS.contains(&collection))
}

/// The records that the index file lacks.
#[derive(Debug, Default)]
pub(crate) struct Backlinks {
    /// Where the range of that file ends, or 0 without a file. `None` until the first query.
    pub indexed_end: Option<u64>,
    pub entries: BTreeSet<Entry>,
}

impl Backlinks {
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    pub fn bytes(&self) -> u64 {
        self.entries.len() as u64 * ENTRY_BYTES
    }

    /// Adds a written record.
    pub fn add(&mut self, path: &str, record: &Bytes) {
        if self.indexed_end.is_some() {
            self.entries.extend(entry(path, record));
        }
    }

    /// Drops a candidate that turned out not to match.
    pub fn remove(&mut self, collection: &str, subject: &str, rkey: Tid) {
        self.entries.remove(&(hash(collection, subject), rkey.bits()));
    }
}
