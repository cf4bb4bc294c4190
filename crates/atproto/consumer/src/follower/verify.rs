//! Stateless verification of messages and CAR files, given only the account's key.
//!
//! In a `Violation`, the field `told` is the value that the message states, as opposed to the one that was verified.

use crate::frame::{CommitFrame, SyncFrame};
use crate::violation::Violation;
use bytes::Bytes;
use highwater_repo::car::Reader;
use highwater_repo::key::PublicKey;
use highwater_repo::mst::{Step, Walk, invert};
use highwater_repo::syntax::Did;
use highwater_repo::write::Operation;
use highwater_repo::{Cid, Commit, Tree, data, record};
use std::collections::BTreeMap;

/// Blocks by CID.
pub(super) type BlockMap = BTreeMap<Cid, Bytes>;

/// A verified repository.
#[derive(Debug)]
pub(super) struct VerifiedRepo {
    /// Its latest commit.
    pub commit: Commit,
    /// The commit's CID.
    pub cid: Cid,
    /// Its records by key.
    pub records: BTreeMap<String, (Cid, Bytes)>,
}

/// The root of a tree without records.
pub(super) fn empty_root() -> Cid {
    Tree::new().seal().0
}

/// Decodes a CAR file into its first root and its blocks.
fn archive(bytes: &[u8]) -> Result<(Cid, BlockMap), Violation> {
    let (mut reader, mut blocks) = (Reader::new(), BlockMap::new());
    reader.push(bytes);
    while let Some((cid, block)) = reader.block()? {
        blocks.insert(cid, block);
    }
    let roots = reader.finish()?;
    Ok((roots[0], blocks))
}

/// Decodes the root commit of a CAR file without verifying its signature.
pub(crate) fn unverified_commit(bytes: &[u8]) -> Option<Commit> {
    let (root, blocks) = archive(bytes).ok()?;
    Commit::decode(blocks.get(&root)?.clone()).ok()
}

/// Decodes the commit, and verifies its DID and signature.
fn signed(cid: Cid, blocks: &BlockMap, did: &Did, key: &PublicKey) -> Result<Commit, Violation> {
    let block = blocks.get(&cid).ok_or(Violation::CommitMissing(cid))?;
    let commit = Commit::decode(block.clone())?;
    if commit.did != *did {
        return Err(Violation::Account { signed: commit.did });
    }
    if let Some(previous) = commit.previous {
        return Err(Violation::Previous(previous));
    }
    commit.verify(key).map_err(|_| Violation::Signature)?;
    Ok(commit)
}

/// Verifies a `#sync`, and returns its commit and CID.
pub(super) fn sync(frame: &SyncFrame, key: &PublicKey) -> Result<(Commit, Cid), Violation> {
    let (root, blocks) = archive(&frame.blocks)?;
    let commit = signed(root, &blocks, &frame.did, key)?;
    if blocks.len() > 1 {
        return Err(Violation::SyncBlocks(blocks.len()));
    }
    if commit.rev != frame.rev {
        return Err(Violation::Rev { told: frame.rev, signed: commit.rev });
    }
    Ok((commit, root))
}

/// Verifies the signed part of a `#commit`, and returns the commit and the blocks.
pub(super) fn commit(frame: &CommitFrame, key: &PublicKey) -> Result<(Commit, BlockMap), Violation> {
    let (root, blocks) = archive(&frame.blocks)?;
    if root != frame.commit {
        return Err(Violation::Root { told: frame.commit, found: root });
    }
    let commit = signed(root, &blocks, &frame.did, key)?;
    if commit.rev != frame.rev {
        return Err(Violation::Rev { told: frame.rev, signed: commit.rev });
    }
    Ok((commit, blocks))
}

/// Verifies a `#commit`'s operations: their records are present, inverting them gives the previous tree, and the blocks
/// include no record that they deleted or replaced.
pub(super) fn operations(frame: &CommitFrame, commit: &Commit, blocks: &BlockMap) -> Result<(), Violation> {
    for operation in &frame.operations {
        if let Some(cid) = operation.cid {
            valid_record(&operation.path, cid, blocks)?;
        }
    }
    let expected = frame.previous_data.unwrap_or_else(empty_root);
    let found = invert(commit.data, &frame.operations, blocks)?;
    if found != expected {
        return Err(Violation::Undone { told: expected, found });
    }
    // The block of a deleted or replaced record may be present only if some operation writes the same content.
    let is_written = |cid: Cid| frame.operations.iter().any(|operation| operation.cid == Some(cid));
    let stale_record =
        |operation: &Operation| operation.previous.filter(|cid| !is_written(*cid) && blocks.contains_key(cid));
    match frame.operations.iter().find_map(|operation| stale_record(operation).map(|cid| (operation, cid))) {
        Some((operation, cid)) => Err(Violation::RecordGone { path: operation.path.clone(), cid }),
        None => Ok(()),
    }
}

/// Returns a record after checking that it is present and valid for its collection.
fn valid_record(path: &str, cid: Cid, blocks: &BlockMap) -> Result<Bytes, Violation> {
    let missing = || Violation::RecordMissing { path: path.to_owned(), cid };
    let block = blocks.get(&cid).ok_or_else(missing)?;
    let value = data::decode(block.clone()).map_err(|error| Violation::RecordData { path: path.to_owned(), error })?;
    let collection = path.split('/').next().unwrap_or_default();
    record::check(&value, collection).map_err(|error| Violation::Record { path: path.to_owned(), error })?;
    Ok(block.clone())
}

/// Verifies a `getRepo` response by walking the whole tree.
pub(super) fn repository(bytes: &[u8], did: &Did, key: &PublicKey) -> Result<VerifiedRepo, Violation> {
    let (cid, blocks) = archive(bytes)?;
    let commit = signed(cid, &blocks, did, key)?;
    let (mut walk, mut records) = (Walk::new(&Tree::open(commit.data, &blocks)?), BTreeMap::new());
    while let Some(step) = walk.next(&blocks)? {
        if let Step::Record(path, cid) = step {
            let block = valid_record(&path, cid, &blocks)?;
            records.insert(path.to_string(), (cid, block));
        }
    }
    Ok(VerifiedRepo { commit, cid, records })
}
