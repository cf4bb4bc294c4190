//! Finds the line that a single server comes from, if it runs on a host that no record names, as a container does after
//! each deploy. Its logs are the only evidence then.

use super::bucket::Bucket;
use super::choice::owner_record;
use super::comparison::{Writes, compare, is_ahead};
use super::error::Error;
use super::listing::Listing;
use super::point::Point;
use super::source::Source;

/// The head of a line that a restore leaves out, if the server has continued that beyond the owner's.
///
/// Such a copy also has every write of an owner that has been idle since, and its deploy must not pass for a move.
pub(super) fn find_left_out_line(
    bucket: &Bucket,
    listing: &Listing,
    heads: &[Point],
    source: &mut dyn Source,
) -> Result<Option<Point>, Error> {
    let Some(owner) = owner_record(&listing.points) else { return Ok(None) };
    let Some(owners_head) = heads.iter().find(|head| head.writer() == owner.writer) else { return Ok(None) };
    for head in heads.iter().rev().filter(|head| head.is_left_out_by(&owner)) {
        if is_ahead(bucket, head, owners_head)? && compare(bucket, head, source)? == Writes::All {
            return Ok(Some(*head));
        }
    }
    Ok(None)
}

/// The head of an earlier owner's line, if the server has all of that and none of any later owner's.
///
/// The successor may have been a copy, so the server has as good a claim. One that has a later owner's first writes is
/// only an older copy of it.
pub(super) fn find_forked_line(
    bucket: &Bucket,
    listing: &Listing,
    heads: &[Point],
    source: &mut dyn Source,
) -> Result<Option<Point>, Error> {
    let mut owners = Vec::from_iter(heads.iter().filter(|head| head.record.is_some() && !head.is_second()));
    owners.sort_by_key(|head| head.record);
    for (&head, successor) in owners.iter().zip(owners.iter().skip(1)).rev() {
        let mut points = Vec::from_iter(listing.points.iter().filter(|point| point.writer() == successor.writer()));
        points.sort_by_key(|point| point.order());
        // A line's first point may hold only the entries of a start, which are the same on any copy.
        let first_with_writes = points.get(1).unwrap_or(successor);
        if compare(bucket, first_with_writes, source)? != Writes::Lacking {
            return Ok(None);
        }
        if compare(bucket, head, source)? == Writes::All {
            return Ok(Some(*head));
        }
    }
    Ok(None)
}
