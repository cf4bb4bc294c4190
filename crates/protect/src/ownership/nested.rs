//! Finds the applications whose URLs are above or below another's.

use super::record_at;
use crate::config::Listing;
use crate::error::{Error, Result};
use crate::names::stream_url;
use highwater_sqlite::capture::{DirectoryStream, Options, WriterStream};
use std::collections::BTreeSet;

/// Requests at a time.
const WORKERS: usize = 16;
const STREAM_ROOT: &str = "/v1/stream/";

/// A protected directory, or a database with a mark of its own, below a URL.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Owner {
    /// Its relative path.
    pub name: String,
    /// Otherwise it is one database.
    pub is_directory: bool,
    /// Its mark.
    pub deployment: Option<String>,
}

impl Owner {
    /// Whether a directory above it, with this name, must leave its streams alone.
    pub(crate) fn excludes(&self, deployment: Option<&str>) -> bool {
        self.is_directory || self.deployment.as_deref() != deployment
    }
}

/// The owners of any of the listed databases below `url`.
/// # Errors
/// The server or the bucket is unavailable.
pub fn owners_below(url: &str, listing: &Listing, options: &Options) -> std::result::Result<Vec<Owner>, Error> {
    let may_have = |name: &str, suffix: &str| {
        listing.other_streams.as_ref().is_none_or(|streams| streams.contains(&format!("{name}{suffix}")))
    };
    let folders = listing.databases.iter().flat_map(|name| name.match_indices('/').map(|(at, _)| &name[..at]));
    let folders = BTreeSet::from_iter(folders.filter(|name| may_have(name, DirectoryStream::SUFFIX)));
    let files = listing.databases.iter().map(String::as_str).filter(|name| may_have(name, WriterStream::SUFFIX));
    let candidates = Vec::from_iter(folders.iter().copied().chain(files));
    let look_up = |names: &[&str]| {
        let mut owners = Vec::new();
        for name in names {
            match owner(url, name, folders.contains(name), options) {
                Ok(owner) => owners.extend(owner),
                Err(error) if error.is_outage() => return Err(error),
                // The start of that database reports what is wrong with its URL.
                Err(_) => {}
            }
        }
        Ok(owners)
    };
    std::thread::scope(|scope| {
        let shares = candidates.chunks(candidates.len().div_ceil(WORKERS).max(1));
        let mut owners = Vec::new();
        for thread in Vec::from_iter(shares.map(|names| scope.spawn(|| look_up(names)))) {
            owners.extend(thread.join().expect("a lookup does not panic")?);
        }
        Ok(owners)
    })
}

fn owner(directory_url: &str, name: &str, is_directory: bool, options: &Options) -> Result<Option<Owner>> {
    let url = stream_url(directory_url, name);
    if is_directory && !DirectoryStream::exists(&url, options)? {
        return Ok(None);
    }
    let deployment = record_at(&url, options)?.read()?.deployment;
    Ok((is_directory || deployment.is_some()).then(|| Owner { name: name.to_owned(), is_directory, deployment }))
}

/// The URLs at which a directory would hold this one, the nearest first.
pub(super) fn urls_above(url: &str) -> impl Iterator<Item = &str> {
    let after = |marker: &str| url.find(marker).map(|at| at + marker.len());
    let root = after(STREAM_ROOT).or(after("://")).unwrap_or(url.len());
    url.rmatch_indices('/').filter(move |(at, _)| *at > root).map(|(at, _)| &url[..at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_above_end_at_the_bucket_or_the_first_segment() {
        let above = |url| Vec::from_iter(urls_above(url));
        assert_eq!(above("s3://b/app/a.db"), ["s3://b/app", "s3://b"]);
        assert_eq!(above("file:///mnt/app"), ["file:///mnt"]);
        assert_eq!(above("http://h:1/v1/stream/apps/site"), ["http://h:1/v1/stream/apps"]);
    }
}
