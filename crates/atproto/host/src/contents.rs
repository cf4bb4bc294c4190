//! What a repository's tree contains: the tables of its index file, corrected by the difference between the file's
//! tree and this one. Without a file, the difference is the whole tree.

use crate::blocks::AccountBlocks;
use crate::index::short_hash;
use crate::index_file::{IndexError, IndexFile, Table};
use highwater_repo::mst::Difference;
use highwater_repo::{Cid, Tree};
use std::collections::BTreeMap;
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
