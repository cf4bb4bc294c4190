//! Reads of records, listings, proofs and blocks. They see only durable data.

use crate::blocks::{AccountBlocks, tree};
use crate::contents::Contents;
use crate::error::ReadError;
use crate::export::{self, Export, ExportRequest};
use crate::host::Host;
use crate::types::{List, Listed, Page};
use bytes::Bytes;
use highwater_pds::{Account, AccountId, Head, Unserved};
use highwater_repo::mst::Order;
use highwater_repo::{Blocks as _, Cid, Tree};

/// The size of a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Distinct blocks: the commit, tree nodes and records.
    pub blocks: u64,
    /// The number of record keys.
    pub records: u64,
}

impl Host {
    /// Returns the account's latest commit and row, if this handle may read the account.
    pub(crate) fn served(&self, id: AccountId) -> Result<(Head, Account), Unserved> {
        let state = self.shared.state();
        let account = state.accounts.get(&id).ok_or(Unserved::NotFound)?;
        if !(self.owner && account.owner_reads() || self.admin && !account.standing.erased) {
            account.served()?;
        }
        let head = account.head.ok_or(Unserved::NotFound)?;
        Ok((head, account.clone()))
    }

    /// Like [`Self::with_blocks`], for reads that follow only the commit's own links. A missing block is corruption.
    fn with_tree<T>(
        &self,
        id: AccountId,
        read: impl Fn(&Head, &Tree, &AccountBlocks<'_>) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        self.with_blocks(id, read).map_err(ReadError::of_repository)
    }

    /// Calls `read` with the tree and blocks of the account's latest commit.
    pub(crate) fn with_blocks<T>(
        &self,
        id: AccountId,
        read: impl Fn(&Head, &Tree, &AccountBlocks<'_>) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let slot = self.shared.slots.get(id);
        let attempt = || {
            let (head, row) = self.served(id)?;
            let tree = tree(&self.shared, &slot, &row)?;
            let blocks = AccountBlocks::open(&self.shared, &slot, row.blocks)?;
            read(&head, &tree, &blocks)
        };
        match attempt() {
            // Compaction may have released the commit's blocks during the read. Retry with the newer commit.
            Err(ReadError::Tree(_) | ReadError::NoBlock(_)) => attempt(),
            other => other,
        }
    }

    /// Returns a record's CID and bytes.
    /// # Errors
    /// [`ReadError`].
    pub fn record(&self, account: AccountId, path: &str) -> Result<Option<(Cid, Bytes)>, ReadError> {
        self.with_tree(account, |_, tree, blocks| {
            let found = tree.get(path, blocks).map_err(|error| blocks.explain(error))?;
            found.map(|cid| Ok((cid, blocks.get(&cid)?))).transpose()
        })
    }

    /// Records of a collection.
    /// # Errors
    /// [`ReadError`].
    pub fn list(&self, account: AccountId, list: &List) -> Result<Page, ReadError> {
        let order = if list.ascending { Order::Ascending } else { Order::Descending };
        self.with_tree(account, |_, tree, blocks| {
            let mut records = tree.records_of(&list.collection, list.behind.as_deref(), order);
            let (mut listed, mut bytes) = (Vec::new(), 0);
            while listed.len() < list.limit && bytes < list.bytes_max {
                let next = records.next(blocks).map_err(|error| blocks.explain(error))?;
                let Some((key, cid)) = next else { return Ok(Page { records: listed, full: false }) };
                let rkey = key.split_once('/').map_or("", |(_, rkey)| rkey).to_owned();
                let record = blocks.get(&cid)?;
                bytes += record.len();
                listed.push(Listed { rkey, cid, record });
            }
            Ok(Page { records: listed, full: true })
        })
    }

    /// The first collections that hold a record, up to `limit`.
    /// # Errors
    /// [`ReadError`].
    pub fn collections(&self, account: AccountId, limit: usize) -> Result<Vec<String>, ReadError> {
        self.with_tree(account, |_, tree, blocks| {
            tree.collections(limit, blocks).map_err(|error| blocks.explain(error))
        })
    }

    /// Returns the total size of the given blocks without reading them. Missing blocks are ignored.
    /// # Errors
    /// [`ReadError`].
    pub fn blocks_bytes(&self, account: AccountId, cids: &[Cid]) -> Result<u64, ReadError> {
        self.with_blocks(account, |_, _, blocks| {
            Ok(cids.iter().filter_map(|cid| blocks.block_bytes(cid)).map(|bytes| bytes as u64).sum())
        })
    }

    /// Counts the blocks and records of the latest commit.
    /// # Errors
    /// [`ReadError`].
    pub fn counts(&self, account: AccountId) -> Result<Counts, ReadError> {
        self.with_tree(account, |_, tree, blocks| {
            blocks.query(|file| {
                let contents = Contents::of(file, tree, blocks)?;
                Ok(Counts { blocks: contents.blocks()? + 1, records: contents.records })
            })
        })
    }

    /// Returns the given blocks of the latest commit, in order.
    /// # Errors
    /// [`ReadError::NoBlock`] if a block is not part of that commit.
    pub fn blocks(&self, account: AccountId, cids: &[Cid]) -> Result<Vec<(Cid, Bytes)>, ReadError> {
        self.with_blocks(account, |head, tree, blocks| {
            let found = cids.iter().map(|cid| Ok((*cid, blocks.get(cid)?))).collect::<Result<_, ReadError>>()?;
            // Deleted records stay in storage until compaction; only the tree says what is still public.
            blocks.query(|file| {
                let contents = Contents::of(file, tree, blocks)?;
                for cid in cids {
                    if *cid != head.commit && !contents.contains(cid)? {
                        return Err(ReadError::NoBlock(*cid).into());
                    }
                }
                Ok(())
            })?;
            Ok(found)
        })
    }

    /// Returns a CAR file that proves the presence or absence of a record.
    /// # Errors
    /// [`ReadError`].
    pub fn proof(&self, account: AccountId, path: &str) -> Result<Bytes, ReadError> {
        self.with_tree(account, |head, tree, blocks| {
            let commit = blocks.get(&head.commit)?;
            let archive = highwater_repo::export::record(&head.commit, &commit, tree, path, blocks);
            archive.map(Bytes::from).map_err(|error| blocks.explain(error))
        })
    }

    /// An account's newest commit, if the account is served.
    /// # Errors
    /// [`Unserved`].
    pub fn head(&self, account: AccountId) -> Result<Head, Unserved> {
        self.served(account).map(|(head, _)| head)
    }

    /// Starts a full repository export. Waits for a permit if many exports are running.
    /// # Errors
    /// [`ReadError`].
    pub fn export(&self, account: AccountId) -> Result<Export, ReadError> {
        export::begin(self, account, ExportRequest::default())
    }

    /// Like [`Self::export`], with a `since` revision and a client address.
    /// # Errors
    /// [`ReadError`].
    pub fn export_with(&self, account: AccountId, request: ExportRequest) -> Result<Export, ReadError> {
        export::begin(self, account, request)
    }
}
