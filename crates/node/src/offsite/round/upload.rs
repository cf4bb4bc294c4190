//! One round: uploads what the bucket lacks of each checkpoint, and then the manifest.

use super::checkpoints::Checkpoint;
use super::{FAULT_GRACE_MS, Rounds, Usage, name_of, usage_of};
use crate::api::offsite::Position;
use crate::offsite::bucket::{pack_name, point_name};
use crate::offsite::error::Error;
use crate::offsite::manifest::{Files, Manifest, PackId, Part};
use crate::offsite::partition::PartitionCopy;
use crate::offsite::point::{Kind, Point, Run};
use crate::offsite::source::{Source, salt};
use crate::offsite::{drafts, ownership, place};
use crate::shard::Export;
use highwater_base::Millis;
use highwater_base::planted::{Bug, active};
use highwater_cluster::PartitionId;
use highwater_cluster::version::V9;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

/// A partition that uploads more packs than this in one round gets a draft.
const DRAFT_PACKS_MIN: u64 = 2;
/// At most one point in this time is kept for a deleted database, so that constant deletions do not keep them all.
const DELETION_GAP_MS: u64 = 60_000;

impl Rounds {
    /// Runs one round. It holds no checkpoint afterwards.
    pub fn run(&mut self, source: &mut dyn Source) -> Result<(), Error> {
        self.packer.reset(salt(source));
        self.packer.may_compress = source.topology().supports(V9);
        let result = self.upload(source);
        if matches!(result, Err(Error::Bucket { .. })) {
            // The bucket may come back empty. The audit also fails before any checkpoint while it is down.
            self.audited_at = None;
        } else if result.is_err() {
            // The next round continues with what this one has copied. A failure here marks the pack as lost.
            drop(self.packer.flush());
        }
        result
    }

    fn upload(&mut self, source: &mut dyn Source) -> Result<(), Error> {
        // A bucket that was emptied fails no write, and the next manifest would name packs that are gone.
        if self.audited_at.is_some() && !self.bucket.check_owner(Some(&self.manifest.cluster_id))? {
            self.audited_at = None;
        }
        self.audit_if_due(source)?;
        let older_manual_points = self.newer_manual_points.clone();
        let (checkpoints, may_lack_jobs) = self.pin_all(source)?;
        let time = source.wall();
        let mut manifest = Manifest { may_lack_jobs, parts: BTreeMap::new(), ..self.manifest.clone() };
        let mut usage = BTreeMap::new();
        for (id, checkpoint) in checkpoints {
            let name = name_of(id);
            let topology = source.topology();
            match checkpoint {
                Checkpoint::Unchanged => {}
                Checkpoint::Failed(_) => self.look_for_empty_spool(id, &topology)?,
                Checkpoint::Pinned(..) => drop(self.empty_spools.remove(&id)),
            }
            let (part, used) = match checkpoint {
                Checkpoint::Unchanged => self.earlier_part(&name, None),
                Checkpoint::Failed(_) if self.is_saved_unused(id, &topology) => self.earlier_part(&name, None),
                Checkpoint::Failed(why) => self.without(&name, why, source)?,
                Checkpoint::Pinned(position, export) => match self.copy(id, position, export.as_deref(), source) {
                    Err(Error::Partition { why, .. }) => self.without(&name, why, source)?,
                    copied => copied?,
                },
            };
            manifest.parts.insert(name.clone(), part);
            usage.insert(name, used);
        }
        if manifest.parts.values().all(|part| part.fault.is_none()) {
            self.fault_since = None;
        }
        if !active(Bug::OffsiteManifestFirst) {
            self.packer.flush()?;
        }
        if manifest == self.manifest && !self.is_manifest_lost {
            return Ok(());
        }
        // The upload may have taken hours.
        self.audit_if_due(source)?;
        let packs = BTreeSet::from_iter(usage.values().flat_map(Usage::keys).copied());
        if let Some(pack) = packs.intersection(&self.packer.lost).next() {
            return Err(Error::Missing(pack_name(self.run.history, *pack)));
        }
        if !active(Bug::OffsiteManifestFirst) {
            self.check_packs(&packs)?;
        }
        self.prepare_point(source)?;
        if source.term() != Some(self.term) {
            return Err(Error::Deposed);
        }
        self.end_run_before_deletion(time, source);
        let kind = if manifest.defects().is_empty() { Kind::Complete } else { Kind::Partial };
        let number = self.last_number() + 1;
        let point = Point::new(self.run, number, time, kind);
        assert!(number > self.run.after, "a point's number is above those of the run that it continues");
        assert!(self.packer.is_flushed() || active(Bug::OffsiteManifestFirst), "a manifest is written after its packs");
        let written = self.bucket.put_manifest(&point, &salt(source), &manifest);
        let bytes = if active(Bug::OffsiteSkipsFailedRound) { written.unwrap_or(0) } else { written? };
        if active(Bug::OffsiteManifestFirst) {
            self.packer.flush()?;
        }
        self.withdraw_unless_whole(&point, &packs)?;
        self.copies.retain(|name, _| manifest.parts.contains_key(name));
        let is_first = !self.has_written();
        self.point = Some(Point { bytes, ..point });
        self.manifest = manifest;
        self.usage = usage;
        self.is_manifest_lost = false;
        self.packer.sparse.clear();
        self.newer_manual_points.clear();
        self.end_manual_points(&older_manual_points, &point)?;
        // A record takes effect with its writer's first point, so the status from before it is out of date.
        if is_first && self.is_shared {
            self.audit_points(source)?;
        }
        Ok(())
    }

