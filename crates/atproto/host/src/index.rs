//! An in-memory index from a short hash of a block's CID to its location in the account's store object.

use bytes::Bytes;
use highwater_repo::car::{CarError, Sections};
use highwater_repo::cid::CID_BYTES;
use highwater_repo::{Cid, Commit, Tid};
use std::collections::BTreeMap;

/// Bits of an entry that hold the block's length. Blocks are smaller than 2 MiB.
const LENGTH_BITS: u32 = 22;

/// A block's location in the account's object. Its CID is stored directly before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlockLocation {
    /// The offset of the block's first byte.
    pub offset: u64,
    pub length: u32,
}

impl BlockLocation {
    fn pack(self) -> u64 {
        self.offset << LENGTH_BITS | u64::from(self.length)
    }

    fn unpack(packed: u64) -> Self {
        Self { offset: packed >> LENGTH_BITS, length: (packed & ((1 << LENGTH_BITS) - 1)) as u32 }
    }

    /// The range that holds the CID and the block.
    pub fn range(self) -> std::ops::Range<u64> {
        self.offset - CID_BYTES as u64..self.offset + u64::from(self.length)
    }
}

/// The last 64 bits of a CID. A collision within one repository is less likely than disk corruption. Readers compare
/// the full CID, so a collision would report a block as missing and never return the wrong one.
fn short_hash(cid: &Cid) -> u64 {
    let bytes = cid.to_bytes();
    bytes.last_chunk::<8>().map_or(0, |tail| u64::from_le_bytes(*tail))
}

/// The prefix of every commit block: a CBOR map of six entries, starting with `did`. Records have a `$type` and look
/// different.
const COMMIT_START: &[u8] = b"\xa6\x63did";

/// The revision of a commit block, or `None` for any other block.
fn commit_rev(block: &[u8]) -> Option<Tid> {
    if !block.starts_with(COMMIT_START) {
        return None;
    }
    Commit::decode(Bytes::copy_from_slice(block)).ok().map(|commit| commit.rev)
}

/// The minimum number of recent entries before a merge, which costs a pass over the whole index.
const RECENT_MIN: usize = 512;

/// Indexes an account's blocks between two offsets of its object.
#[derive(Debug, Default)]
pub(crate) struct Index {
    sorted: Vec<(u64, u64)>,
    recent: BTreeMap<u64, u64>,
    /// Each commit's revision and block offset. A commit's other blocks are stored after that offset.
    commits: Vec<(Tid, u64)>,
    /// Blocks below this offset have been released.
    start_offset: u64,
    /// The end of the indexed range.
    pub end: u64,
}

impl Index {
    /// Creates an empty index for an object that starts at `start_offset`.
    pub fn new(start_offset: u64) -> Self {
        Self { start_offset, end: start_offset, ..Self::default() }
    }

    pub fn get(&self, cid: &Cid) -> Option<BlockLocation> {
        let short = short_hash(cid);
        let packed = self.recent.get(&short).copied().or_else(|| {
            let at = self.sorted.binary_search_by_key(&short, |(key, _)| *key).ok()?;
            Some(self.sorted[at].1)
        })?;
        Some(BlockLocation::unpack(packed)).filter(|location| location.offset >= self.start_offset)
    }

    /// Indexes CAR sections stored at the end of the indexed range.
    pub fn add(&mut self, sections: &[u8]) -> Result<(), CarError> {
        let start = self.end;
        for section in Sections::new(sections) {
            let (cid, range) = section?;
            let location = BlockLocation { offset: start + range.start as u64, length: range.len() as u32 };
            self.recent.insert(short_hash(&cid), location.pack());
            // Skip old commits that compaction has copied after newer ones.
            if let Some(rev) =
                commit_rev(&sections[range]).filter(|rev| self.newest().is_none_or(|newest| newest < *rev))
            {
                self.commits.push((rev, location.offset));
            }
        }
        self.end = start + sections.len() as u64;
        if self.recent.len() > RECENT_MIN + self.sorted.len() / 8 {
            self.merge();
        }
        Ok(())
    }

    fn newest(&self) -> Option<Tid> {
        self.commits.last().map(|(rev, _)| *rev)
    }

    /// Returns an offset such that a client at revision `rev` has every live block below it. Blocks above it are newer
    /// or were moved by compaction. Returns `None` if the revision is unknown.
    pub fn known_below(&self, rev: Tid) -> Option<u64> {
        let at = self.commits.binary_search_by_key(&rev, |(rev, _)| *rev).ok()?;
        Some(self.commits.get(at + 1).map_or(self.end, |(_, offset)| *offset))
    }

    fn merge(&mut self) {
        let recent = std::mem::take(&mut self.recent);
        self.sorted.retain(|(key, _)| !recent.contains_key(key));
        self.sorted.extend(recent);
        self.sorted.sort_unstable();
    }

    /// Drops the entries below `start_offset`.
    pub fn release(&mut self, start_offset: u64) {
        if start_offset > self.start_offset {
            self.start_offset = start_offset;
            self.end = self.end.max(start_offset);
            self.sorted.retain(|(_, packed)| BlockLocation::unpack(*packed).offset >= start_offset);
            self.sorted.shrink_to_fit();
            self.recent.retain(|_, packed| BlockLocation::unpack(*packed).offset >= start_offset);
            // Keep the last released commit: all later writes are still stored after the compacted blocks.
            let gone = self.commits.partition_point(|(_, offset)| *offset < start_offset);
            self.commits.drain(..gone.saturating_sub(1));
        }
    }

    /// Approximate memory use.
    pub fn bytes(&self) -> u64 {
        (self.sorted.capacity() * 16 + self.recent.len() * 40 + self.commits.capacity() * 16) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_repo::Codec;
    use highwater_repo::car::put_block;

    #[test]
    fn index_returns_latest_location_and_forgets_released_blocks() {
        let blocks: Vec<Vec<u8>> = (0..2_000u32).map(|n| n.to_le_bytes().to_vec()).collect();
        let name = |block: &[u8]| Cid::of(Codec::DagCbor, block);
        let (mut index, mut object) = (Index::new(0), Vec::new());
        for chunk in blocks.chunks(7) {
            let mut sections = Vec::new();
            chunk.iter().for_each(|block| put_block(&mut sections, &name(block), block));
            index.add(&sections).expect("sections");
            object.extend(sections);
        }
        let found = |index: &Index, block: &[u8], object: &[u8]| {
            let location = index.get(&name(block))?;
            let range = location.range();
            let section = &object[range.start as usize..range.end as usize];
            assert_eq!(section[..CID_BYTES], name(block).to_bytes());
            assert_eq!(&section[CID_BYTES..], block);
            Some(location.offset)
        };
        assert!(blocks.iter().all(|block| found(&index, block, &object).is_some()));
        let start_offset = object.len() as u64;
        let mut sections = Vec::new();
        put_block(&mut sections, &name(&blocks[3]), &blocks[3]);
        index.add(&sections).expect("sections");
        object.extend(sections);
        assert!(found(&index, &blocks[3], &object).is_some_and(|offset| offset >= start_offset));
        index.release(start_offset);
        assert!(found(&index, &blocks[3], &object).is_some() && found(&index, &blocks[4], &object).is_none());
        assert!(index.bytes() < 1_000);
    }
}
