//! One run's knowledge of the bucket, and the rounds that bring it up to date.

use super::bucket::{Bucket, POINTS};
use super::drafts;
use super::error::Error;
use super::line;
use super::manifest::{Files, Manifest, PackId, Part, Range};
use super::ownership::{self, Occasion, Start};
use super::packer::{Packer, Sizes};
use super::partition::PartitionCopy;
use super::point::{Kind, Point, Run, ranked, tips};
use super::retention::HOUR_MS;
use super::source::{Source, salt};
use crate::api::offsite::{History, Origin, Position};
use crate::backup::order::{PinOrder, Step, active_spools};
use crate::backup::reader::store_folder;
use crate::backup::unused_spool::is_unused_spool;
use crate::data_dir::cluster_file::ClusterFile;
use crate::shard::Export;
use highwater_base::planted::{Bug, active};
use highwater_base::{Digest, Millis};
use highwater_cluster::version::V9;
use highwater_cluster::{PartitionId, Topology};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

/// How long a round trusts a listing to show that the packs exist. Far below the day for which unused ones stay.
const AUDIT_MS: u64 = 480_000;
/// The same while there are no rounds.
const IDLE_AUDIT_MS: u64 = 3_000_000;
/// How often rounds, and an idle server, look for another server's points.
const RIVAL_CHECK_MS: u64 = 40_000;
/// A partition that uploads more packs than this in one round gets a draft.
const DRAFT_PACKS_MIN: u64 = 2;
/// Partitions that are checkpointed together. Each takes about six round trips between nodes.
const CONCURRENT_PINS: usize = 16;
/// How long a partition may be unavailable before rounds go on without it. Longer than an election.
pub(super) const FAULT_GRACE_MS: u64 = 10_000;

/// At most one point in this time is kept for a deleted database, so that constant deletions do not keep them all.
const DELETION_GAP_MS: u64 = 60_000;

/// The bytes that a part uses of each pack.
type Usage = BTreeMap<PackId, u64>;

enum Checkpoint {
    Unchanged,
    Pinned(Position, Option<Box<dyn Export>>),
    Failed(String),
}

pub(super) struct Rounds {
    bucket: Bucket,
    pub run: Run,
    /// The newest point of this server, and its manifest.
    pub point: Option<Point>,
    pub manifest: Manifest,
    /// By the name of each part of that manifest.
    usage: BTreeMap<String, Usage>,
    copies: BTreeMap<String, PartitionCopy>,
    /// The spools whose parts in that manifest were found to hold no queue.
    empty_spools: BTreeSet<PartitionId>,
    /// The replicas that were told of their corruption.
    reported: BTreeMap<PartitionId, Origin>,
    rivals_checked_at: u64,
    packer: Packer,
    sizes: Sizes,
    audited_at: Option<u64>,
    is_manifest_lost: bool,
    fault_since: Option<u64>,
    /// When a run last ended because a database was deleted.
    deletion_at: Option<u64>,
    pub is_shared: bool,
    /// The addresses with which the line was last recorded.
    recorded: Option<BTreeSet<String>>,
}

fn name_of(id: PartitionId) -> String {
    id.owner().to_string()
}

fn usage_of<'a>(ranges: impl Iterator<Item = &'a Range>) -> Usage {
    let mut usage = Usage::new();
    for range in ranges {
        *usage.entry(range.pack).or_default() += u64::from(range.stored_bytes);
    }
    usage
}

/// Whether a read found an object corrupt or missing. Other errors are passed on.
fn is_damaged(read: Result<(), Error>) -> Result<bool, Error> {
    match read {
        Err(error @ (Error::Corrupt(_) | Error::Missing(_))) => {
            tracing::warn!(event = "offsite_damaged", %error, "uploading the data again; older restore points may stay damaged");
            Ok(true)
        }
        read => read.map(|()| false),
    }
}

/// Every stream group records the last restore, so all nodes find the same history.
fn history_of(cluster: &ClusterFile, source: &mut dyn Source) -> Result<History, Error> {
    let position = (0..cluster.groups).find_map(|group| source.position(PartitionId::Streams(group)).ok());
    let history = position.ok_or_else(|| Error::partition("the streams", "no group is serving"))?.history;
    // Two new clusters may both take a prefix, since there are no conditional writes.
    let of_cluster = Digest::of(cluster.cluster_id.as_bytes()).0.first_chunk().copied().map_or(0, u64::from_le_bytes);
    Ok(History { nonce: history.nonce ^ of_cluster, ..history })
}

