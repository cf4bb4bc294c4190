//! Finds the partitions that have changed since the newest point, and pins a checkpoint of each.

use super::{Rounds, name_of};
use crate::api::offsite::Position;
use crate::backup::order::{PinOrder, Step, active_spools};
use crate::backup::reader::store_folder;
use crate::backup::unused_spool::is_unused_spool;
use crate::offsite::error::Error;
use crate::offsite::source::Source;
use crate::shard::Export;
use highwater_cluster::{PartitionId, Topology};
use std::collections::BTreeMap;

/// Partitions that are checkpointed together. Each takes about six round trips between nodes.
const CONCURRENT_PINS: usize = 16;

pub(super) enum Checkpoint {
    Unchanged,
    Pinned(Position, Option<Box<dyn Export>>),
    Failed(String),
}

impl Rounds {
    fn has_saved(&self, name: &str, position: &Position) -> bool {
        let saved = self.manifest.parts.get(name).filter(|part| part.fault.is_none()).and_then(|part| part.position);
        saved.is_some_and(|saved| saved.to_actual().has_same_writes(position))
            && !self.uses_any(name, &self.packer.lost)
    }

    /// Whether a spool holds no queue, now and in the bucket. That copy is then exact, even while the spool is down.
    pub(super) fn is_saved_unused(&self, id: PartitionId, topology: &Topology) -> bool {
        self.empty_spools.contains(&id)
            && is_unused_spool(id, topology)
            && !self.uses_any(&name_of(id), &self.packer.lost)
    }

    /// Reads the index of an unused spool's part, to see whether that is empty too.
    pub(super) fn look_for_empty_spool(&mut self, id: PartitionId, topology: &Topology) -> Result<(), Error> {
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

    /// Also returns whether the checkpoints may lack outbox jobs.
    pub(super) fn pin_all(&self, source: &mut dyn Source) -> Result<(BTreeMap<PartitionId, Checkpoint>, bool), Error> {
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
}
