//! Notes that a server or a manual backup does not continue the manual point that restores have taken so far.
//!
//! No record says whose that point is, so a copy looks like a rollback or a recovery. The newer data becomes the default,
//! and a marker makes each restore name the point that was left behind. If a later manual backup continues that point, its
//! server is not gone, and a restore asks.

use super::bucket::{Bucket, POINTS};
use super::choice::{choose, is_left_out};
use super::comparison::read_saved_meta;
use super::error::Error;
use super::line;
use super::listing::Listing;
use super::partition::{CheckpointMeta, contains_log, export_meta, lacks_entries, restores_in};
use super::point::{Kind, Point};
use super::source::Source;
use super::writer::Writer;
use crate::backup::order::active_spools;
use crate::backup::unused_spool::is_unused_spool;
use highwater_base::Millis;
use highwater_cluster::PartitionId;

type MetaOf<'a> = &'a mut dyn FnMut(PartitionId) -> Result<Option<CheckpointMeta>, Error>;

/// The default restore point for the time `at`, if it is a manual one, and the checkpoints from `meta_of` lack some of its
/// writes or were restored since. A damaged point is passed over.
pub(super) fn find(
    bucket: &Bucket,
    listing: &Listing,
    at: Option<Millis>,
    meta_of: MetaOf<'_>,
) -> Result<Option<Point>, Error> {
    let mut points = listing.points.clone();
    while let Some(point) = choose(&points, at).ok().filter(|point| point.kind == Kind::Manual) {
        match is_left_behind(bucket, &point, meta_of) {
            Err(error) if error.is_damage() => points.retain(|other| other.run != point.run),
            found => return Ok(found?.then_some(point)),
        }
    }
    Ok(None)
}

/// As [`find`], for a running server.
/// # Errors
/// `Partition` if one does not serve.
pub(super) fn find_for(bucket: &Bucket, listing: &Listing, source: &mut dyn Source) -> Result<Option<Point>, Error> {
    find(bucket, listing, None, &mut |id| current_meta(id, source))
}

/// Whether a running server is known to lack writes of a manual point. A damaged point or a partition that does not
/// serve shows nothing.
pub(super) fn has_foreign_writes(bucket: &Bucket, point: &Point, source: &mut dyn Source) -> Result<bool, Error> {
    match any_partition(bucket, point, &mut |id| current_meta(id, source), lacks_entries) {
        Err(error) if error.is_damage() || matches!(error, Error::Partition { .. }) => Ok(false),
        found => found,
    }
}

/// The metadata of a new checkpoint of a running server's partition.
fn current_meta(id: PartitionId, source: &mut dyn Source) -> Result<Option<CheckpointMeta>, Error> {
    let topology = source.topology();
    let spools = active_spools(&topology);
    // The control group shows the creation of a spool that this server never had.
    if matches!(id, PartitionId::Spool(spool) if !spools.contains(&spool) || is_unused_spool(id, &topology)) {
        return Ok(None);
    }
    let name = id.owner().to_string();
    let export = source.pin(id).map_err(|why| Error::partition(&name, why))?;
    export.map(|export| export_meta(id, &*export).map_err(|why| Error::partition(&name, why))).transpose()
}

/// Must precede the first point of `writer`. A second writer displaces nothing, so it leaves no marker.
pub(super) fn note(bucket: &Bucket, point: &Point, writer: Writer, at: Millis) -> Result<(), Error> {
    if is_left_out(&bucket.listing()?, writer) {
        return Ok(());
    }
    bucket.put_markers(POINTS, [line::left_marker(point.writer(), at)])
}

/// Whether the checkpoints from `meta_of` continue a manual point that the writer of `owners_point` has left behind, and no
/// takeover has settled that. A damaged point shows nothing.
pub(super) fn disputes_owner(
    bucket: &Bucket,
    listing: &Listing,
    owners_point: &Point,
    meta_of: MetaOf<'_>,
) -> Result<bool, Error> {
    let is_unsettled = |point: &&Point| listing.left_at(point).is_some_and(|at| !listing.has_takeover_since(at));
    for left in listing.points.iter().rev().filter(is_unsettled) {
        match is_continued_without_owner(bucket, left, owners_point, meta_of) {
            Ok(true) => return Ok(true),
            Err(error) if !error.is_damage() => return Err(error),
            _ => {}
        }
    }
    Ok(false)
}

fn is_continued_without_owner(
    bucket: &Bucket,
    left: &Point,
    owners_point: &Point,
    meta_of: MetaOf<'_>,
) -> Result<bool, Error> {
    // The marker does not say who left the point, and the owner may be its own server.
    Ok(is_continued(bucket, left, meta_of)? && is_left_behind(bucket, left, &mut stored_meta(bucket, owners_point)?)?)
}

