//! Finds the records that an account wrote after a revision, by comparing the trees of its stored commits.

use crate::blocks::AccountBlocks;
use crate::error::ReadError;
use crate::host::Host;
use bytes::Bytes;
use highwater_pds::AccountId;
use highwater_repo::mst::TreeError;
use highwater_repo::{Cid, Tid, Tree};
use std::collections::BTreeMap;

/// Limits the work for a run of commits that only delete or overwrite records.
const COMMITS_MAX: usize = 64;

/// A current record, and the revision that wrote it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recent {
    /// Its collection and key.
    pub path: String,
    /// Its CID.
    pub cid: Cid,
    /// The revision.
    pub rev: Tid,
    /// Its bytes.
    pub record: Bytes,
}

impl Host {
    /// The first `limit` records that were written after `rev` and are still current, oldest first. Imported records do
    /// not count. `None` if the commits since `rev` are not stored, as after a compaction.
    /// # Errors
    /// [`ReadError`].
    pub fn records_since(&self, account: AccountId, rev: Tid, limit: usize) -> Result<Option<Vec<Recent>>, ReadError> {
        self.with_blocks(account, |_, current, blocks| {
            let mut commits = blocks.commits_from(rev).take(COMMITS_MAX);
            let Some((base, _)) = commits.next() else { return Ok(None) };
            let mut root = base.data;
            let mut found: Vec<Recent> = Vec::new();
            for (commit, offset) in commits {
                let before = std::mem::replace(&mut root, commit.data);
                // A write stores its tree after its commit, and an import before.
                if blocks.is_stored_below(&root, offset) {
                    continue;
                }
                for (path, cid) in written(before, root, blocks).map_err(|error| blocks.explain(error))? {
                    if found.len() == limit {
                        return Ok(Some(found));
                    }
                    if current.get(&path, blocks).map_err(|error| blocks.explain(error))? == Some(cid) {
                        found.retain(|earlier| earlier.path != path);
                        found.push(Recent { path, cid, rev: commit.rev, record: blocks.get(&cid)? });
                    }
                }
            }
            Ok(Some(found))
        })
    }
}

/// The records that were created or updated between two roots, by path.
fn written(before: Cid, after: Cid, blocks: &AccountBlocks<'_>) -> Result<BTreeMap<String, Cid>, TreeError> {
    let mut records = BTreeMap::new();
    Tree::open(after, blocks)?.diff::<TreeError>(Some(&Tree::open(before, blocks)?), blocks, |difference| {
        if let Some(path) = difference.key.filter(|_| difference.is_added) {
            records.insert(path.to_owned(), difference.cid);
        }
        Ok(())
    })?;
    Ok(records)
}
