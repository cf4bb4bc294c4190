//! Uploads a backup directory as a restore point with a history of its own, which no server cleans up.

use super::bucket::Bucket;
use super::cipher::draw_salt;
use super::error::Error;
use super::manifest::{Files, Manifest, Part};
use super::packer::{Packer, Sizes};
use super::point::{Kind, Point, Run};
use super::writer::Line;
use crate::api::offsite::History;
use crate::backup::reader::store_folder;
use crate::backup::{self, AbsentGroup, RestoreError};
use crate::runtime::meta::Meta;
use highwater_base::{Millis, Random};
use highwater_cluster::PartitionId;
use highwater_disk::{Disk, OpenMode};
use highwater_store::mirror::Source;
use std::collections::BTreeMap;
use std::path::Path;

/// Uploads the verified backup in `folder`, and returns the ID of its point. `faults` name the partitions that are not
/// whole, besides those that it omits. `progress` receives the number of bytes done.
/// # Errors
/// [`Error`]. No restore point was added.
pub fn upload_backup(
    bucket: &Bucket,
    disk: &dyn Disk,
    folder: &Path,
    faults: &[AbsentGroup],
    may_lack_jobs: bool,
    random: &mut dyn Random,
    progress: &mut dyn FnMut(u64),
) -> Result<String, Error> {
    let backup = backup::Manifest::read(disk, folder).map_err(RestoreError::from)?;
    let mut draw = || random.next_u64();
    bucket.claim(&backup.cluster_id, &mut draw)?;
    let history = History { restores: 0, nonce: draw() };
    let mut packer = Packer::new(bucket.clone(), history, Sizes::default(), draw_salt(&mut draw));
    let mut partitions = BTreeMap::<&str, Files>::new();
    let mut done = 0;
    for entry in &backup.files {
        // The manifest replaces the cluster file.
        let Some((name, _)) = entry.path.trim_start_matches("store/").split_once('/') else { continue };
        let path = folder.join(&entry.path);
        let file = disk.open(&path, OpenMode::Read).map_err(Error::io(&path))?;
        let ranges = partitions.entry(name).or_default().entry(entry.path.clone()).or_default();
        let extended = packer.extend(ranges, entry.bytes, &|offset, length| {
            let mut bytes = vec![0; length as usize];
            file.read_exact_at(&mut bytes, offset)?;
            Ok(bytes.into())
        });
        extended.map_err(|error| error.downcast().unwrap_or_else(Error::io(&path)))?;
        done += entry.bytes;
        progress(done);
    }
    let mut parts = BTreeMap::<String, Part>::new();
    // The second pass stores the pages again, in another pack.
    for _ in 0..2 {
        for (name, files) in &partitions {
            let part = parts.entry((*name).to_owned()).or_default();
            *part = packer.part(files.clone(), &part.pages)?;
        }
        packer.flush()?;
    }
    for AbsentGroup { group, why } in backup.absent.iter().chain(faults) {
        parts.entry(group.clone()).or_default().fault = Some(why.clone());
    }
    // A run that overlaps a newer point makes a restore ask which one is meant, where it would take the later time.
    let run_began_ms =
        point_with_other_writes(bucket, disk, folder, &backup)?.map(|point| point.time.0.saturating_sub(1));
    let backup::Manifest { cluster_id, node, groups, began_ms, .. } = backup;
    let run =
        Run { history, after: 0, began_ms: run_began_ms.unwrap_or(began_ms), id: draw() as u32, line: Line::FIRST };
    let point = Point::new(run, 1, Millis(began_ms), Kind::Manual);
    let manifest = Manifest { cluster_id, node, groups, may_lack_jobs, parts };
    bucket.put_manifest(&point, &draw_salt(&mut draw), &manifest)?;
    Ok(point.id())
}

/// The server's newest point from before a backup, if it has writes that the backup lacks. The backup is then of an old
/// copy of the data directory.
fn point_with_other_writes(
    bucket: &Bucket,
    disk: &dyn Disk,
    folder: &Path,
    backup: &backup::Manifest,
) -> Result<Option<Point>, Error> {
    let is_earlier = |point: &Point| point.kind != Kind::Manual && point.time.0 <= backup.began_ms;
    let Some(point) = bucket.points()?.into_iter().rfind(is_earlier) else { return Ok(None) };
    let parts = match bucket.manifest(&point) {
        Err(error) if error.is_damage() => return Ok(None),
        manifest => manifest?.parts,
    };
    let mut lacks_writes = false;
    for (name, part) in parts {
        let Some(id) = PartitionId::from_name(&name).filter(|id| *id != PartitionId::Pds) else { continue };
        let (Some(saved), Some(meta)) = (part.position, read_meta(disk, folder, backup, id)) else { continue };
        let saved = saved.to_actual();
        if matches!(id, PartitionId::Streams(_)) {
            let streams = highwater_stream::Machine::load(Default::default(), meta.machine.clone(), Vec::new());
            // A server that was restored since has left that history on purpose.
            if streams.is_ok_and(|streams| streams.history_events() > saved.history.restores) {
                return Ok(None);
            }
        }
        // Opening the copy has added entries of its own, in a term that the original reached later or never.
        let has_other_entry = meta.history().term_at(saved.applied).is_some_and(|term| term > saved.origin.term);
        lacks_writes |= meta.base.index < saved.applied || has_other_entry;
    }
    Ok(lacks_writes.then_some(point))
}

fn read_meta(disk: &dyn Disk, folder: &Path, backup: &backup::Manifest, id: PartitionId) -> Option<Meta> {
    let store = store_folder(id);
    let files =
        backup.files.iter().filter_map(|entry| Some((entry.path.strip_prefix(&store)?.to_owned(), entry.bytes)));
    let read = |name: &str, offset, length| {
        let mut bytes = vec![0; length as usize];
        disk.open(&folder.join(&store).join(name), OpenMode::Read)?.read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    };
    let (meta, _) = Source { files: files.collect(), read: &read }.read_index(id.owner()).ok()?.meta();
    Meta::decode(meta).ok()
}
