//! Counts and exports diverged replicas.
//!
//! A replica has diverged if it holds writes that the rest of its group lost. The node keeps its data in `divergent/`
//! for the operator before rebuilding it.

use crate::data_dir::cluster_file::ClusterFile;
use crate::data_dir::restore_marker;
use crate::open::{OpenError, check_joinable};
use crate::runtime::stores::{DIVERGENT, Stores};
use highwater_base::Random;
use highwater_cluster::version::V9;
use highwater_cluster::{Change, PartitionId, SpoolChange, Topology};
use highwater_disk::Disk;
use std::path::Path;
use std::sync::Arc;

/// The number of replicas that are kept in a data directory.
pub(crate) fn count(disk: &dyn Disk, data: &Path) -> u32 {
    disk.list(&data.join(DIVERGENT)).map_or(0, |names| names.len() as u32)
}

/// The changes that make the spools' histories show the losses for which copies are kept in a data directory.
pub(crate) fn corrections(disk: &dyn Disk, data: &Path, topology: &Topology) -> Vec<Change> {
    let correction = |name: &String| {
        let [owner, "epoch", epoch, "lsn", _, lsn] = Vec::from_iter(name.split('-'))[..] else { return None };
        let number = PartitionId::from_name(owner)?.as_spool()?;
        let spool = topology.spools.by_number.get(&number)?;
        let decision = spool.correction_for(epoch.parse().ok()?, lsn.parse().ok()?)?;
        Some(Change::Spool(SpoolChange::Decide(number, spool.epoch, decision)))
    };
    let names = disk.list(&data.join(DIVERGENT)).unwrap_or_default();
    names.iter().filter(|_| topology.supports(V9)).filter_map(correction).collect()
}

/// Creates a single node's data directory in `to` that serves a kept replica of a stream group or of the control group.
/// Its other groups are empty.
/// # Errors
/// If `kept` is no such replica in a data directory's `divergent/`, or `to` is not empty.
pub fn export(
    disk: &Arc<dyn Disk>,
    kept: &Path,
    to: &Path,
    random: &mut dyn Random,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(), OpenError> {
    let unknown = || {
        OpenError::Settings(format!(
            "{} is not a kept group; expected a directory like DATA/divergent/g3-term-2-index-57. For a spool, use \
             `highwater spool export-lost`",
            kept.display()
        ))
    };
    let data = kept.parent().filter(|parent| parent.ends_with(DIVERGENT)).and_then(Path::parent).ok_or_else(unknown)?;
    let groups = ClusterFile::read(&**disk, data)?.ok_or_else(unknown)?.groups;
    let stores = Stores { disk: Arc::clone(disk), root: to.join("store"), groups };
    let (owner, _) = kept.file_name().and_then(|name| name.to_str()?.split_once("-term-")).ok_or_else(unknown)?;
    let id = PartitionId::permanent(groups).find(|id| id.owner().to_string() == owner).ok_or_else(unknown)?;
    check_joinable(&**disk, to)?;
    let failed = |error| OpenError::Io { path: to.to_owned(), error };
    stores.copy(kept, &stores.path(id.number(groups), 0), progress).map_err(failed)?;
    restore_marker::write_mark(&**disk, to, random).map_err(failed)?;
    // Last, so that no server starts on a partial copy. The new cluster ID keeps it apart from the original.
    ClusterFile::draw(groups, random).write(&**disk, to).map_err(failed)
}
