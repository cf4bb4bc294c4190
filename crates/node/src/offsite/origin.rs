//! Finds the line that a single server comes from, if none has both its host and its data directory, as after a container's
//! deploy. A line's markers name its data directory, and the logs tell that directory from a disk clone.

use super::branch;
use super::bucket::Bucket;
use super::comparison::{Writes, compare, is_only_heir};
use super::error::Error;
use super::hosts;
use super::line;
use super::listing::Listing;
use super::point::{Kind, Point, owner_record};
use super::record::{Reason, Record};
use super::source::Source;

/// The head of a line that a restore leaves out, if the server comes from that.
///
/// A second writer or a replaced server must not become the owner by passing for a move or a rollback. Its directory
/// shows that, or else its logs do, as for a disk clone or a further copy.
pub(super) fn find_left_out_line(
    bucket: &Bucket,
    listing: &Listing,
    heads: &[Point],
    source: &mut dyn Source,
) -> Result<Option<Point>, Error> {
    let Some(owner) = owner_record(&listing.points) else { return Ok(None) };
    if let Some(head) = find_left_out_directory(listing, heads, &owner, source) {
        return Ok(Some(head));
    }
    let Some(owners_head) = heads.iter().find(|head| head.writer() == owner.writer) else { return Ok(None) };
    find_own_branch(bucket, left_out_heads(listing, heads, &owner), owners_head, source)
}

/// The heads that a restore leaves out, and that may have writes which the owner lacks.
pub(super) fn left_out_heads<'a>(
    listing: &Listing,
    heads: &'a [Point],
    owner: &Record,
) -> impl Iterator<Item = &'a Point> {
    // The owner has all writes of the lines that it continued without a rollback, so their indexes need no download.
    let is_continued = |head: &Point| {
        head.line_ended_at.is_some() && head.kind != Kind::Kept && listing.descends_from(owner.writer, head.writer())
    };
    heads.iter().rev().filter(move |head| head.is_left_out_by(owner) && !is_continued(head))
}

/// The first of these heads that the server comes from, and the owner does not.
fn find_own_branch<'a>(
    bucket: &Bucket,
    heads: impl Iterator<Item = &'a Point>,
    owners_head: &Point,
    source: &mut dyn Source,
) -> Result<Option<Point>, Error> {
    for head in heads {
        if is_only_heir(bucket, head, owners_head, source)? {
            return Ok(Some(*head));
        }
    }
    Ok(None)
}

/// The head of the owner's line, if that is one of these.
pub(super) fn find_owners_head(listing: &Listing, heads: &[Point]) -> Option<Point> {
    let owner = owner_record(&listing.points)?;
    heads.iter().copied().find(|head| head.writer() == owner.writer)
}

/// The head of a line that was rolled back, if the server has the writes that were dropped.
pub(super) fn find_rolled_back_line(
    bucket: &Bucket,
    listing: &Listing,
    heads: &[Point],
    source: &mut dyn Source,
) -> Result<Option<Point>, Error> {
    let Some(owner) = owner_record(&listing.points) else { return Ok(None) };
    let Some(owners_head) = find_owners_head(listing, heads) else { return Ok(None) };
    let is_candidate = |head: &&Point| head.kind == Kind::Kept && **head != owners_head && !head.is_left_out_by(&owner);
    find_own_branch(bucket, heads.iter().rev().filter(is_candidate), &owners_head, source)
}

/// The head of the last line of the server's data directory, if a restore leaves out all of that directory's lines.
fn find_left_out_directory(listing: &Listing, heads: &[Point], owner: &Record, source: &dyn Source) -> Option<Point> {
    let directory = source.directory()?;
    let mut own = heads.iter().filter(|head| listing.is_written_from(head.writer(), directory));
    let last = own.clone().max_by_key(|head| head.record)?;
    own.all(|head| head.is_left_out_by(owner)).then_some(*last)
}

/// The head of the last owner's line that was written from the server's data directory, if the server has all of that.
///
/// A later owner then ran on a copy of the directory, so the server has as good a claim. A snapshot from before a deploy
/// has none: it is another directory, or a disk clone of the one that went on to write a later line.
pub(super) fn find_line_of_directory(
    bucket: &Bucket,
    listing: &Listing,
    heads: &[Point],
    source: &mut dyn Source,
) -> Result<Option<Point>, Error> {
    let Some(directory) = source.directory() else { return Ok(None) };
    let is_own = |head: &&Point| !head.is_second() && listing.is_written_from(head.writer(), directory);
    let Some(head) = heads.iter().filter(is_own).max_by_key(|head| head.record) else { return Ok(None) };
    Ok((compare(bucket, head, source)? == Writes::All).then_some(*head))
}

/// The head of the last line that was written from the server's data directory, of those whose writes it has.
///
/// A line that cannot be compared is passed over, because a takeover must work whatever is damaged.
pub(super) fn find_last_own_line(
    bucket: &Bucket,
    listing: &Listing,
    heads: &[Point],
    source: &mut dyn Source,
) -> Option<Point> {
    let directory = source.directory()?;
    let mut own =
        Vec::from_iter(heads.iter().copied().filter(|head| listing.is_written_from(head.writer(), directory)));
    own.sort_by_key(|head| head.record);
    own.into_iter().rfind(|head| matches!(compare(bucket, head, source), Ok(Writes::All)))
}

