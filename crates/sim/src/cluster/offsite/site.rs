//! A cluster with an uploader on each node, and the checks of what they write.

use super::extras::{Content, read_stream, verify_pds};
use super::shop::{self, Item, MARK, Shop};
use super::source::{Clocks, NodeSource};
use super::store::Store;
use crate::cluster::recovery::contains;
use crate::cluster::world::{Cluster, DATA, Event, STREAM_GROUPS};
use crate::invariants::{Checked, Invariant, hold, violated};
use highwater_base::NodeId;
use highwater_base::random::SplitMix;
use highwater_disk::{Disk, SimDisk};
use highwater_node::backup::verify_from;
use highwater_node::data_dir::cluster_file::ClusterFile;
use highwater_node::offsite::{
    Backup, Bucket, Error, Key, Kind, OffsiteStatus, Options, Point, Sizes, Source, Uploader, choose,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

pub(super) const DAY_MS: u64 = 86_400_000;
const OPTIONS: Options = Options {
    interval_ms: 1_000,
    keep_ms: 7 * DAY_MS,
    sizes: Sizes { pack_bytes: 4 << 20, merged_ranges: 2, inline_files: 0 },
};

pub(super) struct Site<'a> {
    pub cluster: &'a mut Cluster,
    pub shop: Shop,
    pub store: Arc<Store>,
    pub key: Option<Key>,
    pub clocks: Clocks,
    /// What the peer addresses that the uploaders see begin with, if they see any.
    pub network: Option<&'static str>,
    /// Where a single server runs.
    pub host: Option<&'static str>,
    /// The identity of its data directory, which a disk clone shares.
    pub directory: u64,
    /// By node, with the ID of its process.
    pub uploaders: BTreeMap<u64, (u64, Uploader)>,
    /// The points that this site wrote, and what each restored then.
    pub written: Vec<(Point, BTreeSet<Item>)>,
    /// When a step first found each acknowledged item.
    seen_at: BTreeMap<Item, u64>,
}

/// A single node that starts on `disk`.
pub(super) fn server_on(disk: SimDisk, seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed, false);
    cluster.size = 1;
    // A backup restores as the node that uploaded it.
    let node = ClusterFile::read(&disk, Path::new(DATA)).ok().flatten().map_or(1, |file| file.node.0);
    cluster.disks = BTreeMap::from([(node, disk)]);
    cluster.schedule.after(0, Event::Start(node));
    cluster
}

/// Whether a point is listed, whatever has become of its line.
pub(super) fn is_among(point: &Point, points: &[Point]) -> bool {
    points.iter().any(|other| (other.time, other.kind) == (point.time, point.kind) && other.id() == point.id())
}

pub(super) fn open(bucket: &Bucket, point: Point) -> Result<Backup, Error> {
    let mut backup = Backup::open(bucket, point)?;
    // More would make the order of disk operations random.
    backup.workers = 1;
    Ok(backup)
}

pub(super) fn restore_onto(backup: &Backup, disk: &SimDisk) -> Result<u64, Error> {
    backup.restore(&(Arc::new(disk.clone()) as Arc<dyn Disk>), Path::new(DATA), &mut SplitMix::new(7), &mut |_| {})
}

/// Cuts the power of a restored disk, starts a server on it, and reads everything.
pub(super) fn served_from(disk: SimDisk) -> Checked<BTreeSet<Item>> {
    disk.power_loss();
    shop::contents(&mut server_on(disk, 1)).map_err(|violation| Invariant::BackupRestores.violation(violation.seen))
}

impl<'a> Site<'a> {
    pub fn new(cluster: &'a mut Cluster, store: Arc<Store>, key: Option<Key>) -> Self {
        let (shop, clocks, uploaders, written, seen_at) = Default::default();
        Self { cluster, shop, store, key, clocks, network: None, host: None, directory: 0, uploaders, written, seen_at }
    }

    /// The bucket as it is now. Reading it is not counted, and does not fail.
    pub fn view(&self) -> Bucket {
        Bucket::new(Arc::new(self.store.copy()), self.key.clone())
    }

    pub fn points(&self) -> Vec<Point> {
        self.view().points().expect("a bucket without faults")
    }

    pub fn newest(&self) -> Point {
        self.written.last().expect("a round has run").0
    }

    pub fn restored_disk(&self, point: Point) -> Checked<SimDisk> {
        let disk = SimDisk::new(1);
        let restored = open(&self.view(), point).and_then(|backup| restore_onto(&backup, &disk));
        restored.map_err(|error| Invariant::BackupRestores.violation(format!("{point}: {error}")))?;
        Ok(disk)
    }

    pub fn run_for(&mut self, milliseconds: u64) -> Checked {
        self.cluster.run_for(milliseconds, &mut self.shop)
    }

