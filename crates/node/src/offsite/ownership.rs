//! Decides which [line](super::line) a cluster backs up to, if any.
//!
//! There are two kinds of evidence: the peer addresses that a line was written from, and the terms and checksums of the
//! logs. How much a cluster has written is none.

use super::bucket::{Bucket, POINTS};
use super::error::Error;
use super::line::{self, Line};
use super::manifest::Part;
use super::partition::{contains_log, export_meta};
use super::point::{Kind, Point, Run, history_name};
use super::round::salt;
use super::source::Source;
use crate::api::offsite::History;
use crate::backup::order::active_spools;
use crate::backup::reader::store_folder;
use crate::backup::unused_spool::is_unused_spool;
use highwater_base::Digest;
use highwater_cluster::PartitionId;
use highwater_cluster::version::V10;
use std::collections::BTreeSet;

/// Where a run begins.
#[derive(Default)]
pub(super) struct Start {
    pub line: Line,
    /// The point whose files it continues.
    pub base: Option<Point>,
    /// Its points have higher numbers.
    pub after: u64,
}

/// Finds the cluster's line among the `points` of its history, or begins one. With `takes_over`, no other stays live.
/// # Errors
/// `CopiedCluster`, in which case nothing was written.
pub(super) fn settle(
    bucket: &Bucket,
    points: &[Point],
    takes_over: bool,
    source: &mut dyn Source,
) -> Result<Start, Error> {
    let mut heads = line::heads(points);
    heads.sort_by_key(|head| (head.line_ended_at.is_none(), head.order()));
    let Some(&newest) = heads.last() else { return Ok(Start::default()) };
    let home = find_home(bucket, &heads, source)?;
    // All lines have ended if the last one's successor has yet to write a point.
    let is_live = |head: &&Point| head.line_ended_at.is_none() || **head == newest;
    let mut replaced = Vec::new();
    for head in heads.iter().filter(is_live).filter(|head| Some(**head) != home) {
        if takes_over || has_writes_of(bucket, head, source)? {
            // What looks like a move may be a copy. The original then needs this point, for its data and to find its line.
            keep(bucket, head, source)?;
            replaced.push(*head);
        }
    }
    if takes_over && source.topology().supports(V10) {
        bucket.put_markers(POINTS, heads.iter().filter(|head| Some(**head) != home).map(line::takeover_marker))?;
    }
    let continuing = |head: Point| Start { line: head.run.line, base: Some(head), after: head.number };
    let Some(&last_replaced) = replaced.last() else {
        return match home {
            Some(home) if is_live(&&home) || !was_taken_over(bucket, &home)? => Ok(continuing(home)),
            _ => Err(Error::CopiedCluster(bucket.url())),
        };
    };
    // An uploader of an earlier release would add its points to the first line, and so revive it.
    if !source.topology().supports(V10) {
        return Ok(continuing(last_replaced));
    }
    let now = source.wall();
    let live_home = home.filter(|home| home.line_ended_at.is_none());
    if let Some(home) = &live_home {
        keep(bucket, home, source)?;
    }
    for head in replaced.iter().chain(&live_home).filter(|head| head.line_ended_at.is_none()) {
        bucket.put_markers(POINTS, [line::end_marker(head, now)])?;
    }
    let after = heads.iter().map(|head| head.number).fold(0, u64::max);
    Ok(Start { line: Line::draw(points, &mut || source.draw()), base: live_home.or(Some(last_replaced)), after })
}

fn was_taken_over(bucket: &Bucket, head: &Point) -> Result<bool, Error> {
    let marker = line::takeover_marker(head);
    Ok(bucket.list(POINTS)?.iter().any(|(name, _)| *name == marker))
}

/// Keeps a point from expiring, unless it is damaged.
pub(super) fn keep(bucket: &Bucket, point: &Point, source: &mut dyn Source) -> Result<(), Error> {
    let is_kept = |other: &Point| other.kind == Kind::Kept && (other.id(), other.time) == (point.id(), point.time);
    if bucket.points()?.iter().any(is_kept) {
        return Ok(());
    }
    let manifest = match bucket.manifest(point) {
        Err(error) if error.is_damage() => return Ok(()),
        manifest => manifest?,
    };
    bucket.put_manifest(&Point { kind: Kind::Kept, ..*point }, &salt(source), &manifest)?;
    tracing::warn!(event = "offsite_point_kept", %point, "the bucket may have writes that this server lacks; that restore point will not expire");
    Ok(())
}

