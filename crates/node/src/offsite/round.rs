//! One run's knowledge of the bucket, and the rounds that bring it up to date.

mod audit;
mod checkpoints;
mod upload;

use super::bucket::Bucket;
use super::comparison::is_rolled_back;
use super::drafts;
use super::error::Error;
use super::left_behind;
use super::manifest::{Manifest, PackId, Range};
use super::ownership::{self, Occasion, Start};
use super::packer::{Packer, Sizes};
use super::partition::PartitionCopy;
use super::point::{Point, Run, ranked};
use super::source::{Source, salt};
use super::stray_runs;
use super::writer::Writer;
use crate::api::offsite::{History, Origin};
use crate::data_dir::cluster_file::ClusterFile;
use highwater_base::Digest;
use highwater_cluster::PartitionId;
use std::collections::{BTreeMap, BTreeSet};

/// How long a partition may be unavailable before rounds go on without it. Longer than an election.
pub(super) const FAULT_GRACE_MS: u64 = 10_000;

/// The bytes that a part uses of each pack.
type Usage = BTreeMap<PackId, u64>;

pub(super) struct Rounds {
    bucket: Bucket,
    /// See [`Source::term`].
    pub term: u64,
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
    keep_ms: u64,
    audited_at: Option<u64>,
    is_manifest_lost: bool,
    /// Whether a directory has lost this run's newest point, so that the run may be writing to an empty mount point.
    may_be_unmounted: bool,
    /// Whether the run began in an empty mount point, and the backup has been mounted since. A new run must continue that.
    pub began_unmounted: bool,
    /// Those that a restore would prefer to the newest point, as of the last listing. Empty unless this server is the owner.
    newer_manual_points: Vec<Point>,
    fault_since: Option<u64>,
    /// When a run last ended because a database was deleted.
    deletion_at: Option<u64>,
    pub is_shared: bool,
    pub is_left_out: bool,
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
        keep_ms: u64,
        term: u64,
        occasion: Occasion,
        source: &mut dyn Source,
    ) -> Result<Self, Error> {
        bucket.claim(&cluster.cluster_id, &mut || source.draw())?;
        let mut listing = bucket.listing()?;
        let is_recorded = ownership::record_noted_host(bucket, &listing, source)?;
        let is_rollback = |last: &Point| ownership::is_rollback(bucket, &listing, last, occasion, source);
        if is_recorded || stray_runs::separate_unless(bucket, &listing, is_rollback)? {
            listing = bucket.listing()?;
        }
        let history = ranked(&listing.points, history_of(cluster, source)?);
        let left_behind = match occasion {
            Occasion::Takeover => None,
            _ => occasion.unless_overdue(left_behind::find_for(bucket, &listing, source))?,
        };
        let Start { line, base: point, after, needs_point } =
            ownership::settle(bucket, &listing, history, occasion, source)?;
        if let Some(manual) = left_behind {
            left_behind::note(bucket, &manual, Writer { history, line }, source.wall())?;
        }
        let mut rounds = Self {
            bucket: bucket.clone(),
            term,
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
            keep_ms,
            audited_at: None,
            is_manifest_lost: false,
            may_be_unmounted: false,
            began_unmounted: false,
            newer_manual_points: Vec::new(),
            fault_since: None,
            deletion_at: None,
            is_shared: false,
            is_left_out: false,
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
        if is_rolled_back(&manifest, source) || source.looks_restored() {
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

    pub fn has_written(&self) -> bool {
        self.point.is_some_and(|point| point.run == self.run)
    }

    fn uses_any(&self, name: &str, packs: &BTreeSet<PackId>) -> bool {
        self.usage.get(name).is_some_and(|usage| packs.iter().any(|pack| usage.contains_key(pack)))
    }
}
