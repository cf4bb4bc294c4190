//! The deduplication keys of one queue, in pages that are stored and dropped as a whole.

use crate::message::Hash;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub(crate) const KEYS_PER_PAGE: usize = 256;

/// The record of a send with a dedup key: the hashes of its key and body, and the message's ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DedupKey {
    pub(crate) key: Hash,
    pub(crate) body: Hash,
    pub(crate) id: u64,
    /// Log time of the send; in a move of version 1, its age.
    pub(crate) at: u64,
}

/// A page's store object, and an index into the page.
pub(crate) type KeyPosition = (u64, usize);

#[derive(Debug, Default, Serialize)]
pub(crate) struct DedupKeys {
    /// Keys in the order of their sends, by store object.
    pub pages: BTreeMap<u64, Vec<DedupKey>>,
    /// The latest entry of each key.
    latest: BTreeMap<Hash, KeyPosition>,
}

impl DedupKeys {
    pub fn len(&self) -> usize {
        self.latest.len()
    }

    pub fn get(&self, key: &Hash) -> Option<&DedupKey> {
        let (object, index) = self.latest.get(key)?;
        Some(&self.pages[object][*index])
    }

    /// The newest page, if it has space for another key.
    pub fn open_page(&self) -> Option<u64> {
        let (object, keys) = self.pages.last_key_value()?;
        (keys.len() < KEYS_PER_PAGE).then_some(*object)
    }

    pub fn push(&mut self, object: u64, key: DedupKey) {
        let page = self.pages.entry(object).or_default();
        self.latest.insert(key.key, (object, page.len()));
        page.push(key);
    }

    pub fn remove_page(&mut self, object: u64) {
        for DedupKey { key, .. } in self.pages.remove(&object).unwrap_or_default() {
            // The key may have been used again since.
            if self.latest.get(&key).is_some_and(|(page, _)| *page == object) {
                self.latest.remove(&key);
            }
        }
    }

    /// The keys from a position on, each with its position.
    pub fn starting_at(&self, start: KeyPosition) -> impl Iterator<Item = (KeyPosition, &DedupKey)> {
        let pages = self.pages.range(start.0..);
        let keys = pages.flat_map(|(object, keys)| keys.iter().enumerate().map(|(index, key)| ((*object, index), key)));
        keys.skip_while(move |(position, _)| *position < start)
    }
}
