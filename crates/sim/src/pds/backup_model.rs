//! The retained backups of the simulated PDS.

use super::blob_model::Blobs;
use super::model::{AccountModel, AccountState};
use super::seen::History;
use bytes::Bytes;
use highwater_disk::SimDisk;
use highwater_pds::AccountId;
use highwater_repo::Tid;
use highwater_repo::syntax::Did;
use std::collections::BTreeMap;

/// What a backup holds.
#[derive(Clone)]
pub(crate) enum Files {
    /// The whole disk of a stopped server.
    Volume(SimDisk),
    /// What `pds backup` writes, by path in the PDS directory.
    Directory(Vec<(String, Bytes)>),
}

/// The model's state at the time of a backup.
pub(crate) struct Contents {
    pub(super) accounts: BTreeMap<AccountId, AccountModel>,
    pub(super) creating: Vec<AccountState>,
    pub(super) history: History,
    pub(super) blobs: Blobs,
}

pub(super) struct Backup {
    /// Its creation order.
    pub(super) number: u64,
    pub(super) files: Files,
    pub(super) contents: Contents,
}

/// The backups and the history of restores.
#[derive(Default)]
pub(crate) struct Backups {
    pub(super) kept: Vec<Backup>,
    pub(super) created: u64,
    /// The numbers of the restored backups, in order.
    pub(super) restored: Vec<u64>,
    /// Whether the operator supplied `--min-seq` for any restore so far.
    pub(super) had_min_seq: bool,
    /// The highest revisions of the lost runs.
    pub(super) revs: BTreeMap<Did, Tid>,
}

impl Backups {
    /// An account's highest revision in any lost run.
    pub fn lost_rev(&self, did: &Did) -> Option<Tid> {
        self.revs.get(did).copied()
    }

    /// Whether the operator must supply the highest issued sequence number (`--min-seq`) for the latest restore.
    ///
    /// Without it, the PDS skips a fixed count of numbers plus one per microsecond of the backup's age. That also skips
    /// the numbers issued after earlier restores of the same backup, provided that the age is known (`has_time`). It is
    /// not enough if an earlier restore used another backup or started from an operator's `--min-seq`.
    pub(super) fn needs_min_seq(&self, has_time: bool) -> bool {
        let Some((last, before)) = self.restored.split_last() else { return false };
        before.iter().any(|number| number != last) || !before.is_empty() && (!has_time || self.had_min_seq)
    }

    pub fn count(&self) -> usize {
        self.kept.len()
    }

    /// Whether any backup has been restored.
    pub fn is_restored(&self) -> bool {
        !self.restored.is_empty()
    }
}
