//! Models backups and restores of the simulated PDS.
//!
//! Any retained backup can be restored, repeatedly, in any order and with a slow clock. A *lost run* is the history
//! that a restore discards. The restored server must issue sequence numbers and revisions above those of all lost runs.
//! The *witness*, a high-water-mark file outside the volume, supplies them. Without one, and where the backup alone is
//! not enough, the simulated operator gets them from a relay.

use super::blobs::Blobs;
use super::clients::Clients;
use super::model::{AccountModel, AccountState};
use super::seen::History;
use crate::trace::Trace;
use bytes::Bytes;
use highwater_base::Random;
use highwater_disk::SimDisk;
use highwater_pds::AccountId;
use highwater_pds::restore::Marker;
use highwater_repo::Tid;
use highwater_repo::syntax::Did;
use std::collections::{BTreeMap, BTreeSet};

/// The number of backups retained.
const BACKUPS_MAX: usize = 3;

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
    accounts: BTreeMap<AccountId, AccountModel>,
    creating: Vec<AccountState>,
    history: History,
    blobs: Blobs,
}

struct Backup {
    /// Its creation order.
    number: u64,
    files: Files,
    contents: Contents,
}

/// The backups and the history of restores.
#[derive(Default)]
pub(crate) struct Backups {
    kept: Vec<Backup>,
    created: u64,
    /// The numbers of the restored backups, in order.
    restored: Vec<u64>,
    /// Whether the operator ever supplied a minimum sequence number.
    had_minimum: bool,
    /// The highest revisions of the lost runs.
    revs: BTreeMap<Did, Tid>,
}

impl Backups {
    /// An account's highest revision in any lost run.
    pub fn lost_rev(&self, did: &Did) -> Option<Tid> {
        self.revs.get(did).copied()
    }

    /// Whether the restored backup needs outside knowledge of the lost runs' numbers. Elapsed time covers earlier runs
    /// from the same backup, if the clock is right and the backup has a timestamp. It does not cover runs from another
    /// backup or runs that were given a minimum.
    fn needs_min_seq(&self, has_time: bool) -> bool {
        let Some((last, before)) = self.restored.split_last() else { return false };
        before.iter().any(|number| number != last) || !before.is_empty() && (!has_time || self.had_minimum)
    }

    pub fn count(&self) -> usize {
        self.kept.len()
    }

    /// Whether any backup has been restored.
    pub fn is_restored(&self) -> bool {
        !self.restored.is_empty()
    }
}

impl Clients {
    /// What a backup must hold if it is taken now.
    pub fn backup_contents(&self) -> Contents {
        Contents {
            accounts: self.accounts.iter().map(|(id, known)| (*id, known.for_backup())).collect(),
            creating: self.creating.iter().map(|(expected, _)| expected.clone()).collect(),
            history: self.seen.history.clone(),
            blobs: self.blobs.clone(),
        }
    }

    /// Retains a backup, dropping an older one if necessary.
    pub fn keep_backup(&mut self, files: Files, contents: Contents) {
        if self.backups.kept.len() == BACKUPS_MAX {
            let index = self.random.below(BACKUPS_MAX as u64) as usize;
            self.backups.kept.remove(index);
        }
        self.backups.created += 1;
        self.backups.kept.push(Backup { number: self.backups.created, files, contents });
    }

    /// Returns the model to a backup, and gives its files. The clients must have left; consumers remember the lost events.
    pub fn begin_restore(&mut self, index: usize, trace: &mut Trace) -> Files {
        let Backup { number, files, contents } = &self.backups.kept[index];
        if self.backups.restored.iter().any(|earlier| earlier > number) {
            trace.cover("older backup restored after a newer one");
        }
        trace.cover(if self.backups.restored.contains(number) {
            "same backup restored again"
        } else {
            "backup restored"
        });
        self.backups.restored.push(*number);
        let files = files.clone();
        let accounts = contents.accounts.iter().map(|(id, known)| (*id, known.for_backup())).collect();
        let lost = std::mem::replace(&mut self.accounts, accounts);
        self.creating = contents.creating.iter().map(|expected| (expected.clone(), None)).collect();
        self.seen.history = contents.history.clone();
        self.blobs = contents.blobs.clone();
        self.restoring = true;
        self.previous = None;
        self.deposed_taps.clear();
        let erased = |known: &AccountModel| known.ahead().standing.erased;
        let revived = lost.iter().filter(|(id, known)| erased(known) && !self.accounts.get(id).is_some_and(erased));
        let revived: BTreeSet<Did> = revived.map(|(_, known)| known.did.clone()).collect();
        if !revived.is_empty() {
            trace.count("erased account restored");
        }
        self.observers.iter_mut().for_each(|observer| observer.revive(&revived));
        for AccountModel { did, rev, .. } in lost.into_values() {
            if let Some(newest) = rev.max(self.seen.newest_rev(&did)).max(self.backups.lost_rev(&did)) {
                self.backups.revs.insert(did, newest);
            }
        }
        files
    }

    /// The highest revision of any run.
    pub fn newest_rev(&self) -> Option<Tid> {
        self.backups.revs.values().copied().max().max(self.seen.rev_max())
    }

    /// The restore marker that an operator would write, for a machine whose clock may be behind.
    pub fn draw_marker(&mut self, is_clock_behind: bool) -> Marker {
        let newest = self.newest_rev();
        let id = (self.random.below(2) == 0).then(|| self.random.next_u64());
        let rev_min = newest.filter(|_| is_clock_behind || self.random.below(3) == 0);
        let is_needed =
            !self.swarm.witness && self.backups.needs_min_seq(!is_clock_behind && !self.accounts.is_empty());
        // The operator may supply a minimum even when none is needed.
        let has_minimum = is_needed || self.random.below(4) == 0;
        self.backups.had_minimum |= has_minimum;
        Marker { id, rev_min, seq_min: self.seen.newest_ever().filter(|_| has_minimum) }
    }
}
