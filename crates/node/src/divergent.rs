//! Counts and exports diverged replicas.
//!
//! A replica has diverged if it holds writes that the rest of its group lost. The node keeps its data in `divergent/`
//! for the operator before rebuilding it.

use crate::data_dir::cluster_file::ClusterFile;
use crate::data_dir::restore_marker;
use crate::open::{OpenError, check_joinable};
use crate::runtime::stores::{DIVERGENT, Stores};
use highwater_base::Random;
use highwater_cluster::PartitionId;
use highwater_disk::Disk;
use std::path::Path;
use std::sync::Arc;

/// The number of replicas that are kept in a data directory.
pub(crate) fn count(disk: &dyn Disk, data: &Path) -> u32 {
    disk.list(&data.join(DIVERGENT)).map_or(0, |names| names.len() as u32)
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
