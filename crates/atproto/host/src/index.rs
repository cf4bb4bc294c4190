//! An index from a short hash of a block's CID to its location in the account's store object.
//!
//! The account's index file, if it has one, covers the start of the object. The rest is indexed in memory.

use crate::index_file::{Entry, IndexFile, PAGE_BYTES, Table};
use bytes::Bytes;
use highwater_repo::car::{CarError, Sections};
use highwater_repo::cid::CID_BYTES;
use highwater_repo::{Cid, Commit, Tid};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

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

    pub fn unpack(packed: u64) -> Self {
        Self { offset: packed >> LENGTH_BITS, length: (packed & ((1 << LENGTH_BITS) - 1)) as u32 }
    }

    /// The range that holds the CID and the block.
    pub fn range(self) -> std::ops::Range<u64> {
        self.offset - CID_BYTES as u64..self.offset + u64::from(self.length)
    }
}

/// The last 64 bits of a CID. A collision within one repository is less likely than disk corruption. Readers compare
/// the full CID, so a collision would report a block as missing and never return the wrong one.
pub(crate) fn short_hash(cid: &Cid) -> u64 {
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

fn search(entries: &[Entry], key: u64) -> Option<u64> {
    entries.binary_search_by_key(&key, |(key, _)| *key).ok().map(|at| entries[at].1)
}

fn offset((_, packed): &Entry) -> u64 {
    BlockLocation::unpack(*packed).offset
}

/// Keeps the last released commit: all later writes are still stored after the compacted blocks.
fn release_commits(commits: &mut Vec<Entry>, start_offset: u64) {
    let gone = commits.partition_point(|commit| offset(commit) < start_offset);
    commits.drain(..gone.saturating_sub(1));
}

/// Indexes an account's blocks between two offsets of its object.
#[derive(Debug, Default)]
pub(crate) struct Index {
    file: Option<Arc<IndexFile>>,
    /// The pages of the file's block table that were read, by number.
    pages: BTreeMap<usize, Vec<Entry>>,
    /// The highest revision in the file and in `commits`.
    newest: Option<Tid>,
    sorted: Vec<Entry>,
    recent: BTreeMap<u64, u64>,
    /// Each commit's revision and location. A commit's other blocks are stored after it.
    commits: Vec<Entry>,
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

    pub fn with_file(file: Arc<IndexFile>) -> io::Result<Self> {
        let mut index = Self::default();
        index.adopt(file)?;
        Ok(index)
    }

    /// Switches to a newer file, and frees the entries that it covers.
    pub fn adopt(&mut self, file: Arc<IndexFile>) -> io::Result<()> {
        let pages = file.pages(Table::Commits);
        let last = file.read(Table::Commits, pages.saturating_sub(1)..pages)?.pop();
        self.newest = self.newest.max(last.and_then(|(rev, _)| Tid::from_bits(rev)));
        let range = &file.coverage.range;
        self.start_offset = self.start_offset.max(range.start);
        self.forget_blocks_below(range.end);
        self.commits.retain(|commit| offset(commit) >= range.end);
        self.commits.shrink_to_fit();
        self.file = Some(file);
        Ok(())
    }

    pub fn file(&self) -> Option<Arc<IndexFile>> {
        self.file.clone()
    }

    pub fn get(&mut self, cid: &Cid) -> io::Result<Option<BlockLocation>> {
        let short = short_hash(cid);
        let packed = match self.recent.get(&short).copied().or_else(|| search(&self.sorted, short)) {
            None => self.get_from_file(short)?,
            found => found,
        };
        Ok(packed.map(BlockLocation::unpack).filter(|location| location.offset >= self.start_offset))
    }

    fn get_from_file(&mut self, short: u64) -> io::Result<Option<u64>> {
        let Some(file) = &self.file else { return Ok(None) };
        let number = file.page_of(Table::Blocks, short)?;
        let page = self.pages.entry(number).or_default();
        if page.is_empty() {
            *page = file.read(Table::Blocks, number..number + 1)?;
        }
        Ok(search(page, short))
    }

    /// Indexes CAR sections stored at the end of the indexed range.
    pub fn add(&mut self, sections: &[u8]) -> Result<(), CarError> {
        let start = self.end;
        for section in Sections::new(sections) {
            let (cid, range) = section?;
            let location = BlockLocation { offset: start + range.start as u64, length: range.len() as u32 };
            self.recent.insert(short_hash(&cid), location.pack());
            // Skip old commits that compaction has copied after newer ones.
            if let Some(rev) = commit_rev(&sections[range]).filter(|rev| self.newest.is_none_or(|newest| newest < *rev))
            {
                self.commits.push((rev.bits(), location.pack()));
                self.newest = Some(rev);
            }
        }
        self.end = start + sections.len() as u64;
        if self.recent.len() > RECENT_MIN + self.sorted.len() / 8 {
            self.merge();
        }
        Ok(())
    }

    /// The last commit at or before `rev` and its successors: all of them, or at least a page. Empty if there is none.
    pub fn commits_from(&self, rev: Tid) -> io::Result<Vec<Entry>> {
        let mut commits = Vec::new();
        let mut is_file_exhausted = true;
        if let Some(file) = &self.file {
            let page = file.page_of(Table::Commits, rev.bits())?;
            commits = file.read(Table::Commits, page..page + 2)?;
            is_file_exhausted = page + 2 >= file.pages(Table::Commits);
        }
        if is_file_exhausted {
            commits.extend(&self.commits);
        }
        let first = commits.partition_point(|(found, _)| *found <= rev.bits()).checked_sub(1);
        Ok(first.map_or_else(Vec::new, |first| commits[first..].to_vec()))
    }

    /// Returns an offset such that a client at revision `rev` has every live block below it. Blocks above it are newer
    /// or were moved by compaction. Returns `None` if the revision is unknown.
    pub fn known_below(&self, rev: Tid) -> io::Result<Option<u64>> {
        let commits = self.commits_from(rev)?;
        let is_known = commits.first().is_some_and(|(found, _)| *found == rev.bits());
        Ok(is_known.then(|| commits.get(1).map_or(self.end, offset)))
    }

    /// The complete tables of blocks and of commits, for a new file.
    pub fn into_tables(mut self) -> io::Result<(Vec<Entry>, Vec<Entry>)> {
        self.merge();
        let stored = |table| self.file.as_ref().map_or(Ok(Vec::new()), |file| file.read_all(table));
        let mut blocks = stored(Table::Blocks)?;
        blocks.retain(|entry| offset(entry) >= self.start_offset && search(&self.sorted, entry.0).is_none());
        blocks.extend(&self.sorted);
        blocks.sort();
        let mut commits = stored(Table::Commits)?;
        commits.extend(&self.commits);
        release_commits(&mut commits, self.start_offset);
        Ok((blocks, commits))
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
            self.forget_blocks_below(start_offset);
            release_commits(&mut self.commits, start_offset);
            // Compaction keeps the tree as of `start_offset`. The tree of an older file is no longer complete.
            self.file.take_if(|file| file.coverage.range.end < start_offset);
        }
    }

    /// Stops using a file that locates no live block.
    pub fn forget_released_file(&mut self) {
        self.file.take_if(|file| file.coverage.range.end <= self.start_offset);
    }

    fn forget_blocks_below(&mut self, end: u64) {
        self.end = self.end.max(end);
        self.sorted.retain(|entry| offset(entry) >= end);
        self.sorted.shrink_to_fit();
        self.recent.retain(|_, packed| BlockLocation::unpack(*packed).offset >= end);
        self.pages.clear();
    }

    /// Approximate memory use.
    pub fn bytes(&self) -> u64 {
        let entries = self.sorted.capacity() * 16 + self.recent.len() * 40 + self.commits.capacity() * 16;
        (entries + self.pages.len() * PAGE_BYTES) as u64 + self.file.as_ref().map_or(0, |file| file.bytes())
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
        let found = |index: &mut Index, block: &[u8], object: &[u8]| {
            let location = index.get(&name(block)).expect("no file")?;
            let range = location.range();
            let section = &object[range.start as usize..range.end as usize];
            assert_eq!(section[..CID_BYTES], name(block).to_bytes());
            assert_eq!(&section[CID_BYTES..], block);
            Some(location.offset)
        };
        assert!(blocks.iter().all(|block| found(&mut index, block, &object).is_some()));
        let start_offset = object.len() as u64;
        let mut sections = Vec::new();
        put_block(&mut sections, &name(&blocks[3]), &blocks[3]);
        index.add(&sections).expect("sections");
        object.extend(sections);
        assert!(found(&mut index, &blocks[3], &object).is_some_and(|offset| offset >= start_offset));
        index.release(start_offset);
        assert!(found(&mut index, &blocks[3], &object).is_some() && found(&mut index, &blocks[4], &object).is_none());
        assert!(index.bytes() < 1_000);
    }
}