    /// Opens the shop until it has had a write acknowledged.
    pub fn write(&mut self) -> Checked {
        let before = self.shop.acknowledged.len();
        self.shop.is_open = true;
        for _ in 0..1_000 {
            self.run_for(50)?;
            if self.shop.acknowledged.len() > before {
                return Ok(());
            }
        }
        violated(Invariant::Heals, "no write is acknowledged")
    }

    /// Steps every node's uploader. Returns the status of one that uploads.
    pub fn step(&mut self) -> Checked<Option<OffsiteStatus>> {
        let mut status = None;
        for (node, process) in Vec::from_iter(self.cluster.up.iter().map(|(node, process)| (*node, process.id))) {
            status = self.step_node(node, process, |uploader, source| uploader.step(source).is_some())?.or(status);
        }
        Ok(status)
    }

    /// Runs `backup take-over`.
    pub fn take_over(&mut self) -> Checked {
        for (node, process) in Vec::from_iter(self.cluster.up.iter().map(|(node, process)| (*node, process.id))) {
            self.step_node(node, process, |uploader, source| uploader.take_over(source).is_ok())?;
        }
        self.catch_up()
    }

    /// Ends a single server's backup as a clean shutdown does.
    pub fn stop(&mut self) -> Checked {
        for (node, process) in Vec::from_iter(self.cluster.up.iter().map(|(node, process)| (*node, process.id))) {
            self.step_node(node, process, |uploader, source| {
                let record_stop = uploader.stop_recorder(source).expect("a single server with a point");
                record_stop();
                true
            })?;
        }
        Ok(())
    }

    /// `action` returns whether the node uploads.
    fn step_node(
        &mut self,
        node: u64,
        process: u64,
        action: fn(&mut Uploader, &mut dyn Source) -> bool,
    ) -> Checked<Option<OffsiteStatus>> {
        let acknowledged = self.shop.acknowledged.clone();
        let extras = self.shop.extras.as_ref().map(|extras| (extras.acknowledged_forks.clone(), extras.firehose_seq()));
        let began = self.now();
        self.seen_at = acknowledged.iter().map(|item| (*item, *self.seen_at.get(item).unwrap_or(&began))).collect();
        let before = self.points();
        let mut uploader = match self.uploaders.remove(&node) {
            Some((owner, uploader)) if owner == process => uploader,
            _ => {
                let bucket = Bucket::new(Arc::clone(&self.store) as _, self.key.clone());
                let cluster_id = "simulated".to_owned();
                let file = ClusterFile { cluster_id, node: NodeId(node), groups: STREAM_GROUPS, bootstrapped: true };
                // Large packs have their ranges merged, and of small ones a round needs several.
                let mut options = OPTIONS;
                if self.shop.extras.is_some() {
                    options.sizes.pack_bytes = 256 << 10;
                } else if !self.written.is_empty() && self.cluster.chance(30) {
                    options.sizes.pack_bytes = 16 << 10;
                }
                Uploader::new(bucket, file, options, self.now())
            }
        };
        let mut source = NodeSource {
            cluster: self.cluster,
            shop: &mut self.shop,
            store: &self.store,
            node,
            process,
            clocks: self.clocks,
            network: self.network,
            host: self.host,
            directory: self.directory,
            checked: Ok(()),
        };
        let uploads = action(&mut uploader, &mut source);
        let wall = source.wall();
        source.checked?;
        let status = uploader.status(self.now());
        self.uploaders.insert(node, (process, uploader));
        let after = self.points();
        for point in after.iter().filter(|point| point.kind != Kind::Kept && !is_among(point, &before)) {
            self.check_new_point(*point, &acknowledged)?;
            if let Some((forks, seq)) = extras.as_ref().filter(|_| point.kind == Kind::Complete) {
                self.check_extras(*point, forks, *seq)?;
            }
        }
        if before.iter().any(|point| !is_among(point, &after)) {
            self.cluster.trace.count("point expired");
            self.check_last_complete_stays()?;
        }
        let is_saved = self.written.last().is_some_and(|(_, items)| items.is_superset(&acknowledged));
        hold(Invariant::StatusIsHonest, status.lag_ms > 0 || is_saved, || format!("writes are missing: {status:?}"))?;
        self.check_lag_max(status.lag_ms_max(wall))?;
        Ok(uploads.then_some(status))
    }

    /// Outboxes delete the rows that are older than this.
    fn check_lag_max(&self, lag_ms_max: u64) -> Checked {
        let is_saved = |item| self.written.last().is_some_and(|(_, items)| items.contains(item));
        let missing = self.seen_at.iter().find(|(item, at)| self.now() - **at > lag_ms_max && !is_saved(*item));
        hold(Invariant::StatusIsHonest, missing.is_none(), || format!("{missing:?} is older than {lag_ms_max} ms"))
    }

