//! Finds the applications whose URLs are above or below another's.

use super::{Mark, admit, record_at};
use crate::config::Listing;
use crate::error::{Error, Result};
use crate::names::stream_url;
use highwater_parallel::Jobs;
use highwater_sqlite::capture::{DirectoryStream, Options, WriterRecord, WriterStream};
use std::collections::BTreeSet;

/// Requests at a time.
const WORKERS: usize = 16;
const STREAM_ROOT: &str = "/v1/stream/";

/// Below a URL: another protected directory, or a part of this one that has a mark of its own.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Owner {
    /// The owner's relative path.
    pub name: String,
    /// The owner is another protected directory, whose streams must be left alone.
    pub is_directory: bool,
    /// The deployment for which the owner's URL is marked.
    pub deployment: Option<String>,
}

impl Owner {
    /// Fails unless the directory at `url` may start. Leaving a marked part out could start it on nothing.
    pub(crate) fn admit(&self, url: &str, own: Option<&str>) -> Result<()> {
        let mark = self.deployment.clone().map(|deployment| Mark { url: stream_url(url, &self.name), deployment });
        if self.is_directory { Ok(()) } else { admit(mark.as_ref(), own) }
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
    let folders = folders.chain(listing.catalogs.iter().map(String::as_str).filter(|name| !name.is_empty()));
    let folders = BTreeSet::from_iter(folders.filter(|name| may_have(name, DirectoryStream::SUFFIX)));
    let files = listing.databases.iter().map(String::as_str).filter(|name| may_have(name, WriterStream::SUFFIX));
    let look_up = |name: &str| match owner(url, name, folders.contains(name), options) {
        Err(error) if error.is_outage() => Err(error),
        // The start of that database reports what is wrong with its URL.
        found => Ok(found.unwrap_or(None)),
    };
    let owners = Jobs::new(WORKERS, folders.iter().copied().chain(files)).try_map(look_up)?;
    Ok(owners.into_iter().flatten().collect())
}

fn owner(directory_url: &str, name: &str, is_folder: bool, options: &Options) -> Result<Option<Owner>> {
    let url = stream_url(directory_url, name);
    if is_folder && !DirectoryStream::exists(&url, options)? {
        return Ok(None);
    }
    let WriterRecord { deployment, part, .. } = record_at(&url, options)?.read()?;
    // One start on a subdirectory must not take its databases away from the directory for good.
    let is_directory = is_folder && !part;
    Ok((is_directory || deployment.is_some()).then(|| Owner { name: name.to_owned(), is_directory, deployment }))
}

/// The record of the protected directory at `url`, unless that is only a part of another.
pub(super) fn directory_at(url: &str, options: &Options) -> Result<Option<WriterRecord>> {
    if !DirectoryStream::exists(url, options)? {
        return Ok(None);
    }
    let record = record_at(url, options)?.read()?;
    Ok((!record.part || record.deployment.is_some()).then_some(record))
}

/// The URLs at which a directory would hold this one, the nearest first.
pub(crate) fn urls_above(url: &str) -> impl Iterator<Item = &str> {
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
