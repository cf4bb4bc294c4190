//! Reads every index and block of a backup's stores, and names what cannot be read. A verification and a restore both
//! end with this.

use super::forks::{Fork, Groups, forks_in, load_streams};
use super::reader::{Contents, store_folder};
use crate::api::backup::AbsentGroup;
use crate::api::route::group_of;
use crate::runtime::meta::Meta;
use crate::services::pds::machine::PdsState;
use highwater_cluster::{PartitionId, Topology};
use highwater_disk::Disk;
use highwater_store::{ColdStore, IncomingStore, Pace, Verified};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// Corruption found in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BackupFault {
    /// The file, by its path in the backup.
    pub file: String,
    /// What is wrong.
    pub what: String,
    /// The affected stream, if any.
    pub stream: Option<String>,
}

/// Something that a restore does not bring back whole.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Loss {
    /// `stream`, `queue`, `pds` or `partition`.
    pub kind: &'static str,
    /// Its path, name or DID.
    pub name: String,
    /// What is lost of it.
    pub what: String,
}

/// What reading a backup has shown.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Findings {
    /// The number of its streams.
    pub streams: u64,
    /// Where it is corrupt.
    pub faults: Vec<BackupFault>,
    /// What that costs, and what it never had. Everything else can be read.
    pub losses: BTreeSet<Loss>,
    /// Forks that were created or deleted while it was taken. A restore leaves them out.
    pub omitted_forks: Vec<String>,
}

impl Findings {
    pub(super) fn lose(&mut self, kind: &'static str, name: &str, what: impl Into<String>) {
        self.losses.insert(Loss { kind, name: name.to_owned(), what: what.into() });
    }
}

#[derive(Default)]
struct Examiner {
    found: Findings,
    forks: Vec<Fork>,
    /// The lost offsets of streams, by path. `None` is a part of a snapshot.
    lost_ranges: BTreeMap<String, Vec<Option<Range<u64>>>>,
    topology: Topology,
    /// The queues with messages, by the numbers of the spools that hold them.
    queues: Vec<(u32, String)>,
}

pub(super) fn topology_of(control: &Verified) -> Result<Topology, Box<dyn Error>> {
    let machine = Meta::decode(control.meta.clone())?.machine;
    Ok(if machine.is_empty() { Topology::default() } else { Topology::decode(&machine)? })
}

pub(super) fn load_queues(id: PartitionId, spool: &Verified) -> Result<highwater_queue::Machine, Box<dyn Error>> {
    let mut machine =
        highwater_queue::Machine::load(&Meta::of_partition(id, spool.meta.clone(), spool.applied)?.machine)?;
    spool.objects.iter().try_for_each(|(key, state)| machine.load_object(*key, state))?;
    Ok(machine)
}

/// Reads only the index of a store below `root`.
pub(super) fn read_index(disk: &Arc<dyn Disk>, root: &Path, id: PartitionId) -> Option<Verified> {
    highwater_store::verify(Arc::clone(disk), &root.join(store_folder(id)), id.owner(), &mut |_| false).ok()
}

/// Examines the files of `contents` below `root`, and adds to what was `found` so far.
pub(super) fn examine(
    disk: &Arc<dyn Disk>,
    root: &Path,
    contents: &Contents,
    cold: Option<&ColdStore>,
    found: Findings,
    pace: Pace<'_>,
) -> Findings {
    let mut examiner = Examiner { found, ..Examiner::default() };
    let mut lacking = [&contents.absent[..], &contents.incomplete].concat();
    for id in contents.partitions() {
        let folder = store_folder(id);
        // A PDS that was not running may have only a log.
        if !contents.files.keys().any(|path| path.starts_with(&folder)) {
            continue;
        }
        let mut check = || {
            let store = IncomingStore::open(Arc::clone(disk), &root.join(&folder), id.owner(), cold.cloned())?;
            examiner.check_store(id, store.verify_with(pace)?)
        };
        if let Err(error) = check() {
            let file = folder.trim_end_matches('/').to_owned();
            examiner.found.faults.push(BackupFault { file, what: error.to_string(), stream: None });
            lacking.push(AbsentGroup { group: id.owner().to_string(), why: error.to_string() });
        }
    }
    examiner.check_partitions(contents, &lacking);
    let mut load = |group| {
        let index = read_index(disk, root, PartitionId::Streams(group))?;
        load_streams(index.meta, index.objects).ok()
    };
    let is_whole = |path: &str| {
        let name = PartitionId::Streams(group_of(path, contents.groups).0).owner().to_string();
        lacking.iter().all(|lacking| lacking.group != name)
    };
    examiner.check_forks(&mut Groups::new(contents.groups, &mut load), &is_whole);
    examiner.found
}

