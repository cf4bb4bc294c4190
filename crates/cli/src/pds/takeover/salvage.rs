//! Rebuilds a repository that cannot be imported as it is, from the records that can.

use super::sqlite::Database;
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use highwater_repo::mst::{KEY_BYTES_MAX, Step, Walk};
use highwater_repo::syntax::is_record_key;
use highwater_repo::{Blocks, Cid, Tree, Value, car, data};
use std::collections::{BTreeMap, BTreeSet};

/// The reference's blocks. One that is corrupt or cannot be read counts as missing.
pub(super) struct Stored<'a>(pub &'a Database);

impl Blocks for Stored<'_> {
    fn block(&self, cid: &Cid) -> Option<Bytes> {
        let sql = format!("SELECT content FROM repo_block WHERE cid = '{cid}'");
        let block = self.0.rows(&sql, |row| Ok(Bytes::copy_from_slice(row.bytes(0)))).ok()?.pop()?;
        cid.names(&block).then_some(block)
    }
}

/// The records of a repository that are intact.
pub(super) struct Salvaged {
    pub root: Cid,
    pub nodes: Vec<(Cid, Bytes)>,
    pub blocks: BTreeSet<Cid>,
    pub records: u64,
    /// What is lost.
    pub defects: Vec<String>,
}

/// Each record's path and CID.
type Entries = Vec<(String, Option<Cid>)>;

/// `root` is the tree of the last commit, if that commit is intact.
pub(super) fn salvage(store: &Database, root: Option<Cid>) -> Result<Salvaged> {
    let (mut defects, none) = (Vec::new(), BTreeMap::<Cid, Bytes>::new());
    let entries = match root.and_then(|root| walk(store, root)) {
        Some(entries) => entries,
        None => {
            let sql = "SELECT collection || '/' || rkey, cid FROM record";
            let entries = store.rows(sql, |row| Ok((row.text(0), row.text(1).parse().ok())))?;
            let mut whole = Tree::new();
            for (path, cid) in entries.iter().filter_map(|(path, cid)| Some((path, (*cid)?))) {
                whole.put(path, cid, &none)?;
            }
            // The same root proves that the index lists every record.
            if Some(whole.seal().0) != root {
                defects.push(format!(
                    "its commit or tree is lost, so only the {} records in the reference's index are known",
                    entries.len()
                ));
            }
            entries
        }
    };
    let (mut tree, mut blocks, mut records) = (Tree::new(), BTreeSet::new(), 0);
    for (path, cid) in entries {
        match check_record(store, &path, cid) {
            Ok(cid) => {
                tree.put(&path, cid, &none)?;
                blocks.insert(cid);
                records += 1;
            }
            Err(why) => defects.push(format!("the record {path:?} cannot be copied: {why}")),
        }
    }
    let (root, nodes) = tree.seal();
    Ok(Salvaged { root, nodes, blocks, records, defects })
}

/// The entries of a tree, or `None` if one of its nodes is lost.
fn walk(store: &Database, root: Cid) -> Option<Entries> {
    let (blocks, mut entries) = (Stored(store), Vec::new());
    let mut walk = Walk::new(&Tree::open(root, &blocks).ok()?);
    while let Some(step) = walk.next(&blocks).ok()? {
        if let Step::Record(path, cid) = step {
            entries.push((path.to_string(), Some(cid)));
        }
    }
    Some(entries)
}

/// Applies the rules of an import to one record.
fn check_record(store: &Database, path: &str, cid: Option<Cid>) -> Result<Cid> {
    let has_key = path.split_once('/').is_some_and(|(_, rkey)| is_record_key(rkey));
    ensure!(has_key && path.len() <= KEY_BYTES_MAX, "its key is invalid");
    let cid = cid.context("its CID is invalid")?;
    let block = Stored(store).block(&cid).with_context(|| format!("its block {cid} is missing or corrupt"))?;
    ensure!(block.len() <= car::BLOCK_BYTES_MAX, "it exceeds {} bytes", car::BLOCK_BYTES_MAX);
    ensure!(matches!(data::decode_lenient(block)?, Value::Map(_)), "it is not a map");
    Ok(cid)
}