impl Rounds {
    /// Begins a run after the newest point of the cluster's line. See [`ownership::settle`].
    pub fn begin(
        bucket: &Bucket,
        cluster: &ClusterFile,
        sizes: Sizes,
        occasion: Occasion,
        source: &mut dyn Source,
    ) -> Result<Self, Error> {
        bucket.claim(&cluster.cluster_id, &mut || source.draw())?;
        let mut listing = bucket.listing()?;
        if ownership::record_noted_host(bucket, &listing, source)? {
            listing = bucket.listing()?;
        }
        let history = ranked(&listing.points, history_of(cluster, source)?);
        let Start { line, base: point, after, needs_point } =
            ownership::settle(bucket, &listing, history, occasion, source)?;
        let mut rounds = Self {
            bucket: bucket.clone(),
            run: Run { history, after, began_ms: source.wall().0, id: line.run_id(source.draw()), line },
            point,
            manifest: Manifest {
                cluster_id: cluster.cluster_id.clone(),
                node: cluster.node.0,
                groups: cluster.groups,
                may_lack_jobs: false,
                parts: BTreeMap::new(),
            },
            usage: BTreeMap::new(),
            copies: BTreeMap::new(),
            empty_spools: BTreeSet::new(),
            reported: BTreeMap::new(),
            rivals_checked_at: 0,
            packer: Packer::new(bucket.clone(), history, sizes, salt(source)),
            sizes,
            audited_at: None,
            is_manifest_lost: false,
            fault_since: None,
            deletion_at: None,
            is_shared: false,
            recorded: None,
        };
        if let Some(point) = point {
            rounds.is_manifest_lost = is_damaged(rounds.load(point, source))? || needs_point;
        }
        for (id, files) in drafts::read(bucket, history, after)? {
            rounds.copies.insert(name_of(id), PartitionCopy::new(id, files));
        }
        Ok(rounds)
    }

    fn load(&mut self, point: Point, source: &mut dyn Source) -> Result<(), Error> {
        let manifest = self.bucket.manifest(&point)?;
        let is_rolled_back = PartitionId::permanent(manifest.groups).any(|id| {
            let saved = manifest.parts.get(&name_of(id)).and_then(|part| part.position);
            saved.is_some_and(|saved| source.position(id).is_ok_and(|now| now.is_rolled_back_from(&saved.to_actual())))
        });
        if is_rolled_back || source.looks_restored() {
            ownership::keep(&self.bucket, &point, source)?;
        }
        for (name, part) in manifest.parts {
            let Some(id) = PartitionId::from_name(&name) else { continue };
            let mut lost = Vec::new();
            let files = self.bucket.files(self.run.history, &part, &mut lost)?;
            if !lost.is_empty() {
                self.packer.lost.extend(part.pages.iter().map(|page| page.pack));
            }
            self.usage.insert(name.clone(), usage_of(files.values().flatten().chain(&part.pages)));
            self.copies.insert(name.clone(), PartitionCopy::new(id, files));
            self.manifest.parts.insert(name, part);
        }
        Ok(())
    }

    fn ranges(&self) -> impl Iterator<Item = &Range> {
        let pages = self.manifest.parts.values().flat_map(|part| &part.pages);
        self.copies.values().flat_map(|copy| copy.files.values().flatten()).chain(pages)
    }