/// Returns a function that reads the checkpoint of a partition from this point.
fn stored_meta(
    bucket: &Bucket,
    point: &Point,
) -> Result<impl FnMut(PartitionId) -> Result<Option<CheckpointMeta>, Error>, Error> {
    let parts = bucket.manifest(point)?.parts;
    Ok(move |id: PartitionId| {
        let part = parts.get(&id.owner().to_string());
        part.map_or(Ok(None), |part| read_saved_meta(bucket, point.run.history, id, part))
    })
}

/// A manual point whose manifest has just been written.
pub(super) struct Stored<'a> {
    pub point: Point,
    pub is_complete: bool,
    /// The points that are known to have been in the bucket before its backup began.
    pub points_before: &'a [Point],
}

/// Compares a stored manual point with those that [`find`] has not seen in `before`, and marks the earlier of each pair
/// that has diverged. Of two uploads that overlap, the one that ends last sees the other.
///
/// If it is complete, it also ends each manual point that has a later time, and that it continues or was restored after.
pub(super) fn note_overlaps(
    bucket: &Bucket,
    before: &Listing,
    stored: &Stored<'_>,
    meta_of: MetaOf<'_>,
) -> Result<(), Error> {
    let own = &stored.point;
    let points = bucket.points()?;
    let mut others = Vec::from_iter(points.iter().copied().filter(|it| it.kind == Kind::Manual && !it.is_second()));
    if others.iter().all(|point| point.run != own.run) {
        return Ok(());
    }
    others.retain(|other| other.run != own.run && other.line_ended_at.is_none());
    // A server may have begun to use `offsite` during the upload.
    others.extend(choose(&points, None).ok().filter(|point| point.kind != Kind::Manual));
    for other in others.iter().filter(|other| other.time >= own.time || !before.has_points_of(other.writer())) {
        match markers_for(bucket, stored, other, meta_of) {
            Err(error) if error.is_damage() => {}
            markers => bucket.put_markers(POINTS, markers?)?,
        }
    }
    Ok(())
}

fn markers_for(bucket: &Bucket, stored: &Stored<'_>, other: &Point, meta_of: MetaOf<'_>) -> Result<Vec<String>, Error> {
    let own = &stored.point;
    let may_replace = stored.is_complete && other.kind == Kind::Manual && other.time > own.time;
    if may_replace && other.is_among(stored.points_before) && is_restored_since(bucket, other, meta_of)? {
        // It may have been a test restore, so the marker that names the other point comes first.
        return Ok(vec![line::left_marker(other.writer(), own.time), line::end_marker(other, own.time)]);
    }
    if has_diverged(bucket, other, meta_of)? {
        // With equal times, a restore may take either.
        let is_left = |(left, next): &(&Point, &Point)| left.kind == Kind::Manual && left.time <= next.time;
        let pairs = [(own, other), (other, own)].into_iter().filter(is_left);
        return Ok(pairs.map(|(left, next)| line::left_marker(left.writer(), next.time)).collect());
    }
    let is_replaced = may_replace && is_continued(bucket, other, meta_of)?;
    Ok(Vec::from_iter(is_replaced.then(|| line::end_marker(other, own.time))))
}

/// The newest manual point, if it has every write of the continuous point `chosen` and more. A restore then passes it
/// over only because of a wrong clock. An earlier release did not store which point a manual backup follows.
/// # Errors
/// The bucket fails. A damaged point shows nothing.
#[doc(hidden)]
pub fn misdated_manual_point(bucket: &Bucket, points: &[Point], chosen: &Point) -> Result<Option<Point>, Error> {
    let is_candidate = |it: &&Point| it.kind == Kind::Manual && !it.is_second() && it.line_ended_at.is_none();
    let newest = points.iter().filter(is_candidate).max_by_key(|point| point.time);
    let Some(&manual) = newest.filter(|_| chosen.kind != Kind::Manual) else { return Ok(None) };
    match is_ahead_of(bucket, &manual, chosen) {
        Err(error) if error.is_damage() => Ok(None),
        found => Ok(found?.then_some(manual)),
    }
}

fn is_ahead_of(bucket: &Bucket, point: &Point, other: &Point) -> Result<bool, Error> {
    let meta_of = &mut stored_meta(bucket, point)?;
    Ok(is_continued(bucket, other, meta_of)?
        && any_partition(bucket, other, meta_of, |id, saved, own| lacks_entries(id, own, saved))?)
}

/// Whether every log is known to contain that of the point, and no restore lies between them.
fn is_continued(bucket: &Bucket, point: &Point, meta_of: MetaOf<'_>) -> Result<bool, Error> {
    let differs = |id, saved, own| restores_in(id, &own) != restores_in(id, &saved) || !contains_log(id, saved, own);
    Ok(!any_partition(bucket, point, meta_of, differs)?)
}

fn is_restored_since(bucket: &Bucket, point: &Point, meta_of: MetaOf<'_>) -> Result<bool, Error> {
    any_partition(bucket, point, meta_of, |id, saved, own| restores_in(id, &own) > restores_in(id, &saved))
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
