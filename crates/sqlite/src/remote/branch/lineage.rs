//! Generates the lineage (the ID of a local commit log) for a file that is restored from a branch.
//!
//! It starts with a hash of the branch's path. An outbox row carries its lineage, so the row shows whether it was
//! inserted on this branch, on any machine, or inherited from the source.

use crate::local::bind::Lineage;
use crate::local::bind::install::random_lineage;
use std::io;

/// The bytes that all lineages of one branch share. The others are random.
pub(crate) const LINEAGE_PREFIX_BYTES: usize = 8;

/// A new lineage for a file of the branch at `url`.
pub(crate) fn new_lineage(url: &str) -> io::Result<Lineage> {
    let (_, path) = split_url(url);
    let mut lineage = random_lineage()?;
    lineage[..LINEAGE_PREFIX_BYTES].copy_from_slice(&lineage_prefix(path));
    Ok(lineage)
}

/// The start of every lineage of the branch with this URL path.
pub(crate) fn lineage_prefix(path: &str) -> [u8; LINEAGE_PREFIX_BYTES] {
    let hash = blake3::hash(path.as_bytes());
    std::array::from_fn(|index| hash.as_bytes()[index])
}

/// Splits a stream's URL into the server's and the stream's path, such as `/v1/stream/shops/one`.
pub(crate) fn split_url(url: &str) -> (&str, &str) {
    let end_of_host = || url.match_indices('/').nth(2).map_or(url.len(), |(at, _)| at);
    url.split_at(url.find("/v1/stream/").unwrap_or_else(end_of_host))
}
