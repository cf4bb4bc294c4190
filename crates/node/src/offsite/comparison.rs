//! Compares a server's logs with a restore point, by their terms and checksums. How much it has written is no evidence.

use super::bucket::Bucket;
use super::error::Error;
use super::manifest::{Manifest, Part};
use super::partition::{CheckpointMeta, contains_log, export_meta, lacks_entries};
use super::point::Point;
use super::source::Source;
use crate::api::offsite::History;
use crate::backup::order::active_spools;
use crate::backup::reader::store_folder;
use crate::backup::unused_spool::is_unused_spool;
use highwater_cluster::PartitionId;

/// Whether a server has the writes of a point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Writes {
    All,
    /// The point is damaged, and the rest of it shows no missing write.
    Unknown,
    Lacking,
}

/// Compares every partition of a point.
/// # Errors
/// `Partition` if one does not serve, and no other lacks a write.
pub(super) fn compare(bucket: &Bucket, point: &Point, source: &mut dyn Source) -> Result<Writes, Error> {
    let manifest = match bucket.manifest(point) {
        Err(error) if error.is_damage() => return Ok(Writes::Unknown),
        manifest => manifest?,
    };
    let topology = source.topology();
    let spools = active_spools(&topology).into_iter().map(PartitionId::Spool);
    let mut writes = Writes::All;
    let mut unavailable = None;
    // The control group comes first. It has the creation of any spool that the cluster lacks.
    for id in PartitionId::permanent(manifest.groups).rev().chain(spools).chain([PartitionId::Pds]) {
        let Some(part) = manifest.parts.get(&id.owner().to_string()) else { continue };
        match compare_part(bucket, point.run.history, id, part, source) {
            Ok(Writes::All) => {}
            Ok(Writes::Lacking) => return Ok(Writes::Lacking),
            Ok(Writes::Unknown) => writes = Writes::Unknown,
            Err(error) if error.is_damage() => writes = Writes::Unknown,
            Err(Error::Partition { .. }) if is_unused_spool(id, &topology) => {}
            // Another partition may still show that writes are missing.
            Err(error @ Error::Partition { .. }) => unavailable = Some(error),
            Err(error) => return Err(error),
        }
    }
    unavailable.map_or(Ok(writes), Err)
}

/// As [`compare`], for a backup directory. `meta_of` returns its checkpoint of a partition.
///
/// A partition that it omits shows nothing, and neither does a log that has forgotten terms as old as the point.
pub(super) fn compare_backup(
    bucket: &Bucket,
    point: &Point,
    meta_of: &dyn Fn(PartitionId) -> Option<CheckpointMeta>,
) -> Result<Writes, Error> {
    let manifest = match bucket.manifest(point) {
        Err(error) if error.is_damage() => return Ok(Writes::Unknown),
        manifest => manifest?,
    };
    let mut writes = Writes::All;
    for (name, part) in &manifest.parts {
        let Some(id) = PartitionId::from_name(name) else { continue };
        let Some(own) = meta_of(id) else { continue };
        match saved_meta(bucket, point.run.history, id, part) {
            Ok(Some(saved)) if lacks_entries(id, saved.clone(), own.clone()) => return Ok(Writes::Lacking),
            Ok(Some(saved)) if !contains_log(id, saved.clone(), own) => writes = Writes::Unknown,
            Ok(_) => {}
            Err(error) if error.is_damage() => writes = Writes::Unknown,
            Err(error) => return Err(error),
        }
    }
    Ok(writes)
}

/// Whether the server cannot have reached its positions from those of this manifest.
pub(super) fn is_rolled_back(manifest: &Manifest, source: &mut dyn Source) -> bool {
    PartitionId::permanent(manifest.groups).any(|id| {
        let saved = manifest.parts.get(&id.owner().to_string()).and_then(|part| part.position);
        saved.is_some_and(|saved| source.position(id).is_ok_and(|now| now.is_rolled_back_from(&saved.to_actual())))
    })
}

/// Whether the server comes from `tip`, and the writer of `other` does not. Both are of one history. A damaged point
/// shows nothing.
/// # Errors
/// As [`compare`].
pub(super) fn is_only_heir(
    bucket: &Bucket,
    tip: &Point,
    other: &Point,
    source: &mut dyn Source,
) -> Result<bool, Error> {
    if !has_own_writes(bucket, tip, other)? || compare(bucket, tip, source)? != Writes::All {
        return Ok(false);
    }
    // The entries of a start are the same on any copy, but only an heir is in a later term than those.
    Ok(!is_rolled_back(&bucket.manifest(tip)?, source))
}

/// Whether some log of `tip` has an entry that `other` lacks. A damaged point shows nothing.
pub(super) fn has_own_writes(bucket: &Bucket, tip: &Point, other: &Point) -> Result<bool, Error> {
    match has_writes_beyond(bucket, tip, other) {
        Err(error) if error.is_damage() => Ok(false),
        found => found,
    }
}

