//! Stands in for a spool that is down and holds no queue, so that a backup lacks nothing because of it.
//!
//! The backup gets an empty store for it. Without any, the restored spool would wait for its lost replica.

use crate::runtime::meta::Meta;
use crate::shard::Export;
use bytes::Bytes;
use highwater_base::NodeId;
use highwater_cluster::{PartitionId, ReplicaId, Topology};
use highwater_consensus::Base;
use highwater_store::mirror::{Source, empty_index};
use std::io;

/// Whether a partition is a spool in which the topology lists no queue.
pub(crate) fn is_unused_spool(id: PartitionId, topology: &Topology) -> bool {
    id.as_spool().is_some_and(|spool| topology.spools.queues.values().flatten().all(|(_, own)| *own != spool))
}

struct EmptyStore {
    index_name: String,
    index: Bytes,
}

impl Export for EmptyStore {
    fn list(&self) -> Vec<(String, u64)> {
        vec![(self.index_name.clone(), self.index.len() as u64)]
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> io::Result<Bytes> {
        if name != self.index_name {
            return Err(io::ErrorKind::NotFound.into());
        }
        let rest = self.index.slice(self.index.len().min(offset as usize)..);
        Ok(rest.slice(..rest.len().min(length as usize)))
    }
}

/// The store of a new spool on `node`, if the backup's checkpoint of the control group lists no queue in `id`. This
/// node's own topology cannot decide that, because it may lag. Blocks.
pub(super) fn stand_in(control: &dyn Export, id: PartitionId, node: u64) -> io::Result<Option<Box<dyn Export>>> {
    let read = |name: &str, offset, length| control.read(name, offset, length);
    let source = Source { files: control.list().into_iter().collect(), read: &read };
    let (meta, _) = source.read_index(PartitionId::Control.owner())?.meta();
    let machine = Meta::decode(meta).map_err(io::Error::other)?.machine;
    if !is_unused_spool(id, &Topology::decode(&machine).map_err(io::Error::other)?) {
        return Ok(None);
    }
    let meta = Meta::new(Base::bootstrap(NodeId(node)), ReplicaId(node));
    let (index_name, index) = empty_index(id.owner(), meta.encode(), meta.base.index)?;
    Ok(Some(Box::new(EmptyStore { index_name, index: index.into() })))
}
