//! What a repository's tree contains: the tables of its index file, corrected by the difference between the file's
//! tree and this one. Without a file, the difference is the whole tree.

use crate::backlinks::{self, Backlinks};
use crate::blocks::AccountBlocks;
use crate::error::ReadError;
use crate::index::short_hash;
use crate::index_file::{Entry, IndexError, IndexFile, Table};
use highwater_repo::mst::Difference;
use highwater_repo::{Cid, Tid, Tree};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// Visits the differences from the file's tree to `tree`.
pub(crate) fn differences(
    file: Option<&IndexFile>,
    tree: &Tree,
    blocks: &AccountBlocks<'_>,
    visit: impl FnMut(Difference<'_>) -> Result<(), IndexError>,
) -> Result<(), IndexError> {
    // The account has no commit yet.
    if tree.name().is_none() {
        return Ok(());
    }
    let indexed = file.map(|file| Tree::open(file.coverage.root, blocks)).transpose()?;
    tree.diff(indexed.as_ref(), blocks, visit)
}

/// The backlink of an added or removed record. Records of other collections are not read.
pub(crate) fn read_backlink(
    difference: Difference<'_>,
    blocks: &AccountBlocks<'_>,
) -> Result<Option<Entry>, ReadError> {
    let Some(path) = difference.key.filter(|path| backlinks::is_indexed(path)) else { return Ok(None) };
    Ok(backlinks::entry(path, &blocks.get(&difference.cid)?))
}

/// The keys of the records in `tree` whose subject may have this hash. Loads `recent` if it belongs to another file.
pub(crate) fn backlink_candidates(
    recent: &mut Backlinks,
    hash: u64,
    tree: &Tree,
    blocks: &AccountBlocks<'_>,
) -> Result<BTreeSet<Tid>, ReadError> {
    let mut keys = blocks.query(|file| {
        let indexed_end = Some(file.map_or(0, |file| file.coverage.range.end));
        if recent.indexed_end != indexed_end {
            let mut entries = BTreeSet::new();
            differences(file, tree, blocks, |difference| {
                if difference.is_added {
                    entries.extend(read_backlink(difference, blocks)?);
                }
                Ok(())
            })?;
            *recent = Backlinks { indexed_end, entries };
        }
        Ok(file.map_or(Ok(Vec::new()), |file| file.get(Table::Backlinks, hash))?)
    })?;
    keys.extend(recent.entries.range((hash, 0)..=(hash, u64::MAX)).map(|(_, rkey)| rkey));
    Ok(keys.into_iter().filter_map(Tid::from_bits).collect())
}

/// The blocks and records of a tree.
pub(crate) struct Contents<'a> {
    file: Option<&'a IndexFile>,
    /// The change of each block's reference count since the file, by short hash. Several keys may share a record.
    pub changes: BTreeMap<u64, i64>,
    pub records: u64,
}

impl<'a> Contents<'a> {
    /// The contents of the file's own tree.
    pub fn new(file: Option<&'a IndexFile>) -> Self {
        Self { file, changes: BTreeMap::new(), records: file.map_or(0, |file| file.coverage.records) }
    }

    pub fn of(file: Option<&'a IndexFile>, tree: &Tree, blocks: &AccountBlocks<'_>) -> Result<Self, IndexError> {
        let mut contents = Self::new(file);
        differences(file, tree, blocks, |difference| {
            contents.apply(difference);
            Ok(())
        })?;
        Ok(contents)
    }

    pub fn apply(&mut self, difference: Difference<'_>) {
        let change = if difference.is_added { 1 } else { -1 };
        *self.changes.entry(short_hash(&difference.cid)).or_default() += change;
        if difference.key.is_some() {
            self.records = self.records.saturating_add_signed(change);
        }
    }

    fn indexed_references(&self, hash: u64) -> io::Result<u64> {
        self.file.map_or(Ok(0), |file| Ok(file.get(Table::References, hash)?.iter().sum()))
    }

    pub fn contains(&self, cid: &Cid) -> io::Result<bool> {
        let hash = short_hash(cid);
        let change = self.changes.get(&hash).copied().unwrap_or(0);
        Ok(self.indexed_references(hash)?.saturating_add_signed(change) > 0)
    }

    /// The number of distinct nodes and records.
    pub fn blocks(&self) -> io::Result<u64> {
        let mut blocks = self.file.map_or(0, |file| file.entries(Table::References));
        for (hash, change) in &self.changes {
            let before = self.indexed_references(*hash)?;
            blocks += u64::from(before.saturating_add_signed(*change) > 0);
            blocks -= u64::from(before > 0);
        }
        Ok(blocks)
    }
}