impl Examiner {
    fn check_store(&mut self, id: PartitionId, store: Verified) -> Result<(), Box<dyn Error>> {
        let machine = Meta::of_partition(id, store.meta.clone(), store.applied)?.machine;
        let damaged = store.faults.iter().filter_map(|fault| fault.object.clone());
        let mut streams = BTreeMap::new();
        match id {
            PartitionId::Streams(_) => {
                let machine = load_streams(store.meta, store.objects)?;
                self.found.streams += machine.streams();
                self.forks.extend(forks_in(&machine));
                for (object, range) in damaged {
                    let Some(holder) = machine.holder_of(object) else { continue };
                    let range = (!holder.snapshot).then_some(range);
                    let offsets = range.as_ref().map(|range| format!("offsets {} to {}", range.start, range.end));
                    self.found.lose(
                        "stream",
                        holder.path,
                        offsets.unwrap_or_else(|| "a part of a snapshot".to_owned()),
                    );
                    self.lost_ranges.entry(holder.path.to_owned()).or_default().push(range);
                    streams.insert(object, holder.path.to_owned());
                }
            }
            PartitionId::Spool(spool) => {
                let machine = load_queues(id, &store)?;
                self.queues.extend(machine.nonempty_queues().map(|queue| (spool, queue.name)));
                for (queue, first_id) in damaged.filter_map(|(object, _)| machine.holder_of(object)) {
                    self.found.lose("queue", queue, format!("messages that were stored together with ID {first_id}"));
                }
            }
            PartitionId::Pds => {
                let machine = PdsState::of_objects(&machine, store.objects)?;
                for (name, what) in damaged.map(|(object, _)| machine.holder_of(object)) {
                    self.found.lose("pds", &name, what);
                }
            }
            PartitionId::Control => {
                self.topology = topology_of(&store)?;
                highwater_control::Machine::load(store.objects)?;
            }
        }
        // The files of a PDS that was not running may end in a torn write, which its log repeats.
        for fault in store.faults.iter().filter(|fault| id != PartitionId::Pds || fault.object.is_some()) {
            if fault.object.is_none() {
                return Err(format!("byte {} of its index: {}", fault.position, fault.what).into());
            }
            self.found.faults.push(BackupFault {
                file: format!("{}{}", store_folder(id), fault.path.file_name().unwrap_or_default().display()),
                what: format!("byte {}: {}", fault.position, fault.what),
                stream: fault.object.as_ref().and_then(|(object, _)| streams.get(object).cloned()),
            });
        }
        Ok(())
    }

    fn check_partitions(&mut self, contents: &Contents, lacking: &[AbsentGroup]) {
        for AbsentGroup { group, why } in lacking {
            self.found.lose("partition", group, why);
            let spool = PartitionId::from_name(group).and_then(PartitionId::as_spool);
            for (queue, _) in self.topology.spools.queues.values().flatten().filter(|(_, own)| Some(**own) == spool) {
                self.found.lose("queue", queue, format!("what {group} lacks"));
            }
        }
        if lacking.iter().any(|lacking| PartitionId::from_name(&lacking.group) == Some(PartitionId::Control)) {
            self.check_queues_are_listed();
        }
        let stored = contents.partitions();
        for id in PartitionId::permanent(contents.groups) {
            let name = id.owner().to_string();
            if stored.contains(&id) == contents.absent.iter().any(|absent| absent.group == name) {
                let what = format!("the backup must list {name} once, as a store or as omitted");
                self.found.lose("partition", &name, &what);
                self.found.faults.push(BackupFault { file: "store".to_owned(), what, stream: None });
            }
        }
    }

    /// An older copy of the control group lacks the queues that were created or moved since.
    fn check_queues_are_listed(&mut self) {
        let spools = &self.topology.spools;
        for (spool, queue) in &self.queues {
            let listed_in = spools.by_number.get(spool).and_then(|found| spools.of_queue(&found.account, queue));
            if listed_in != Some(*spool) {
                let store = PartitionId::Spool(*spool).owner();
                self.found.lose(
                    "queue",
                    queue,
                    format!("its messages in {store}, where the control group does not list it"),
                );
            }
        }
    }

    /// `is_whole` tells whether the backup has all of a stream's group.
    fn check_forks(&mut self, groups: &mut Groups<'_>, is_whole: &dyn Fn(&str) -> bool) {
        for fork in &self.forks {
            let (chain, is_held) = groups.chain(fork);
            let broken = chain.last().filter(|last| !is_held && !last.inherited.is_empty());
            if broken.is_some_and(|link| is_whole(&link.source) && is_whole(&link.id.path)) {
                // A restore deletes it.
                assert!(!is_held, "a fork whose source keeps its bytes is never omitted");
                self.found.omitted_forks.push(fork.id.path.clone());
                continue;
            }
            let is_damaged = |link: &&Fork| {
                let overlaps =
                    |lost: &Range<u64>| lost.start.max(link.inherited.start) < lost.end.min(link.inherited.end);
                self.lost_ranges.get(&link.source).into_iter().flatten().any(|lost| lost.as_ref().is_none_or(overlaps))
            };
            for link in chain.iter().filter(is_damaged).chain(broken) {
                self.found.lose("stream", &fork.id.path, format!("bytes that it inherits from {}", link.source));
            }
        }
    }
}