    /// Deletes a new point whose manifest has not arrived beside its packs, as when a mount returns during that write.
    fn withdraw_unless_whole(&mut self, point: &Point, packs: &BTreeSet<PackId>) -> Result<(), Error> {
        let checked = self.check_packs(packs);
        if matches!(checked, Err(Error::Missing(_))) {
            self.bucket.delete(&point_name(point))?;
        }
        checked
    }

    /// Begins a new run if the next point, at `time`, lacks a database that the newest one has. The last point of a run
    /// is never thinned out.
    fn end_run_before_deletion(&mut self, time: Millis, source: &mut dyn Source) {
        let mut has_deletion = false;
        for copy in self.copies.values_mut() {
            has_deletion |= copy.databases.take_deletion();
        }
        let now = source.monotonic();
        let is_due = has_deletion && self.deletion_at.is_none_or(|at| now >= at + DELETION_GAP_MS);
        if let Some(newest) = self.point.filter(|_| is_due && self.has_written()) {
            self.run =
                Run { after: newest.number, began_ms: time.0, id: self.run.line.run_id(source.draw()), ..self.run };
            self.deletion_at = Some(now);
        }
    }

    fn earlier_part(&self, name: &str, fault: Option<String>) -> (Part, Usage) {
        match self.manifest.parts.get(name).filter(|_| !self.uses_any(name, &self.packer.lost)) {
            Some(part) => {
                let fault = fault.map(|why| format!("it is an older copy, because {why}"));
                (Part { fault, ..part.clone() }, self.usage[name].clone())
            }
            None => (Part { fault, ..Part::default() }, Usage::new()),
        }
    }

    /// Keeps the last good copy of a partition that cannot be read, unless the fault may be over in a moment.
    fn without(&mut self, name: &str, why: String, source: &dyn Source) -> Result<(Part, Usage), Error> {
        let now = source.monotonic();
        if now < *self.fault_since.get_or_insert(now) + FAULT_GRACE_MS {
            return Err(Error::partition(name, why));
        }
        Ok(self.earlier_part(name, Some(why)))
    }

    /// Uploads what the bucket lacks of one checkpoint.
    fn copy(
        &mut self,
        id: PartitionId,
        position: Position,
        export: Option<&dyn Export>,
        source: &mut dyn Source,
    ) -> Result<(Part, Usage), Error> {
        let name = name_of(id);
        let Some(export) = export else {
            let had_files = self.manifest.parts.get(&name).is_some_and(|part| !part.files.is_empty());
            if had_files && position.applied == 0 {
                return Err(Error::partition(&name, "it is not running, and its files are not on this node"));
            }
            self.copies.remove(&name);
            return Ok((Part { position: Some(position), ..Part::default() }, Usage::new()));
        };
        let after = self.last_number();
        let copy = self.copies.entry(name.clone()).or_insert_with(|| PartitionCopy::new(id, Files::new()));
        let uploaded_bytes = || self.bucket.counters.uploaded_bytes.load(Ordering::Relaxed);
        let before = uploaded_bytes();
        let updated = copy.update(&position, export, &mut self.packer);
        if copy.is_source_corrupt && self.reported.insert(id, position.origin) != Some(position.origin) {
            source.report_corrupt(id);
        }
        let lost_bytes = updated?;
        if uploaded_bytes() - before > self.sizes.pack_bytes as u64 * DRAFT_PACKS_MIN {
            self.packer.flush()?;
            drafts::write(&self.bucket, self.run.history, (after, source.wall()), id, &copy.files, &salt(source))?;
        }
        let fault =
            (lost_bytes > 0).then(|| format!("{lost_bytes} bytes were corrupt on the server before their upload"));
        let earlier_pages = self.manifest.parts.get(&name).map_or(&[][..], |part| &part.pages);
        let part = Part {
            position: Some(position.to_stored()),
            fault,
            ..self.packer.part(copy.files.clone(), earlier_pages)?
        };
        let usage = usage_of(copy.files.values().flatten().chain(&part.pages));
        Ok((part, usage))
    }

    fn last_number(&self) -> u64 {
        self.point.map_or(0, |point| point.number).max(self.run.after)
    }

    /// Writes what must be in the bucket before the next manifest.
    fn prepare_point(&mut self, source: &mut dyn Source) -> Result<(), Error> {
        if self.copies.values().any(|copy| copy.is_rolled_back)
            && let Some(point) = &self.point
        {
            ownership::keep(&self.bucket, point, source)?;
        }
        for copy in self.copies.values_mut() {
            copy.is_rolled_back = false;
        }
        let addresses = source.peer_addresses();
        if self.is_manifest_lost || self.recorded.as_ref() != Some(&addresses) {
            place::declare_line(&self.bucket, &self.run, &addresses)?;
            self.recorded = Some(addresses);
        }
        Ok(())
    }
}
