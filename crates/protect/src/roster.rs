//! Keeps the members in a directory's record current during a run, and acts on what commands have added to it.

use crate::error::Result;
use crate::files::{Running, request_repair};
use crate::inventory::DirectoryRecord;
use crate::member::{Database, Directory, Registry};
use crate::missing_members::MissingMembers;
use crate::ownership::Ownership;
use crate::record::{self, FILES};
use highwater_base::Lock as _;
use highwater_disk::OsDisk;
use highwater_sqlite::capture::{DirectoryAccess, Findings, WriterRecord, mirror_of};
use highwater_sqlite::snapshot;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often the record is read although the members have not changed.
const READ_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Roster {
    ownership: Arc<Ownership>,
    registry: Arc<Registry>,
    /// The members that this run answers for. A lost one is not among them, so its name stays in the record.
    recorded: BTreeSet<String>,
    access: Option<DirectoryAccess>,
    /// `None` until the first turn, which finds a rollback that has begun during the start.
    read_at: Option<Instant>,
    /// The last record that was read whole.
    intact: Option<WriterRecord>,
    /// The commits with which an adoption is stored, until the record no longer shows it.
    adopted: Option<Vec<(Arc<Database>, u64)>>,
    /// Present after a start in an outage.
    missing: Option<MissingMembers>,
}

impl Roster {
    pub fn new(ownership: Arc<Ownership>, registry: Arc<Registry>, recorded: BTreeSet<String>) -> Self {
        Self { ownership, registry, recorded, access: None, read_at: None, intact: None, adopted: None, missing: None }
    }

    /// For a start that could not list its URL. Fails the verdict if the record has members that this disk lacks.
    pub fn look_for_missing_members(&mut self, directory: &Directory) {
        let members = Vec::from_iter(self.registry.databases.locked().iter().map(|it| it.name.relative.clone()));
        self.missing.insert(MissingMembers::new(directory)).note_members(members);
    }

    /// Ends the record's adoption once all that the start has found is stored.
    pub fn await_adoption(&mut self) {
        let databases = self.registry.databases.locked();
        self.adopted = Some(databases.iter().map(|it| (it.clone(), it.capture.logged_commit())).collect());
    }

    pub fn awaits_adoption(&self) -> bool {
        self.adopted.is_some()
    }

    pub fn has_stored_adoption(&self, files: Option<&Running>) -> bool {
        let is_stored = |(database, commit): &(Arc<Database>, u64)| database.capture.acknowledged_commit() >= *commit;
        self.adopted.as_ref().is_some_and(|adopted| adopted.iter().all(is_stored)) && files.is_none_or(Running::has_cut)
    }

    pub fn is_read_due(&self) -> bool {
        self.read_at.is_none_or(|at| at.elapsed() >= READ_INTERVAL)
    }

    /// Without `must_read`, it makes a request only if the members or the directory's mode have changed.
    pub fn update(&mut self, files: Option<&Running>, must_read: bool) {
        let mut databases = self.registry.databases.locked().clone();
        databases.retain(|it| it.name.is_in_directory() && it.capture.acknowledged_commit() > 0);
        let mut members = BTreeSet::from_iter(databases.iter().map(|database| database.name.relative.clone()));
        if files.is_some_and(|files| files.barrier().writer.get().is_some()) {
            members.insert(FILES.to_owned());
        }
        let root = files.map(|files| &files.barrier().disk.root).filter(|root| root.exists());
        let access = root.map_or(self.access, |root| DirectoryAccess::of(root));
        let ends_adoption = self.has_stored_adoption(files);
        if members == self.recorded && access == self.access && !must_read && !ends_adoption {
            return;
        }
        if let Some(missing) = &mut self.missing {
            missing.note_members(members.iter().cloned());
        }
        let updated = self.ownership.update_record(Duration::ZERO, |record| {
            // Without a host, the record has been deleted together with its directory.
            if record.host.is_some() {
                record.members = &(&record.members | &(&members - &self.recorded)) - &(&self.recorded - &members);
                record.access = access;
                record.rollback.take_if(|it| ends_adoption && it.is_adoption && !it.restarted);
            }
        });
        match updated.and_then(|record| self.repair(record, &members)) {
            Err(error) if error.is_outage() => return,
            // A key may allow only the databases' own streams.
            Err(_) => {}
            Ok(record) => self.follow(&record, files),
        }
        self.adopted.take_if(|_| ends_adoption);
        self.recorded = members;
        self.access = access;
        self.read_at = Some(Instant::now());
    }

    /// Writes a damaged record again. One that was deleted stays so.
    fn repair(&self, record: WriterRecord, members: &BTreeSet<String>) -> Result<WriterRecord> {
        let Some(intact) = &self.intact else { return Ok(record) };
        if record.host.is_some() || !self.ownership.has_record()? {
            return Ok(record);
        }
        self.ownership.update_record(Duration::ZERO, |record| {
            if record.host.is_none() {
                // A command may have added these since the damage.
                let added = std::mem::replace(record, intact.clone());
                record.damage = added.damage;
                record.rollback = added.rollback.or(record.rollback.take());
                record.deployment = added.deployment.or(record.deployment.take());
                record.renamed.extend(added.renamed);
                record.deleted.extend(added.deleted);
                record.members = &(&intact.members - &self.recorded) | members;
            }
        })
    }

    /// Acts on a record that has just been read.
    pub fn follow(&mut self, record: &WriterRecord, files: Option<&Running>) {
        if record.host.is_some() {
            self.intact = Some(record.clone());
        }
        let condition = if self.adopted.is_some() {
            record::loss(&self.ownership.url, record)
        } else {
            record::condition(&self.ownership.url, record)
        };
        let condition = condition.or_else(|| self.missing.as_ref()?.condition(record));
        let before = std::mem::replace(&mut *self.registry.whole_condition.locked(), condition.clone());
        if before != condition {
            for database in self.registry.databases.locked().clone() {
                DirectoryRecord::set_condition(&database.name.file, condition.as_ref());
            }
            if let Some(condition) = &condition {
                log!("warning: not protected: {}", condition.message);
            }
            if let Some(files) = files {
                files.show_whole_condition(condition);
            }
        }
        let Some(findings) = &record.damage else { return };
        // The findings leave the record only once they are on this disk. After a failure, the next read tries again.
        let is_taken = self.request_repairs(findings, files).is_ok();
        if is_taken {
            drop(self.ownership.update_record(Duration::ZERO, |now| _ = now.damage.take_if(|it| it == findings)));
        }
    }

    fn request_repairs(&self, findings: &Findings, files: Option<&Running>) -> std::io::Result<()> {
        let mut databases = self.registry.databases.locked().clone();
        databases.retain(|database| findings.databases.contains(&database.name.relative));
        for mirror in databases.iter().filter_map(|database| mirror_of(&database.name.file)) {
            snapshot::request_repair(&OsDisk::default(), &mirror)?;
        }
        files
            .zip(findings.chunks.as_ref())
            .map_or(Ok(()), |(files, chunks)| request_repair(&files.barrier().disk.root, chunks))
    }
}
