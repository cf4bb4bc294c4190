//! Follows the references from forks to their sources, which are in other groups.
//!
//! Groups are checkpointed in turn, so a fork that was created or deleted meanwhile can be in a backup without the hold
//! that keeps its source's bytes. A backup need not have such a fork, and a restore deletes it.

use super::error::{RestoreError, failed};
use super::reader::store_folder;
use crate::api::route::group_of;
use crate::runtime::error::PartitionError;
use crate::runtime::meta::Meta;
use crate::services::streams::machine::delete_offline;
use bytes::Bytes;
use highwater_base::Millis;
use highwater_cluster::PartitionId;
use highwater_disk::Disk;
use highwater_store::{ColdStore, Store};
use highwater_stream::fork::{DEPTH_MAX, ForkId};
use highwater_stream::{Machine, Options};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

pub(super) fn load_streams(meta: Bytes, objects: Vec<(u64, Bytes)>) -> Result<Machine, PartitionError> {
    let meta = Meta::decode(meta).map_err(PartitionError::CorruptCheckpoint)?.machine;
    Machine::load(Options::default(), meta, objects).map_err(PartitionError::CorruptIndexRecord)
}

/// A fork, and the offsets that it reads from its source.
#[derive(Clone)]
pub(super) struct Fork {
    pub id: ForkId,
    pub source: String,
    pub inherited: Range<u64>,
}

/// The forks of a group that clients can see.
pub(super) fn forks_in(machine: &Machine) -> impl Iterator<Item = Fork> {
    machine.list(0).filter_map(|(object, summary)| {
        let summary = summary?;
        let inherited = summary.tail.retained.0..machine.fork_offset(object)?.0;
        let source = machine.family(&summary.listed.path, Millis(0)).ok()?.source?;
        Some(Fork { id: ForkId { path: summary.listed.path, object }, source, inherited })
    })
}

/// The stream groups of a backup, loaded when they are needed.
pub(super) struct Groups<'a> {
    count: u32,
    load: &'a mut dyn FnMut(u32) -> Option<Machine>,
    loaded: BTreeMap<u32, Option<Machine>>,
}

impl<'a> Groups<'a> {
    pub fn new(count: u32, load: &'a mut dyn FnMut(u32) -> Option<Machine>) -> Self {
        Self { count, load, loaded: BTreeMap::new() }
    }

    pub fn of(&mut self, path: &str) -> Option<&Machine> {
        let group = group_of(path, self.count).0;
        self.loaded.entry(group).or_insert_with(|| (self.load)(group)).as_ref()
    }

    /// The groups that were needed so far.
    pub fn into_loaded(self) -> BTreeMap<u32, Machine> {
        self.loaded.into_iter().filter_map(|(group, machine)| Some((group, machine?))).collect()
    }

    /// The fork and those of its ancestors that are forks too, each with the offsets that the first reads through it.
    /// Also returns whether the source of the last one keeps them.
    pub fn chain(&mut self, fork: &Fork) -> (Vec<Fork>, bool) {
        let mut chain = vec![fork.clone()];
        while let Some(last) = chain.last().filter(|_| chain.len() <= DEPTH_MAX as usize) {
            let layer = self.of(&last.source).and_then(|machine| machine.source_of(&last.source, &last.id).ok());
            let Some(layer) = layer else { break };
            let Some(origin) = layer.origin else { return (chain, true) };
            let inherited = last.inherited.start..last.inherited.end.min(origin.offset.0);
            chain.push(Fork {
                id: ForkId { path: last.source.clone(), object: layer.object },
                source: origin.source,
                inherited,
            });
        }
        (chain, false)
    }
}

/// Deletes forks from the stores in `data`.
pub(super) fn delete(
    disk: &Arc<dyn Disk>,
    data: &Path,
    groups: u32,
    paths: &[String],
    cold: Option<&ColdStore>,
) -> Result<(), RestoreError> {
    let mut by_group = BTreeMap::<u32, Vec<&str>>::new();
    for path in paths {
        by_group.entry(group_of(path, groups).0).or_default().push(path);
    }
    for (group, paths) in by_group {
        let id = PartitionId::Streams(group);
        let directory = data.join(store_folder(id));
        let options = highwater_store::Options { cold: cold.cloned(), ..Default::default() };
        let opening = Store::opening(Arc::clone(disk), &directory, id.owner(), options).map_err(Into::into);
        let deleted = opening.and_then(|opening| delete_offline(opening, &paths));
        deleted.map_err(io::Error::other).map_err(failed(&directory))?;
    }
    Ok(())
}
