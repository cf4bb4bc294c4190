//! The deduplication keys, dropped messages and retired outbox sources of one queue, in pages that are stored and
//! removed as a whole.

use crate::format::{Version, since_6};
use crate::garbage::Garbage;
use crate::hashing::Hash;
use crate::merging::CommitTag;
use crate::message::Sequence;
use highwater_base::codec::DecodeError;
use highwater_base::wire;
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
    #[serde(with = "since_6")]
    pub(crate) commit: CommitTag,
}

/// A page of a queue's keys in a checkpoint. Their commits come last, and only if one is set, so that an upgrade
/// rewrites no page.
pub(crate) fn encode_key_page(version: Version, queue: u64, keys: &[DedupKey]) -> Vec<u8> {
    let mut bytes = version.min(Version::Five).encode(&[], &(queue, keys));
    if keys.iter().any(|key| key.commit != CommitTag::DIRECT) {
        wire::encode_into(&mut bytes, &Vec::from_iter(keys.iter().map(|key| key.commit)));
    }
    bytes
}

pub(crate) fn decode_key_page(version: Version, bytes: &[u8]) -> Result<(u64, Vec<DedupKey>), DecodeError> {
    if version < Version::Six {
        return version.decode(bytes);
    }
    let ((queue, mut keys), rest): ((u64, Vec<DedupKey>), _) = Version::Five.scope(|| wire::decode_prefix(bytes))?;
    if !rest.is_empty() {
        let commits: Vec<CommitTag> = wire::decode(rest)?;
        if commits.len() != keys.len() {
            return Err(DecodeError::Invalid("dedup keys"));
        }
        for (key, commit) in keys.iter_mut().zip(commits) {
            key.commit = commit;
        }
    }
    Ok((queue, keys))
}

/// The watermark of an outbox source that has been idle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RetiredSource {
    pub source: Hash,
    pub sequence: Sequence,
}

/// Which of 64 consecutive messages have left their queue without an ack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DroppedIds {
    /// The first public ID, divided by 64.
    pub block: u64,
    pub bits: u64,
    /// Log time of the last change.
    pub at: u64,
}

impl DroppedIds {
    /// The block of a public ID, and its bit there.
    pub fn locate(id: u64) -> (u64, u64) {
        (id / 64, 1 << (id % 64))
    }

    pub fn key_of(block: u64) -> Hash {
        u128::from(block).to_be_bytes()
    }
}

/// An entry of [`Pages`].
pub(crate) trait Entry {
    fn key(&self) -> Hash;
}

impl Entry for DedupKey {
    fn key(&self) -> Hash {
        self.key
    }
}

impl Entry for DroppedIds {
    fn key(&self) -> Hash {
        Self::key_of(self.block)
    }
}

impl Entry for RetiredSource {
    fn key(&self) -> Hash {
        self.source
    }
}

/// A page's store object, and an index into the page.
pub(crate) type KeyPosition = (u64, usize);

/// A [`KeyPosition`] in nine bytes.
type PackedPosition = ([u8; 8], u8);

const _: () = assert!(KEYS_PER_PAGE <= 1 << u8::BITS);

fn pack((object, index): KeyPosition) -> PackedPosition {
    (object.to_le_bytes(), index as u8)
}

#[derive(Debug, Serialize)]
pub(crate) struct Pages<T> {
    /// Entries in the order in which they were added, by store object.
    pub pages: BTreeMap<u64, Vec<T>>,
    /// The latest entry of each key.
    latest: BTreeMap<Hash, PackedPosition>,
}

impl<T> Default for Pages<T> {
    fn default() -> Self {
        Self { pages: BTreeMap::new(), latest: BTreeMap::new() }
    }
}

impl<T: Entry> Pages<T> {
    pub fn len(&self) -> usize {
        self.latest.len()
    }

    pub fn get(&self, key: &Hash) -> Option<&T> {
        let (object, index) = self.latest.get(key)?;
        Some(&self.pages[&u64::from_le_bytes(*object)][usize::from(*index)])
    }

    /// The newest page, if it has space for another key.
    pub fn open_page(&self) -> Option<u64> {
        let (object, keys) = self.pages.last_key_value()?;
        (keys.len() < KEYS_PER_PAGE).then_some(*object)
    }

    /// A key's entry and its page, if that is the newest page.
    pub fn in_newest_page(&mut self, key: &Hash) -> Option<(u64, &mut T)> {
        let (object, index) = self.latest.get(key)?;
        let (newest, page) = self.pages.iter_mut().next_back()?;
        (newest.to_le_bytes() == *object).then(|| (*newest, &mut page[usize::from(*index)]))
    }

    pub fn push(&mut self, object: u64, key: T) {
        let page = self.pages.entry(object).or_default();
        self.latest.insert(key.key(), pack((object, page.len())));
        page.push(key);
    }

    /// Returns the page's entries that no later one has replaced.
    pub fn remove_page(&mut self, object: u64) -> Vec<T> {
        let mut removed = Vec::new();
        for (index, entry) in self.pages.remove(&object).unwrap_or_default().into_iter().enumerate() {
            if self.latest.get(&entry.key()) == Some(&pack((object, index))) {
                self.latest.remove(&entry.key());
                removed.push(entry);
            }
        }
        removed
    }

    pub fn discard(self, garbage: &mut Garbage)
    where
        T: Send + Sync + 'static,
    {
        garbage.add(self.pages);
        garbage.add(self.latest);
    }

    /// The keys from a position on, each with its position.
    pub fn starting_at(&self, start: KeyPosition) -> impl Iterator<Item = (KeyPosition, &T)> {
        let pages = self.pages.range(start.0..);
        let keys = pages.flat_map(|(object, keys)| keys.iter().enumerate().map(|(index, key)| ((*object, index), key)));
        keys.skip_while(move |(position, _)| *position < start)
    }
}
