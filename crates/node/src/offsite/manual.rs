//! Uploads a backup directory as a restore point with a history of its own, which no server cleans up.
//!
//! Such a point follows the ownership record. It has no host and no data directory, so only its logs say whose it is.

use super::bucket::{Bucket, POINTS};
use super::cipher::draw_salt;
use super::comparison::{Writes, compare_backup, has_own_writes};
use super::error::Error;
use super::left_behind;
use super::line;
use super::listing::Listing;
use super::manifest::{Files, Manifest, Part};
use super::origin::left_out_heads;
use super::packer::{Packer, Sizes};
use super::partition::{CheckpointMeta, restores_in};
use super::point::{Kind, Point, Run, owner_record, tips};
use super::record::Record;
use super::writer::Line;
use crate::api::offsite::History;
use crate::backup::reader::store_folder;
use crate::backup::{self, AbsentGroup, RestoreError};
use highwater_base::{Millis, Random};
use highwater_cluster::PartitionId;
use highwater_disk::{Disk, OpenMode};
use highwater_store::mirror::Source;
use std::collections::BTreeMap;
use std::path::Path;

/// A verified backup directory.
#[doc(hidden)]
pub struct ManualBackup<'a> {
    pub folder: &'a Path,
    /// The partitions that are not whole, besides those that it omits.
    pub faults: &'a [AbsentGroup],
    pub may_lack_jobs: bool,
    /// The bucket's points before the backup began, if they are known.
    pub points_before: Option<&'a [Point]>,
}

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
    upload_manual(bucket, disk, &ManualBackup { folder, faults, may_lack_jobs, points_before: None }, random, progress)
}

/// As [`upload_backup`].
#[doc(hidden)]
pub fn upload_manual(
    bucket: &Bucket,
    disk: &dyn Disk,
    manual: &ManualBackup<'_>,
    random: &mut dyn Random,
    progress: &mut dyn FnMut(u64),
) -> Result<String, Error> {
    let &ManualBackup { folder, faults, may_lack_jobs, points_before } = manual;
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
    let (cluster_id, node, groups) = (backup.cluster_id.clone(), backup.node, backup.groups);
    let manifest = Manifest { cluster_id, node, groups, may_lack_jobs, parts };
    let is_complete = manifest.defects().is_empty();
    let listing = bucket.listing()?;
    let meta_of = |id| read_meta(disk, folder, &backup, id);
    let time = date(bucket, &listing, Millis(backup.began_ms), points_before.unwrap_or(&listing.points), &meta_of)?;
    let mut run = Run { history, after: 0, began_ms: time.0, id: draw() as u32, line: Line::FIRST };
    let points_before = points_before.unwrap_or_default();
    if let Some(last) = owners_last_point(&listing, time, points_before) {
        let lacks_writes = compare_backup(bucket, &last, &meta_of)? == Writes::Lacking;
        if lacks_writes && !is_restored_since(bucket, &last, &meta_of)? {
            // Without records, a run that overlaps a point makes a restore ask, where it would take the later time.
            run.began_ms = time.0.min(last.time.0.saturating_sub(1));
        } else if is_complete {
            // See `Point::ordered_at`.
            run.began_ms = time.0.max(last.time.0);
        }
        if last.record.is_some() && (lacks_writes || continues_left_out_line(bucket, &listing, &last, &meta_of)?) {
            if left_behind::disputes_owner(bucket, &listing, &last, &mut |id| Ok(meta_of(id)))? {
                bucket.put_markers(POINTS, [line::dispute_marker(run.writer(), last.writer())])?;
            }
            // The record comes first, so that an interruption leaves no copy's point that a restore would take.
            let record = Record::of_manual_copy(listing.next_record_number(), run.writer(), time);
            bucket.put_markers(POINTS, [record.name()])?;
        }
    }
    if let Some(point) = left_behind::find(bucket, &listing, Some(time), &mut |id| Ok(meta_of(id)))? {
        left_behind::note(bucket, &point, run.writer(), time)?;
    }
    let point = Point::new(run, 1, time, Kind::Manual);
    bucket.put_manifest(&point, &draw_salt(&mut draw), &manifest)?;
    let stored = left_behind::Stored { point, is_complete, points_before };
    // The point is stored, and the next backup compares again.
    if let Err(error) = left_behind::note_overlaps(bucket, &listing, &stored, &mut |id| Ok(meta_of(id))) {
        tracing::warn!(%error, "the backup was not compared with those that overlap it");
    }
    Ok(point.id())
}

type MetaOf<'a> = &'a dyn Fn(PartitionId) -> Option<CheckpointMeta>;

/// When the backup began, but before each point that the owner has added meanwhile with later writes. The node that took
/// the backup may have a clock that is ahead of the uploader's, and would otherwise pass for a copy that lacks writes.
fn date(
    bucket: &Bucket,
    listing: &Listing,
    began: Millis,
    points_before: &[Point],
    meta_of: MetaOf<'_>,
) -> Result<Millis, Error> {
    let mut time = began;
    while let Some(last) = owners_last_point(listing, time, &[]).filter(|last| !last.is_among(points_before))
        && compare_backup(bucket, &last, meta_of)? == Writes::Lacking
        && let Some(earlier_ms) = last.time.0.checked_sub(1)
    {
        time = Millis(earlier_ms);
    }
    Ok(time)
}

/// The owner's last point before a backup from this `time`. The `points_before` the backup count whatever their times.
/// Where no record names an owner, it is that of any server.
fn owners_last_point(listing: &Listing, time: Millis, points_before: &[Point]) -> Option<Point> {
    let is_earlier =
        |point: &Point| point.kind != Kind::Manual && (point.time <= time || point.is_among(points_before));
    let mut earlier = Vec::from_iter(listing.points.iter().copied().filter(is_earlier));
    if let Some(owner) = owner_record(&earlier) {
        earlier.retain(|point| point.writer() == owner.writer);
    }
    // The latest time may be that of a point which others have continued since.
    tips(&earlier).into_iter().max_by_key(|tip| tip.time)
}

/// Whether the backup is of a second writer or a replaced server, which may have every write of an idle owner.
fn continues_left_out_line(
    bucket: &Bucket,
    listing: &Listing,
    owners_point: &Point,
    meta_of: MetaOf<'_>,
) -> Result<bool, Error> {
    let Some(owner) = owners_point.record else { return Ok(false) };
    let heads = line::heads(&listing.points);
    for head in left_out_heads(listing, &heads, &owner).filter(|head| head.kind != Kind::Manual) {
        if compare_backup(bucket, head, meta_of)? == Writes::All && has_own_writes(bucket, head, owners_point)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the backup is of a server that was restored after this point's history began.
fn is_restored_since(bucket: &Bucket, point: &Point, meta_of: MetaOf<'_>) -> Result<bool, Error> {
    for (name, part) in bucket.manifest(point)?.parts {
        if let Some(id) = PartitionId::from_name(&name)
            && let Some(saved) = part.position
            && meta_of(id).is_some_and(|meta| restores_in(id, &meta) > saved.history.restores)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn read_meta(disk: &dyn Disk, folder: &Path, backup: &backup::Manifest, id: PartitionId) -> Option<CheckpointMeta> {
    let store = store_folder(id);
    let files =
        backup.files.iter().filter_map(|entry| Some((entry.path.strip_prefix(&store)?.to_owned(), entry.bytes)));
    let read = |name: &str, offset, length| {
        let mut bytes = vec![0; length as usize];
        disk.open(&folder.join(&store).join(name), OpenMode::Read)?.read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    };
    Some(Source { files: files.collect(), read: &read }.read_index(id.owner()).ok()?.meta())
}
