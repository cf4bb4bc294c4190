//! Notes that a server or a manual backup does not continue the manual point that restores have taken so far.
//!
//! No record says whose that point is, so a copy looks like a rollback or a recovery. The newer data becomes the default,
//! and a marker makes each restore name the point that was left behind.

use super::bucket::{Bucket, POINTS};
use super::choice::{choose, is_left_out};
use super::comparison::read_saved_meta;
use super::error::Error;
use super::line;
use super::listing::Listing;
use super::partition::{CheckpointMeta, export_meta, lacks_entries, restores_in};
use super::point::{Kind, Point};
use super::source::Source;
use super::writer::Writer;
use crate::backup::order::active_spools;
use crate::backup::unused_spool::is_unused_spool;
use highwater_base::Millis;
use highwater_cluster::PartitionId;

type MetaOf<'a> = &'a mut dyn FnMut(PartitionId) -> Result<Option<CheckpointMeta>, Error>;

/// The default restore point for the time `at`, if it is a manual one, and the checkpoints from `meta_of` lack some of its
/// writes or were restored since. A damaged point shows nothing.
pub(super) fn find(
    bucket: &Bucket,
    listing: &Listing,
    at: Option<Millis>,
    meta_of: MetaOf<'_>,
) -> Result<Option<Point>, Error> {
    let Some(point) = choose(&listing.points, at).ok().filter(|point| point.kind == Kind::Manual) else {
        return Ok(None);
    };
    match is_left_behind(bucket, &point, meta_of) {
        Err(error) if error.is_damage() => Ok(None),
        found => Ok(found?.then_some(point)),
    }
}

/// As [`find`], for a running server.
/// # Errors
/// `Partition` if one does not serve.
pub(super) fn find_for(bucket: &Bucket, listing: &Listing, source: &mut dyn Source) -> Result<Option<Point>, Error> {
    let topology = source.topology();
    let spools = active_spools(&topology);
    find(bucket, listing, None, &mut |id| {
        // The control group shows the creation of a spool that this server never had.
        if matches!(id, PartitionId::Spool(spool) if !spools.contains(&spool) || is_unused_spool(id, &topology)) {
            return Ok(None);
        }
        let name = id.owner().to_string();
        let export = source.pin(id).map_err(|why| Error::partition(&name, why))?;
        export.map(|export| export_meta(id, &*export).map_err(|why| Error::partition(&name, why))).transpose()
    })
}

/// Must precede the first point of `writer`. A second writer displaces nothing, so it leaves no marker.
pub(super) fn note(bucket: &Bucket, point: &Point, writer: Writer, at: Millis) -> Result<(), Error> {
    if is_left_out(&bucket.listing()?, writer) {
        return Ok(());
    }
    bucket.put_markers(POINTS, [line::left_marker(point.writer(), at)])
}

/// Compares a stored manual point with those that [`find`] has not seen in `before`, and marks the earlier of each pair
/// that has diverged. Of two uploads that overlap, the one that ends last sees the other.
pub(super) fn note_overlaps(bucket: &Bucket, before: &Listing, own: &Point, meta_of: MetaOf<'_>) -> Result<(), Error> {
    let points = bucket.points()?;
    let is_contender = |point: &&Point| point.kind == Kind::Manual && !point.is_second();
    if !points.iter().filter(is_contender).any(|point| point.run == own.run) {
        return Ok(());
    }
    for other in points.iter().filter(is_contender).filter(|other| other.run != own.run) {
        let is_unseen = other.time >= own.time || !before.has_points_of(other.writer());
        if is_unseen && has_diverged(bucket, other, meta_of)? {
            // With equal times, a restore may take either.
            let pairs = [(own, other), (other, own)].into_iter().filter(|(left, next)| left.time <= next.time);
            bucket.put_markers(POINTS, pairs.map(|(left, next)| line::left_marker(left.writer(), next.time)))?;
        }
    }
    Ok(())
}

/// Overlapping backups of one server may each be ahead in some log, but never both in the same one.
fn has_diverged(bucket: &Bucket, point: &Point, meta_of: MetaOf<'_>) -> Result<bool, Error> {
    any_partition(bucket, point, meta_of, |id, saved, own| {
        lacks_entries(id, saved.clone(), own.clone()) && lacks_entries(id, own, saved)
    })
}

fn is_left_behind(bucket: &Bucket, point: &Point, meta_of: MetaOf<'_>) -> Result<bool, Error> {
    any_partition(bucket, point, meta_of, |id, saved, own| {
        restores_in(id, &own) > restores_in(id, &saved) || lacks_entries(id, saved, own)
    })
}

/// `test` gets the point's checkpoint, and then the one from `meta_of`.
fn any_partition(
    bucket: &Bucket,
    point: &Point,
    meta_of: MetaOf<'_>,
    test: fn(PartitionId, CheckpointMeta, CheckpointMeta) -> bool,
) -> Result<bool, Error> {
    let mut unavailable = None;
    for (name, part) in &bucket.manifest(point)?.parts {
        let Some(id) = PartitionId::from_name(name) else { continue };
        let Some(saved) = read_saved_meta(bucket, point.run.history, id, part)? else { continue };
        match meta_of(id) {
            Ok(Some(own)) if test(id, saved, own.clone()) => return Ok(true),
            Ok(_) => {}
            // Another partition may still show that writes are missing.
            Err(error) => unavailable = Some(error),
        }
    }
    unavailable.map_or(Ok(false), Err)
}