/// The line that a single server on a new host continues although it lacks some of the owner's writes. `path` is the hash
/// of its data directory's path.
///
/// A container that is rolled back starts where its predecessor has stopped, whereas a staging copy runs beside the
/// original. If it was a copy after all, the original returns with the writes that were rolled back.
pub(super) fn find_stopped_line(
    bucket: &Bucket,
    listing: &Listing,
    heads: &[Point],
    path: u64,
    source: &mut dyn Source,
) -> Result<Option<Point>, Error> {
    let Some(owners_head) = find_owners_head(listing, heads) else { return Ok(None) };
    let has_stopped = |head: &Point| listing.has_marker(&line::stop_marker(head, path));
    if has_stopped(&owners_head) {
        return Ok(Some(owners_head));
    }
    let kept = heads.iter().rev().filter(|head| head.kind == Kind::Kept && has_stopped(head));
    find_own_branch(bucket, kept, &owners_head, source)
}

/// Whether a single server lacks writes of `home`, the head of a line with its host and its data directory. It is then a
/// volume that was rolled back, or a disk clone.
pub(super) fn is_behind_own_line(
    bucket: &Bucket,
    listing: &Listing,
    home: &Point,
    source: &mut dyn Source,
) -> Result<bool, Error> {
    let is_eligible = |owner: Record| owner.writer.history == home.run.history && !home.is_left_out_by(&owner);
    // The head of a line with branches may be a clone's, so lacking its writes says nothing against this server.
    let has_branches = branch::tips(&listing.points).iter().any(|tip| tip.is_in_line_of(&home.run));
    if !home.is_of_single_server() || !owner_record(&listing.points).is_some_and(is_eligible) || has_branches {
        return Ok(false);
    }
    match compare(bucket, home, source) {
        // Most such starts are restarts, which must not wait for a partition that is down.
        Err(Error::Partition { .. }) => Ok(false),
        writes => Ok(writes? == Writes::Lacking),
    }
}

/// Whether the server was rolled back from the owner's point `last`, and has since added points to that line with a
/// release without records. The evidence is that of [`find_stopped_line`].
pub(super) fn is_rolled_back_from_stop(
    bucket: &Bucket,
    listing: &Listing,
    last: &Point,
    path: u64,
    source: &mut dyn Source,
) -> Result<bool, Error> {
    let Some(owner) = last.record else { return Ok(false) };
    let mut heads = line::heads(&listing.points);
    heads.retain(|head| head.run.history == last.run.history);
    let Some(head) = heads.iter().find(|head| head.writer() == owner.writer) else { return Ok(false) };
    if !listing.has_marker(&line::stop_marker(last, path))
        || find_left_out_directory(listing, &heads, &owner, source).is_some()
    {
        return Ok(false);
    }
    // A disk that a takeover replaced may have written to the middle of a line.
    for tip in heads.iter().chain(&branch::tips_and_rollbacks(&listing.points)) {
        if tip.run.history == last.run.history && tip.is_left_out_by(&owner) && is_only_heir(bucket, tip, last, source)?
        {
            return Ok(false);
        }
    }
    // The disk that stopped may be the one that starts.
    Ok(compare(bucket, last, source)? == Writes::Lacking || is_only_heir(bucket, head, last, source)?)
}

/// The head of the first owner's line, if the server wrote to that before another host did. `host` is the hash of its own.
///
/// A release without records kept all hosts in one line, and the first record names only the last, which may have been
/// a copy. The others have the claim of any earlier owner on their own host. Until an owner has recorded its directory,
/// so has a server with every write before a change of host and none after it.
pub(super) fn find_line_before_upgrade(
    bucket: &Bucket,
    listing: &Listing,
    heads: &[Point],
    host: Option<u64>,
    source: &mut dyn Source,
) -> Result<Option<Point>, Error> {
    let is_first = |head: &&Point| {
        head.record.is_some_and(|record| record.reason == Reason::First && record.next_takeover.is_none())
    };
    let Some(&head) = heads.iter().find(is_first) else { return Ok(None) };
    let markers = bucket.list(&hosts::folder(head.run.history))?;
    let names = markers.iter().map(|(name, _)| name.as_str());
    if host.is_some_and(|host| hosts::contains(names.clone(), host)) {
        return Ok(Some(head));
    }
    if heads.iter().any(|head| !head.is_second() && listing.has_directory_of(head.writer())) {
        return Ok(None);
    }
    let mut points = Vec::from_iter(listing.points.iter().filter(|point| point.writer() == head.writer()));
    points.sort_by_key(|point| point.order());
    for arrival in hosts::changes(names).iter().rev() {
        // A host's first point may hold only the entries of a start, which are the same on any copy.
        let first_with_writes = points.iter().filter(|point| point.run.after >= arrival.after).take(2).last();
        if let Some(point) = first_with_writes
            && compare(bucket, point, source)? != Writes::Lacking
        {
            return Ok(None);
        }
        if let Some(last) = points.iter().rfind(|point| point.number == arrival.after)
            && compare(bucket, last, source)? == Writes::All
        {
            return Ok(Some(head));
        }
    }
    Ok(None)
}