    /// The packs that the next manifest may name.
    pub fn packs_in_use(&self) -> BTreeSet<PackId> {
        self.ranges().map(|range| range.pack).chain(self.usage.values().flat_map(Usage::keys).copied()).collect()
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
            ownership::declare_line(&self.bucket, &self.run, &addresses)?;
            self.recorded = Some(addresses);
        }
        Ok(())
    }

    fn has_written(&self) -> bool {
        self.point.is_some_and(|point| point.run == self.run)
    }

    /// Looks for the newest manifest, and for those of other servers.
    fn audit_points(&mut self, source: &dyn Source) -> Result<(), Error> {
        let mut listing = self.bucket.listing()?;
        if ownership::adopt(&self.bucket, &listing, self.run.writer(), source)? {
            listing = self.bucket.listing()?;
        }
        let is_cluster = !source.peer_addresses().is_empty();
        let mut markers = ownership::corrections(&listing, &self.run, self.point, is_cluster);
        let directory = source.directory().map(|directory| line::directory_marker(self.run.writer(), directory));
        markers.extend(directory.filter(|marker| !listing.has_marker(marker)));
        if !markers.is_empty() {
            self.bucket.put_markers(POINTS, markers)?;
            listing = self.bucket.listing()?;
        }
        let is_listed = |own: Point| listing.points.iter().any(|point| Point { record: own.record, ..*point } == own);
        self.is_manifest_lost |= self.point.is_some_and(|own| !is_listed(own));
        // A clone with the same host or addresses writes to the same line, so only the times of its points show it.
        let is_clone = |tip: &Point| {
            let is_recent = source.wall().0.abs_diff(tip.time.0) < HOUR_MS;
            tip.is_in_line_of(&self.run) && tip.overlaps(&self.run) && is_recent
        };
        let has_clone = self.has_written() && tips(&listing.points).iter().any(is_clone);
        self.is_shared = has_clone || ownership::is_shared(&listing, self.run.writer());
        self.rivals_checked_at = source.monotonic();
        Ok(())
    }

    /// Looks between rounds for a server that has ended this line. That server learns from it that this one still runs.
    pub fn watch_line(&mut self, source: &dyn Source) {
        let now = source.monotonic();
        if now < self.rivals_checked_at + RIVAL_CHECK_MS {
            return;
        }
        self.rivals_checked_at = now;
        // No write is waiting. The next round or audit reports a failure that lasts.
        if let Err(error) = self.audit_points(source) {
            tracing::debug!(event = "offsite_round_failed", %error, "cannot list the restore points");
        }
    }

    /// Compares the bucket with what this run takes to be there. The next round replaces what is missing or truncated.
    pub fn audit(&mut self, source: &mut dyn Source) -> Result<(), Error> {
        let began = source.monotonic();
        self.bucket.claim(&self.manifest.cluster_id, &mut || source.draw())?;
        self.audit_points(source)?;
        let packs = self.bucket.packs(self.run.history)?;
        let tag_bytes = self.bucket.cipher.tag_bytes() as u64;
        let is_cut = |range: &&Range| packs.get(&range.pack).is_some_and(|bytes| *bytes < range.end() + tag_bytes);
        let mut lost = BTreeSet::from_iter(self.ranges().filter(is_cut).map(|range| range.pack));
        // A failed upload may have left part of a pack.
        let is_lost = |pack: &PackId| self.packer.lost.contains(pack) || !packs.contains_key(pack);
        lost.extend(self.packs_in_use().into_iter().filter(is_lost));
        let found = lost.difference(&self.packer.lost).count();
        if found > 0 {
            tracing::warn!(
                event = "offsite_damaged",
                packs = found,
                "objects are missing or truncated; uploading the data again. Older restore points may stay damaged"
            );
        }
        self.packer.lost = lost;
        if self.has_written() {
            self.packer.sparse = self.sparse_packs(&packs);
        }
        self.audited_at = Some(began);
        Ok(())
    }

    /// Whether the bucket should be audited although nothing has changed.
    pub fn is_audit_overdue(&self, now: u64) -> bool {
        self.audited_at.is_none_or(|at| now >= at + IDLE_AUDIT_MS)
    }

    /// Reads back what is in use of a pack, and returns the bytes read. The next round replaces a corrupt one.
    pub fn verify_pack(&mut self, pack: PackId) -> Result<u64, Error> {
        let mut ranges = Vec::from_iter(self.ranges().filter(|range| range.pack == pack).copied());
        ranges.sort_by_key(|range| range.offset);
        let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else { return Ok(0) };
        let is_known_lost = self.packer.lost.contains(&pack);
        if !is_known_lost
            && is_damaged(self.bucket.download(self.run.history, &ranges, &mut |_, bytes| bytes.map(drop)))?
        {
            self.packer.lost.insert(pack);
        }
        Ok(u64::from(last.offset - first.offset + last.stored_bytes))
    }

    /// Reads back the newest manifest, after an audit. The next round replaces a corrupt one.
    pub fn verify_manifest(&mut self) -> Result<(), Error> {
        if let Some(point) = self.point.filter(|_| !self.is_manifest_lost) {
            self.is_manifest_lost = is_damaged(self.bucket.manifest(&point).map(drop))?;
        }
        Ok(())
    }

    /// Large packs of which less than a quarter is used, up to one pack of used bytes.
    fn sparse_packs(&self, sizes: &BTreeMap<PackId, u64>) -> BTreeSet<PackId> {
        let mut used = Usage::new();
        for (pack, bytes) in self.usage.values().flatten() {
            *used.entry(*pack).or_default() += bytes;
        }
        let pack_bytes = self.sizes.pack_bytes as u64;
        let mut moved_bytes = 0;
        let mut sparse = BTreeSet::new();
        for (pack, bytes) in used {
            if moved_bytes < pack_bytes && sizes.get(&pack).is_some_and(|size| *size > (4 * bytes).max(pack_bytes / 16))
            {
                moved_bytes += bytes;
                sparse.insert(pack);
            }
        }
        sparse
    }

    fn audit_if_due(&mut self, source: &mut dyn Source) -> Result<(), Error> {
        let is_fresh = self.audited_at.is_some_and(|at| source.monotonic() < at + AUDIT_MS);
        if !is_fresh {
            self.audit(source)
        } else if source.monotonic() >= self.rivals_checked_at + RIVAL_CHECK_MS {
            self.audit_points(source)
        } else {
            Ok(())
        }
    }

    fn uses_any(&self, name: &str, packs: &BTreeSet<PackId>) -> bool {
        self.usage.get(name).is_some_and(|usage| packs.iter().any(|pack| usage.contains_key(pack)))
    }

    fn has_saved(&self, name: &str, position: &Position) -> bool {
        let saved = self.manifest.parts.get(name).filter(|part| part.fault.is_none()).and_then(|part| part.position);
        saved.is_some_and(|saved| saved.to_actual().has_same_writes(position))
            && !self.uses_any(name, &self.packer.lost)
    }

    /// Whether a spool holds no queue, now and in the bucket. That copy is then exact, even while the spool is down.
    fn is_saved_unused(&self, id: PartitionId, topology: &Topology) -> bool {
        self.empty_spools.contains(&id)
            && is_unused_spool(id, topology)
            && !self.uses_any(&name_of(id), &self.packer.lost)
    }

    /// Reads the index of an unused spool's part, to see whether that is empty too.
    fn look_for_empty_spool(&mut self, id: PartitionId, topology: &Topology) -> Result<(), Error> {
        let Some(part) = self.manifest.parts.get(&name_of(id)) else { return Ok(()) };
        if !is_unused_spool(id, topology) || self.empty_spools.contains(&id) {
            return Ok(());
        }
        let is_empty = self.bucket.with_index(self.run.history, &part.files, &store_folder(id), |store| {
            store.read_index(id.owner()).is_ok_and(|index| index.states().next().is_none())
        });
        match is_empty {
            Ok(true) => drop(self.empty_spools.insert(id)),
            Err(error) if !error.is_damage() => return Err(error),
            _ => {}
        }
        Ok(())
    }

    /// Whether the bucket has every write that was acknowledged before this call. Sends nothing to the bucket.
    pub fn is_current(&mut self, source: &mut dyn Source) -> bool {
        let topology = source.topology();
        let spools = active_spools(&topology).into_iter().map(PartitionId::Spool);
        let ids = Vec::from_iter(PartitionId::permanent(self.manifest.groups).chain(spools));
        let are_saved = |ids: &[PartitionId]| {
            let mut positions = ids.iter().zip(source.positions(ids));
            positions.all(|(id, position)| match position {
                Ok(position) => self.has_saved(&name_of(*id), &position),
                Err(_) => self.is_saved_unused(*id, &topology),
            })
        };
        let is_current = !self.is_manifest_lost
            && self.manifest.defects().is_empty()
            && ids.chunks(CONCURRENT_PINS).chain([&[PartitionId::Pds][..]]).all(are_saved);
        if is_current {
            self.fault_since = None;
        }
        is_current
    }

    /// Runs one round in `term`. It holds no checkpoint afterwards.
    pub fn run(&mut self, term: u64, source: &mut dyn Source) -> Result<(), Error> {
        self.packer.reset(salt(source));
        self.packer.may_compress = source.topology().supports(V9);
        let result = self.upload(term, source);
        if matches!(result, Err(Error::Bucket { .. })) {
            // The bucket may come back empty. The audit also fails before any checkpoint while it is down.
            self.audited_at = None;
        } else if result.is_err() {
            // The next round continues with what this one has copied. A failure here marks the pack as lost.
            drop(self.packer.flush());
        }
        result
    }

    fn upload(&mut self, term: u64, source: &mut dyn Source) -> Result<(), Error> {
        // A bucket that was emptied fails no write, and the next manifest would name packs that are gone.
        if self.audited_at.is_some() && !self.bucket.check_owner(Some(&self.manifest.cluster_id))? {
            self.audited_at = None;
        }
        self.audit_if_due(source)?;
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
        if let Some(pack) = usage.values().flat_map(Usage::keys).find(|pack| self.packer.lost.contains(*pack)) {
            return Err(Error::Missing(super::bucket::pack_name(self.run.history, *pack)));
        }
        self.prepare_point(source)?;
        if source.term() != Some(term) {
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
        self.copies.retain(|name, _| manifest.parts.contains_key(name));
        self.point = Some(Point { bytes, ..point });
        self.manifest = manifest;
        self.usage = usage;
        self.is_manifest_lost = false;
        self.packer.sparse.clear();
        Ok(())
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

    /// Also returns whether the checkpoints may lack outbox jobs.
    fn pin_all(&self, source: &mut dyn Source) -> Result<(BTreeMap<PartitionId, Checkpoint>, bool), Error> {
        let mut order = PinOrder::new(self.manifest.groups, source.monotonic());
        let mut checkpoints = BTreeMap::new();
        let may_lack_jobs = loop {
            match order.next(&source.topology(), source.monotonic())? {
                Step::Begin => checkpoints.clear(),
                Step::Pin(id) if checkpoints.contains_key(&id) => {}
                // The order among stream groups does not matter.
                Step::Pin(PartitionId::Streams(first)) => {
                    let groups = (first..self.manifest.groups).take(CONCURRENT_PINS).map(PartitionId::Streams);
                    checkpoints.extend(self.pin(&Vec::from_iter(groups), source));
                }
                Step::Pin(id) => checkpoints.extend(self.pin(&[id], source)),
                Step::Done => break false,
                Step::TooSlow { .. } if !source.may_have_outbox() => break false,
                Step::TooSlow { may_repeat: false } => break true,
                Step::TooSlow { may_repeat: true } => {}
            }
        };
        checkpoints.extend(self.pin(&[PartitionId::Pds], source));
        // Without the control group, a spool that is not listed may still exist.
        if matches!(checkpoints[&PartitionId::Control], Checkpoint::Failed(_)) {
            for id in self.manifest.parts.keys().filter_map(|name| PartitionId::from_name(name)) {
                if !checkpoints.contains_key(&id) {
                    checkpoints.extend(self.pin(&[id], source));
                }
            }
        }
        Ok((checkpoints, may_lack_jobs))
    }

    fn pin(&self, ids: &[PartitionId], source: &mut dyn Source) -> Vec<(PartitionId, Checkpoint)> {
        let mut checkpoints = Vec::new();
        let mut changed = Vec::new();
        for (id, position) in ids.iter().copied().zip(source.positions(ids)) {
            let name = name_of(id);
            match position {
                Ok(position) if self.has_saved(&name, &position) && !self.uses_any(&name, &self.packer.sparse) => {
                    checkpoints.push((id, Checkpoint::Unchanged));
                }
                Ok(position) => changed.push((id, position)),
                Err(why) => checkpoints.push((id, Checkpoint::Failed(why.to_string()))),
            }
        }
        let ids = Vec::from_iter(changed.iter().map(|(id, _)| *id));
        let exports = source.pins(&ids);
        // Only these show which replica each checkpoint is from.
        let later = source.positions(&ids);
        for ((id, position), results) in changed.into_iter().zip(exports.into_iter().zip(later)) {
            let checkpoint = match results {
                (Ok(export), Ok(later)) if later.origin == position.origin => Checkpoint::Pinned(position, export),
                (Ok(_), Ok(_)) => Checkpoint::Failed("its leader changed".to_owned()),
                (Err(why), _) | (_, Err(why)) => Checkpoint::Failed(why.to_string()),
            };
            checkpoints.push((id, checkpoint));
        }
        checkpoints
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
}