    pub fn now(&self) -> u64 {
        self.cluster.now() + self.clocks.skipped_ms + self.store.state().busy_ms
    }

    fn check_new_point(&mut self, point: Point, acknowledged: &BTreeSet<Item>) -> Checked {
        self.cluster.note(if point.kind == Kind::Complete { "complete point" } else { "partial point" }, point.time.0);
        let items = served_from(self.restored_disk(point)?)?;
        if point.kind == Kind::Complete {
            let missing = acknowledged.difference(&items).next();
            hold(Invariant::BackupRestores, missing.is_none(), || format!("{point} lacks {missing:?}"))?;
            let has_order = |number| (0..STREAM_GROUPS).any(|group| items.contains(&Item::Order(group, number)));
            let orphan = items.iter().find(|item| matches!(item, Item::Job(number) if !has_order(*number)));
            hold(Invariant::JobsAreReplicated, orphan.is_none(), || {
                format!("{point} has {orphan:?} without its order")
            })?;
        }
        self.written.push((point, items));
        Ok(())
    }

    /// Every fork and repository of a complete point can be read, and those acknowledged before its round are there.
    fn check_extras(&mut self, point: Point, forks: &BTreeSet<String>, firehose_seq: u64) -> Checked {
        let scratch: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let verified = open(&self.view(), point)
            .and_then(|backup| Ok(verify_from(&backup, &scratch, Path::new(DATA), &mut drop)?));
        let (found, _) = verified.map_err(|error| Invariant::BackupRestores.violation(error.to_string()))?;
        hold(Invariant::BackupRestores, found.losses.is_empty() && found.faults.is_empty(), || format!("{found:?}"))?;
        if !found.omitted_forks.is_empty() {
            self.cluster.trace.count("fork between checkpoints");
        }
        let disk = self.restored_disk(point)?;
        let pds = verify_pds(self.cluster, &disk)?;
        hold(Invariant::BackupRestores, pds.faults.is_empty() && pds.ceiling >= firehose_seq, || {
            format!("{point}: {pds:?}")
        })?;
        disk.power_loss();
        let mut server = server_on(disk, 1);
        for path in self.shop.extras.iter().flat_map(|extras| &extras.forks) {
            let content = read_stream(&mut server, path)?;
            let is_right =
                matches!(content, Content::Bytes(_)) || (content == Content::Absent && !forks.contains(path));
            hold(Invariant::BackupRestores, is_right, || format!("{point}: {path} is {content:?}"))?;
        }
        Ok(())
    }

    pub fn check_last_complete_stays(&self) -> Checked {
        let last = self.written.iter().map(|(point, _)| point).rfind(|point| point.kind == Kind::Complete);
        hold(Invariant::BackupIsKept, last.is_none_or(|last| is_among(last, &self.points())), || {
            format!("{last:?} is gone")
        })
    }

    /// Closes the shop, and runs until the status says that the bucket has everything.
    pub fn catch_up(&mut self) -> Checked {
        self.shop.is_open = false;
        let mut status = None;
        for _ in 0..60 {
            self.run_for(300)?;
            self.clocks.skipped_ms += OPTIONS.interval_ms;
            status = self.step()?;
            if status.as_ref().is_some_and(|status| status.lag_ms == 0 && status.error.is_none()) {
                return Ok(());
            }
        }
        violated(Invariant::NothingStaysPending, format!("{status:?}"))
    }

    /// Writes and backs up once a day.
    pub fn pass_days(&mut self, days: u64) -> Checked {
        for _ in 0..days {
            self.clocks.skipped_ms += DAY_MS;
            self.write()?;
            self.catch_up()?;
        }
        Ok(())
    }

    /// A restore that is not told which point to take takes this site's newest.
    pub fn check_default_point(&self) -> Checked {
        let chosen = choose(&self.points(), None);
        hold(Invariant::BackupRestores, chosen.as_ref().ok() == Some(&self.newest()), || format!("chose {chosen:?}"))
    }

    /// Every remaining point still restores what it did, and no object was changed or can be read without the key.
    pub fn check_bucket(&self) -> Checked {
        for point in self.points() {
            let Some((_, items)) =
                self.written.iter().find(|(own, _)| (own.id(), own.time) == (point.id(), point.time))
            else {
                continue;
            };
            let restored = served_from(self.restored_disk(point)?)?;
            hold(Invariant::BackupRestores, restored == *items, || format!("{point} has changed"))?;
        }
        let state = self.store.state();
        hold(Invariant::BackupIsKept, state.overwritten.is_none(), || {
            format!("{:?} was overwritten", state.overwritten)
        })?;
        let is_readable = state.objects.values().any(|object| contains(object, MARK) || contains(object, b"store/g0"));
        hold(Invariant::BackupIsEncrypted, is_readable == self.key.is_none(), || format!("readable: {is_readable}"))
    }
}
