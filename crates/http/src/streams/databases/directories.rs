//! Finds the paths at which `protect` has run on a directory, by the streams of their starts
//! (`docs/formats/capture.md`).

use crate::auth::Authority;
use crate::error::Error;
use futures_util::future::try_join_all;
use highwater_control::Scope;
use highwater_node::Handle;
use highwater_stream::machine::Listed;
use std::collections::BTreeSet;

const STARTS_SUFFIX: &str = "/.protect";
const STARTS_CONTENT_TYPE: &str = "application/vnd.highwater.directory.v1";

/// Paths that are looked up at once, because each may take a round trip to another node.
const CONCURRENCY: usize = 16;

/// A path can have hundreds of segments, and each costs a lookup. Only the scan finds a deeper directory.
const ANCESTORS_MAX: usize = 16;

/// The directory whose starts this stream records.
pub(super) fn of_stream(stream: &Listed) -> Option<&str> {
    stream.path.strip_suffix(STARTS_SUFFIX).filter(|_| stream.content_type == STARTS_CONTENT_TYPE)
}

/// The directories at or above any of `paths` that the key may read, sorted.
pub(super) async fn at_or_above(node: &Handle, authority: &Authority, paths: &[String]) -> Result<Vec<String>, Error> {
    let mut candidates = BTreeSet::new();
    for path in paths {
        candidates.insert(path.as_str());
        candidates.extend(path.match_indices('/').take(ANCESTORS_MAX).map(|(end, _)| &path[..end]));
    }
    candidates.retain(|path| authority.permit(&[Scope::Read], path).is_ok());
    let candidates = Vec::from_iter(candidates);
    let mut directories = Vec::new();
    for batch in candidates.chunks(CONCURRENCY) {
        let lookups = Vec::from_iter(batch.iter().map(|path| find(node, path)));
        directories.extend(try_join_all(lookups).await?.into_iter().flatten());
    }
    Ok(directories)
}

async fn find(node: &Handle, path: &str) -> Result<Option<String>, Error> {
    let starts = node.head(&format!("{path}{STARTS_SUFFIX}")).await?;
    let is_directory = starts.is_ok_and(|head| head.content_type == STARTS_CONTENT_TYPE);
    Ok(is_directory.then(|| path.to_owned()))
}