/// Declares a run's line, and notes the addresses that it is written from.
pub(super) fn record(bucket: &Bucket, run: &Run, addresses: &BTreeSet<String>) -> Result<(), Error> {
    if run.line != Line::FIRST {
        bucket.put_markers(POINTS, [run.line.marker(run.history)])?;
    }
    if addresses.is_empty() {
        return Ok(());
    }
    bucket.put_markers(&addresses_folder(run), addresses.iter().map(|address| address_name(address)))
}

fn addresses_folder(run: &Run) -> String {
    format!("{}/addresses-{:05x}", history_name(run.history), run.line.0)
}

pub(super) fn address_name(address: &str) -> String {
    format!("{:016x}", Digest::of(address.as_bytes()).0.first_chunk().copied().map_or(0, u64::from_be_bytes))
}

/// The last of these heads whose line was written from where the cluster runs now.
fn find_home(bucket: &Bucket, heads: &[Point], source: &dyn Source) -> Result<Option<Point>, Error> {
    let own = BTreeSet::from_iter(source.peer_addresses().iter().map(|address| address_name(address)));
    for head in heads.iter().rev() {
        let recorded = if own.is_empty() { Vec::new() } else { bucket.list(&addresses_folder(&head.run))? };
        let known = recorded.iter().filter(|(name, _)| own.contains(name)).count();
        // Single servers and earlier releases record no addresses.
        let is_home = if recorded.is_empty() { !source.has_moved() } else { 2 * known >= own.len() };
        if is_home {
            return Ok(Some(*head));
        }
    }
    Ok(None)
}

/// Whether the cluster is shown to have every write of a point. A damaged point shows nothing.
fn has_writes_of(bucket: &Bucket, point: &Point, source: &mut dyn Source) -> Result<bool, Error> {
    let manifest = match bucket.manifest(point) {
        Err(error) if error.is_damage() => return Ok(false),
        manifest => manifest?,
    };
    let topology = source.topology();
    let spools = active_spools(&topology).into_iter().map(PartitionId::Spool);
    let mut result = Ok(true);
    // The control group comes first. It has the creation of any spool that the cluster lacks.
    for id in PartitionId::permanent(manifest.groups).rev().chain(spools).chain([PartitionId::Pds]) {
        let Some(part) = manifest.parts.get(&id.owner().to_string()) else { continue };
        match has_part(bucket, point.run.history, id, part, source) {
            Ok(true) => {}
            Ok(false) => return Ok(false),
            Err(error) if error.is_damage() => return Ok(false),
            Err(Error::Partition { .. }) if is_unused_spool(id, &topology) => {}
            // Another partition may still show that writes are missing.
            Err(error @ Error::Partition { .. }) => result = Err(error),
            Err(error) => return Err(error),
        }
    }
    result
}

fn has_part(
    bucket: &Bucket,
    history: History,
    id: PartitionId,
    part: &Part,
    source: &mut dyn Source,
) -> Result<bool, Error> {
    let Some(position) = part.position.filter(|position| position.applied > 0) else { return Ok(true) };
    let unavailable = |why: &dyn std::fmt::Display| {
        let advice = "Nothing is uploaded until it can be compared with the backup, which was written from other \
                      addresses. If this cluster is no copy, run `highwater backup take-over`";
        Error::partition(&id.owner().to_string(), format!("{why}. {advice}"))
    };
    let Some(export) = source.pin(id).map_err(|why| unavailable(&why))? else {
        return Ok(!source.position(id).map_err(|why| unavailable(&why))?.is_rolled_back_from(&position.to_actual()));
    };
    let own = export_meta(id, &*export).map_err(|why| unavailable(&why))?;
    let files = bucket.files(history, part, &mut Vec::new())?;
    let saved = bucket.with_index(history, &files, &store_folder(id), |store| store.read_index(id.owner()))?;
    Ok(saved.is_ok_and(|saved| contains_log(id, saved.meta(), own)))
}
