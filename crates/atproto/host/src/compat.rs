//! Keeps the old names of renamed public items, so that code written for an earlier release still compiles.

use highwater_pds::AccountId;
use highwater_repo::Cid;

use crate::blobs::{BlobError, BlobFiles, Stored};
pub use crate::error::Unsettled;
pub use crate::options::{Sealer, Seams};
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
