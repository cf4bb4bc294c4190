//! Finds out whether the cluster of a stopped member replicates the PDS.

use crate::data_dir::restore_marker::{self, Mark};
use crate::services::control::ControlState;
use crate::shard::{Recovery, open_group, replay};
use highwater_cluster::PartitionId;
use highwater_disk::{Disk, OverlayDisk};
use highwater_wal::{Log, Rollback};
use std::any::Any;
use std::path::Path;
use std::sync::Arc;

/// Whether the control group's replica in the data directory says that the cluster replicates the PDS. `None` if the
/// directory is in use or that replica is unreadable. Changes nothing.
#[must_use]
pub fn is_replicated(disk: &Arc<dyn Disk>, data: &Path) -> Option<bool> {
    let (cluster, _lock) = restore_marker::stopped(&**disk, data).ok()?;
    let overlay: Arc<dyn Disk> = Arc::new(OverlayDisk::new(Arc::clone(disk)));
    let (wal, anchor) = (data.join("wal"), data.join("wal.anchor"));
    let options = highwater_wal::Options::default();
    let (log, recovered) = Log::open_anchored(Arc::clone(&overlay), &wal, options, &anchor, Rollback::Accept).ok()?;
    let recovery = Recovery {
        disk: overlay,
        directory: &data.join("store"),
        node: cluster.node,
        groups: cluster.groups,
        recovered: &recovered,
        first_start: false,
        store: highwater_store::Options::default(),
        // A replica that must not vote still knows the topology.
        mark: Some(Mark { nonce: 0 }),
        hot_metadata_bytes: 0,
        offloading: None,
    };
    let opener = recovery.opener(&log.reader());
    let owner = PartitionId::Control.owner();
    let opened = open_group(&recovery, &opener, PartitionId::Control.number(cluster.groups), true);
    let mut replays = [(owner, opened)].into();
    replay(&recovered, &mut replays);
    let mut control = replays.remove(&owner)?.ok()??;
    control.apply_all().ok()?;
    let state = (&*control.machine as &dyn Any).downcast_ref::<ControlState>()?;
    Some(state.topology.replicates_pds())
}