fn has_writes_beyond(bucket: &Bucket, tip: &Point, other: &Point) -> Result<bool, Error> {
    let manifest = bucket.manifest(tip)?;
    let mut other_parts = bucket.manifest(other)?.parts;
    // An outdated part does not show what its writer has.
    other_parts.retain(|_, part| part.fault.is_none());
    for (name, part) in &manifest.parts {
        if let Some(id) = PartitionId::from_name(name)
            && let Some(other_part) = other_parts.get(name)
            && let Some(log) = saved_meta(bucket, tip.run.history, id, part)?
            && let Some(other_log) = saved_meta(bucket, other.run.history, id, other_part)?
            && !contains_log(id, log, other_log)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// `None` if the part has no valid index.
fn saved_meta(
    bucket: &Bucket,
    history: History,
    id: PartitionId,
    part: &Part,
) -> Result<Option<CheckpointMeta>, Error> {
    if part.position.is_none_or(|position| position.applied == 0) {
        return Ok(None);
    }
    read_saved_meta(bucket, history, id, part)
}

/// As [`saved_meta`], for a part without a position, as in a manual point.
pub(super) fn read_saved_meta(
    bucket: &Bucket,
    history: History,
    id: PartitionId,
    part: &Part,
) -> Result<Option<CheckpointMeta>, Error> {
    let files = bucket.files(history, part, &mut Vec::new())?;
    let index = bucket.with_index(history, &files, &store_folder(id), |store| store.read_index(id.owner()))?;
    Ok(index.ok().map(|index| index.meta()))
}

fn compare_part(
    bucket: &Bucket,
    history: History,
    id: PartitionId,
    part: &Part,
    source: &mut dyn Source,
) -> Result<Writes, Error> {
    let Some(position) = part.position.filter(|position| position.applied > 0) else { return Ok(Writes::All) };
    let unavailable = |why: &dyn std::fmt::Display| {
        let advice = "Nothing is uploaded until it can be compared with the backup, which was written from somewhere \
                      else. If this is no copy, run `highwater backup take-over`";
        Error::partition(&id.owner().to_string(), format!("{why}. {advice}"))
    };
    // An unused PDS has a checkpoint on every node but its leader, so either side may have only a position.
    let has_files = !part.files.is_empty() || !part.pages.is_empty();
    let export = if has_files { source.pin(id).map_err(|why| unavailable(&why))? } else { None };
    let Some(export) = export else {
        let own = source.position(id).map_err(|why| unavailable(&why))?;
        return Ok(if own.is_rolled_back_from(&position.to_actual()) { Writes::Lacking } else { Writes::All });
    };
    let own = export_meta(id, &*export).map_err(|why| unavailable(&why))?;
    let Some(saved) = saved_meta(bucket, history, id, part)? else { return Ok(Writes::Unknown) };
    Ok(if contains_log(id, saved, own) { Writes::All } else { Writes::Lacking })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Unavailable;
    use crate::api::offsite::{OffsiteStatus, Origin, Position};
    use crate::offsite::source::Pinned;
    use highwater_base::Millis;
    use highwater_cluster::Topology;
    use highwater_disk::SimDisk;
    use highwater_store::Folder;
    use std::sync::Arc;

    struct AtPosition(Position);

    impl Source for AtPosition {
        fn position(&mut self, _: PartitionId) -> Result<Position, Unavailable> {
            Ok(self.0)
        }

        fn pin(&mut self, _: PartitionId) -> Pinned {
            unreachable!("the backup has no checkpoint to compare one with")
        }

        fn monotonic(&self) -> u64 {
            0
        }

        fn wall(&self) -> Millis {
            Millis(0)
        }

        fn draw(&mut self) -> u64 {
            0
        }

        fn term(&mut self) -> Option<u64> {
            None
        }

        fn topology(&self) -> Arc<Topology> {
            unreachable!("one partition is compared")
        }

        fn looks_restored(&self) -> bool {
            false
        }

        fn is_corrupt(&mut self, _: PartitionId) -> Result<bool, Unavailable> {
            Ok(false)
        }

        fn may_have_outbox(&mut self) -> bool {
            false
        }

        fn report(&mut self, _: OffsiteStatus) {}
    }

    /// Regression: a moved cluster was taken for a copy if its uploader had led the PDS before the move, but not after it.
    #[test]
    fn unused_pds_is_compared_by_position() {
        let bucket = Bucket::new(Arc::new(Folder::new(Arc::new(SimDisk::new(1)), "/b")), None);
        let at =
            |term, applied| Position { origin: Origin { term, ..Origin::default() }, applied, ..Position::default() };
        let part = Part { position: Some(at(2, 5)), ..Part::default() };
        for (own, expected) in [(at(3, 6), Writes::All), (at(3, 4), Writes::Lacking)] {
            let writes = compare_part(&bucket, History::default(), PartitionId::Pds, &part, &mut AtPosition(own));
            assert_eq!(writes.unwrap(), expected);
        }
    }
}
