//! Finds the lines that were written where a server runs: on its host and from its data directory, or at its addresses.

use super::bucket::{Bucket, POINTS};
use super::error::Error;
use super::listing::Listing;
use super::point::{Point, Run, owner_record};
use super::source::Source;
use super::writer::{Line, Writer, history_name};
use highwater_base::Digest;
use std::collections::BTreeSet;

/// Declares a run's line, and notes the addresses that it is written from.
pub(super) fn declare_line(bucket: &Bucket, run: &Run, addresses: &BTreeSet<String>) -> Result<(), Error> {
    if run.line != Line::FIRST {
        bucket.put_markers(POINTS, [run.line.marker(run.history)])?;
    }
    if addresses.is_empty() {
        return Ok(());
    }
    bucket.put_markers(&addresses_folder(run.writer()), addresses.iter().map(|address| address_name(address)))
}

pub(super) fn addresses_folder(writer: Writer) -> String {
    format!("{}/addresses-{:05x}", history_name(writer.history), writer.line.0)
}

pub(super) fn hash(place: &str) -> u64 {
    Digest::of(place.as_bytes()).0.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

fn address_name(address: &str) -> String {
    format!("{:016x}", hash(address))
}

/// The hash of the server's host, unless it is a member of a cluster.
pub(super) fn single_host(source: &dyn Source) -> Option<u64> {
    source.host().filter(|_| source.peer_addresses().is_empty()).map(|host| hash(&host))
}

/// The hash of the path of the server's data directory.
pub(super) fn path(source: &dyn Source) -> Option<u64> {
    source.host()?.split_once(':').map(|(_, path)| hash(path))
}

/// Whether this point's line is recorded as that of a single server with another data directory.
pub(super) fn is_of_other_directory(listing: &Listing, point: &Point, source: &dyn Source) -> bool {
    let writer = point.writer();
    let is_other = listing.has_directory_of(writer)
        && source.directory().is_some_and(|directory| !listing.is_written_from(writer, directory));
    // The other members of a cluster have directories of their own, and an earlier release writes no cluster marker.
    let is_on_its_host = point.record.and_then(|record| record.host) == source.host().map(|host| hash(&host));
    is_other && (single_host(source).is_some() || (point.is_of_single_server() && is_on_its_host))
}

/// The head of the server's own line. For a data directory that is new on its host, it is that of the last owner there.
pub(super) fn find_home(
    bucket: &Bucket,
    listing: &Listing,
    heads: &[Point],
    source: &dyn Source,
) -> Result<Option<Point>, Error> {
    let mut ranked = heads.to_vec();
    if let Some(owner) = owner_record(&listing.points)
        && listing.may_have_clones()
    {
        // A replaced clone goes on writing from the same place.
        ranked.sort_by_key(|head| !head.is_left_out_by(&owner));
    }
    let Some(last) = find_last_in_place(bucket, &ranked, source)? else { return Ok(None) };
    if !is_of_other_directory(listing, &last, source) {
        return Ok(Some(last));
    }
    let directory = source.directory();
    let is_own = |head: &Point| directory.is_some_and(|directory| listing.is_written_from(head.writer(), directory));
    ranked.sort_by_key(|head| (is_own(head), !head.is_second(), head.record));
    find_last_in_place(bucket, &ranked, source)
}

/// The last of these heads whose line was written from the server's host or addresses.
pub(super) fn find_last_in_place(
    bucket: &Bucket,
    heads: &[Point],
    source: &dyn Source,
) -> Result<Option<Point>, Error> {
    let own = BTreeSet::from_iter(source.peer_addresses().iter().map(|address| address_name(address)));
    let own_host = source.host().map(|host| hash(&host));
    for head in heads.iter().rev() {
        let addresses = if own.is_empty() { Vec::new() } else { bucket.list(&addresses_folder(head.writer()))? };
        let known = addresses.iter().filter(|(name, _)| own.contains(name)).count();
        let is_home = match (own_host, head.record.and_then(|record| record.host)) {
            _ if !addresses.is_empty() => 2 * known >= own.len(),
            // A single server's line, which it also continues once it has become a cluster.
            (Some(own_host), Some(host)) => own_host == host && (own.is_empty() || !source.has_moved()),
            // The record names a cluster, and this is a single server.
            (Some(_), None) if own.is_empty() && head.record.is_some() => false,
            // Nothing says where the line was written.
            _ => !source.has_moved(),
        };
        if is_home {
            return Ok(Some(*head));
        }
    }
    Ok(None)
}
