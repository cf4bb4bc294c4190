//! Backups and restores in the simulation.
//!
//! Any retained backup can be restored, repeatedly, in any order and with a slow clock. Each new run must issue
//! sequence numbers and revisions above those of all lost runs. The external witness supplies them. Without one, and
//! where the backup alone is not enough, the simulated operator gets them from a relay.

use super::model::{Known, Shape};
use super::seen::History;
use super::world::World;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::server::Death;
use highwater_base::Random;
use highwater_disk::SimDisk;
use highwater_host::files;
use highwater_pds::AccountId;
use highwater_pds::restore::{MARKER_NAME, Marker};
use highwater_repo::Tid;
use highwater_repo::syntax::Did;
use std::collections::{BTreeMap, BTreeSet};

/// The number of backups retained.
const COPIES_MAX: usize = 3;
/// The minimum duration of a restore.
const PUT_BACK_MS_MIN: u64 = 120_000;
/// The greatest clock lag with which a restore succeeds: the relays' limit less a margin.
const CLOCK_LAG_MS_MAX: u64 = 240_000;
/// The greatest clock lag used to make a restore fail.
const CLOCK_LAG_MS_EXCESSIVE: u64 = 3_600_000;

/// A backup, with the model's state at the time.
pub(crate) struct Backup {
    /// Its creation order.
    number: u64,
    disk: SimDisk,
    accounts: BTreeMap<AccountId, Known>,
    creating: Vec<Shape>,
    history: History,
}

/// The backups and the history of restores.
#[derive(Default)]
pub(crate) struct Backups {
    kept: Vec<Backup>,
    made: u64,
    /// The numbers of the restored backups, in order.
    restored: Vec<u64>,
    /// Whether the operator ever supplied a minimum sequence number.
    told: bool,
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
        before.iter().any(|number| number != last) || !before.is_empty() && (!has_time || self.told)
    }

    /// Whether any backup has been restored.
    pub fn is_restored(&self) -> bool {
        !self.restored.is_empty()
    }
}

impl World {
    /// Takes a backup of the stopped server, or restores and marks an earlier one.
    pub(crate) fn old_files(&mut self) -> Checked {
        if self.server.process.is_some() {
            let death = [Death::Process, Death::Power][self.random.below(2) as usize];
            match self.random.below(2) {
                0 => self.stop()?,
                _ => self.die(death)?,
            }
        }
        if self.backups.kept.is_empty() || self.random.below(3) == 0 {
            // Do not back up a restored directory that has not started yet.
            if !self.restoring {
                self.take_backup();
            }
            return Ok(());
        }
        let index = self.random.below(self.backups.kept.len() as u64) as usize;
        self.restore_backup(index)?;
        let repeated =
            self.backups.restored.iter().rev().skip(1).any(|number| *number == self.backups.kept[index].number);
        self.trace.meet(if repeated {
            "a copy of accounts was put back again"
        } else {
            "a copy of accounts was put back"
        });
        self.mark()
    }

    /// Backs up the stopped server, dropping an older backup if necessary.
    pub(crate) fn take_backup(&mut self) {
        if self.backups.kept.len() == COPIES_MAX {
            let index = self.random.below(COPIES_MAX as u64) as usize;
            self.backups.kept.remove(index);
        }
        self.backups.made += 1;
        let accounts = self.accounts.iter().map(|(id, known)| (*id, known.remembered())).collect();
        let creating = self.creating.iter().map(|(shape, _)| shape.clone()).collect();
        let (number, history, disk) = (self.backups.made, self.seen.history.clone(), self.server.copy());
        self.backups.kept.push(Backup { number, disk, accounts, creating, history });
    }

    /// Replaces the files with a backup. Consumers still remember the lost events.
    pub(crate) fn restore_backup(&mut self, index: usize) -> Checked {
        self.trace.mix(self.server.disk.trace_hash());
        let copied = &self.backups.kept[index];
        let latest = self.backups.restored.iter().max();
        if latest.is_some_and(|latest| *latest > copied.number) {
            self.trace.meet("a copy was put back that is older than one put back before");
        }
        self.backups.restored.push(copied.number);
        let accounts = copied.accounts.iter().map(|(id, known)| (*id, known.remembered())).collect();
        let creating = copied.creating.iter().map(|shape| (shape.clone(), None)).collect();
        let lost = std::mem::replace(&mut self.accounts, accounts);
        self.creating = creating;
        self.seen.history = copied.history.clone();
        let witness = self.server.restore_backup(&copied.disk);
        self.restoring = true;
        let erased = |known: &Known| known.ahead().standing.erased;
        let revived = lost.iter().filter(|(id, known)| erased(known) && !self.accounts.get(id).is_some_and(erased));
        let revived: BTreeSet<Did> = revived.map(|(_, known)| known.did.clone()).collect();
        self.observers.iter_mut().for_each(|observer| observer.revive(&revived));
        for Known { did, rev, .. } in lost.into_values() {
            let newest = rev.max(self.seen.newest_rev(&did)).max(self.backups.lost_rev(&did));
            self.backups.revs.extend(newest.map(|newest| (did, newest)));
        }
        hold(Invariant::Heals, witness.is_ok(), || format!("what lies outside the volume: {witness:?}"))?;
        let ms = PUT_BACK_MS_MIN + self.random.below(CLOCK_LAG_MS_EXCESSIVE);
        self.server.clocks.pass(ms);
        Ok(())
    }

    /// Marks the restore as an operator would. The new machine's clock may differ.
    fn mark(&mut self) -> Checked {
        let clock_lag_ms = match self.random.below(5) {
            0 => self.random.below(CLOCK_LAG_MS_MAX),
            1 => CLOCK_LAG_MS_MAX + self.random.below(CLOCK_LAG_MS_EXCESSIVE),
            _ => 0,
        };
        self.server.clocks.set_clock_lag(clock_lag_ms);
        if clock_lag_ms > 0 {
            self.clock_lagged = true;
            self.trace.meet("a restored server's clock was behind");
        }
        let newest = self.backups.revs.values().copied().max().max(self.seen.rev_max());
        let id = (self.random.below(2) == 0).then(|| self.random.next_u64());
        let rev_min = newest.filter(|_| clock_lag_ms > 0 || self.random.below(3) == 0);
        // The operator may supply a minimum even when none is needed.
        let untold = !self.swarm.witness && self.backups.needs_min_seq(clock_lag_ms == 0 && !self.accounts.is_empty());
        let told = untold || self.random.below(4) == 0;
        let seq_min = self.seen.newest_ever().filter(|_| told);
        self.backups.told |= told;
        self.write_marker(&Marker { id, rev_min, seq_min })?;
        if self.random.below(2) == 0 {
            let death = [Death::Process, Death::Power][self.random.below(2) as usize];
            self.crash(death)?;
        }
        Ok(())
    }

    /// Writes the restore marker.
    pub(crate) fn write_marker(&mut self, marker: &Marker) -> Checked {
        let clock_lag_ms = self.server.clocks.clock_lag_ms();
        self.note(format_args!("a copy is put back, the clock is {clock_lag_ms} ms behind, the marker is {marker:?}"));
        let path = self.server.options().directory.join(MARKER_NAME);
        match files::replace(&self.server.disk, &path, marker.to_string().as_bytes()) {
            Ok(()) => Ok(()),
            Err(error) => violated(Invariant::Heals, format!("the marker cannot be written: {error}")),
        }
    }
}
