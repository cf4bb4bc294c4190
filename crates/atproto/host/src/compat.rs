//! Keeps the old names of renamed public items, so that code written for an earlier release still compiles.

use highwater_pds::AccountId;
use highwater_repo::Cid;

use crate::blobs::{BlobError, BlobFiles, Stored};
pub use crate::error::Unsettled;
use crate::export::ExportRequest;
use crate::fair_share::Shares;
pub use crate::options::{Sealer, Seams};
use crate::{Export, Host, ReadError};
pub use crate::{fair_share as share, key_file as seal, restore_marker as mark};
pub use highwater_pds::{Asker, Withdrawn};

#[doc(hidden)]
impl BlobFiles {
    pub fn landed(&self, stored: &Stored, held: impl FnOnce() -> bool) -> Result<(), BlobError> {
        self.finish_upload(stored, held)
    }

    pub fn settle(&self, account: AccountId, cid: Cid, held: impl FnOnce() -> bool) -> Result<(), BlobError> {
        self.remove_if_unused(account, cid, held)
    }

    pub fn copying(&self) {
        self.begin_backup();
    }

    pub fn copied(&self, held: impl Fn(AccountId, &Cid) -> bool) -> Result<(), BlobError> {
        self.end_backup(held)
    }
}

#[doc(hidden)]
impl Host {
    pub fn export_wanted(&self, account: AccountId, request: ExportRequest) -> Result<Export, ReadError> {
        self.export_with(account, request)
    }
}

#[doc(hidden)]
impl<K: Ord + Copy> Shares<K> {
    pub fn give(&mut self, client: &K, amount: usize) {
        self.release(client, amount);
    }

    pub fn pass(&mut self, from: &K, to: K, amount: usize) {
        self.transfer(from, to, amount);
    }
}
