//! Models backups and restores of the simulated PDS.
//!
//! Any retained backup can be restored, repeatedly, in any order and with a slow clock. A *lost run* is the history
//! that a restore discards. The restored server must issue sequence numbers and revisions above those of all lost runs.
//! It reads them from the *witness*, a high-water-mark file outside the volume. Without one, the simulated operator
//! gets them from a relay when needed, and writes them into the *marker*, the file that tells the PDS it was restored.

use super::backup_model::{Backup, Contents, Files};
use super::clients::Clients;
use super::model::AccountModel;
use crate::trace::Trace;
use highwater_base::Random;
use highwater_pds::restore::Marker;
use highwater_repo::Tid;
use highwater_repo::syntax::Did;
use std::collections::BTreeSet;

/// The number of backups retained.
const BACKUPS_MAX: usize = 3;

impl Clients {
    /// What a backup must hold if it is taken now.
    pub fn backup_contents(&self) -> Contents {
        Contents {
            accounts: self.accounts.iter().map(|(id, model)| (*id, model.for_backup())).collect(),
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

    /// Rolls the model back to a backup, and returns its files. The clients must be disconnected. Consumers remember
    /// the lost events.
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
        let accounts = contents.accounts.iter().map(|(id, model)| (*id, model.for_backup())).collect();
        let lost = std::mem::replace(&mut self.accounts, accounts);
        self.creating = contents.creating.iter().map(|expected| (expected.clone(), None)).collect();
        self.seen.history = contents.history.clone();
        self.blobs = contents.blobs.clone();
        self.restoring = true;
        self.previous = None;
        self.old_session_subscribers.clear();
        let erased = |model: &AccountModel| model.projected_state().standing.erased;
        let revived = lost.iter().filter(|(id, model)| erased(model) && !self.accounts.get(id).is_some_and(erased));
        let revived: BTreeSet<Did> = revived.map(|(_, model)| model.did.clone()).collect();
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

    /// Generates a restore marker that an operator might write. It has the minimum revision and sequence number where
    /// the restore needs them, and sometimes where it does not.
    pub fn random_restore_marker(&mut self, is_clock_behind: bool) -> Marker {
        let newest = self.newest_rev();
        let id = (self.random.below(2) == 0).then(|| self.random.next_u64());
        let rev_min = newest.filter(|_| is_clock_behind || self.random.below(3) == 0);
        let is_needed =
            !self.swarm.witness && self.backups.needs_min_seq(!is_clock_behind && !self.accounts.is_empty());
        // The operator may supply a minimum even when none is needed.
        let has_min_seq = is_needed || self.random.below(4) == 0;
        self.backups.had_min_seq |= has_min_seq;
        Marker { id, rev_min, seq_min: self.seen.newest_ever().filter(|_| has_min_seq) }
    }
}
