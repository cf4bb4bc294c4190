//! Lists and describes the databases in a bucket, as a server does for its own.

use super::bucket::{buckets, failure};
use crate::addresses;
use crate::stream_requests::{fetch_head, into_result, open};
use anyhow::Result;
use highwater_api::databases::{Contents, Database};
use highwater_client::snapshot::Snapshots;
use highwater_client::{From, Nodes, Read};
use highwater_sqlite::batch::CONTENT_TYPE;
use highwater_sqlite::capture::{DirectoryStream, WriterStream};
use highwater_sqlite::catalog::Stored;
use std::collections::BTreeSet;
use std::io;

/// Databases that are described at a time.
const WORKERS: usize = 16;

/// The databases at and below a URL, without their contents. Paths are relative to it, and empty for the URL itself.
pub(super) fn find(url: &str) -> Result<Vec<Database>> {
    Ok(search(url)?.0)
}

/// Like [`find`], and also the paths of the other streams.
pub(super) fn search(url: &str) -> Result<(Vec<Database>, Vec<String>)> {
    let found = buckets().search(url).map_err(|error| failure(url, &error))?;
    let paths = BTreeSet::from_iter(found.iter().map(|stream| format!("/{}", stream.path)));
    let is_record = |path: &str| {
        [WriterStream::SUFFIX, DirectoryStream::SUFFIX].iter().any(|suffix| path.ends_with(suffix))
            || path.strip_suffix("/file-access").is_some_and(|database| paths.contains(database))
    };
    // A stream whose type is hidden by damage may be a database, and must not be left out of a restore.
    let is_database = |stream: &highwater_bucket::Found| match &stream.content_type {
        Ok(content_type) => content_type == CONTENT_TYPE,
        Err(_) => !is_record(&format!("/{}", stream.path)),
    };
    let (databases, others): (Vec<_>, Vec<_>) = found.into_iter().partition(is_database);
    let undescribed = |stream: highwater_bucket::Found| Database {
        path: stream.path,
        owner: None,
        source: None,
        branches: Vec::new(),
        stored_bytes: 0,
        deleted: false,
        error: stream.content_type.err().map(|error| error.to_string()),
        copies: Vec::new(),
        contents: None,
    };
    Ok((databases.into_iter().map(undescribed).collect(), others.into_iter().map(|stream| stream.path).collect()))
}

/// The URL of a database that was found below `url`.
pub(super) fn url_of(url: &str, database: &Database) -> String {
    addresses::below(url, &database.path).trim_end_matches('/').to_owned()
}

/// Adds the size and the contents of databases that were found below `url`, or else the reason why not.
pub(super) fn describe<'a>(url: &str, databases: impl Iterator<Item = &'a mut Database>) {
    let mut databases = Vec::from_iter(databases);
    let share = databases.len().div_ceil(WORKERS).max(1);
    std::thread::scope(|scope| {
        for databases in databases.chunks_mut(share) {
            scope.spawn(move || {
                for database in databases {
                    let url = url_of(url, database);
                    database.stored_bytes = buckets().stored_bytes(&url).unwrap_or(0);
                    match contents(&url) {
                        Ok(contents) => database.contents = Some(contents),
                        Err(error) => database.error = Some(format!("{error:#}")),
                    }
                }
            });
        }
    });
}

fn contents(url: &str) -> Result<Contents> {
    let stream = open(url, &Nodes::default())?;
    let incarnation = fetch_head(&stream)?.incarnation;
    let snapshots = Snapshots::new(&stream, incarnation);
    let state = into_result(&stream, snapshots.head())?;
    // Without its snapshot, a stream can still be described if it has its whole history.
    let manifest = state.offset.and_then(|_| snapshots.manifest().done());
    let read = |at, bytes_max| {
        let (from, bytes_max, incarnation) = (From::At(at), Some(bytes_max), Some(incarnation));
        let answer = stream.read(&Read { from, bytes_max, leader: true, incarnation, wait_ms: None }).1;
        into_result(&stream, answer).map(|response| response.body).map_err(io::Error::other)
    };
    let manifest = manifest.as_ref().map(|(_, bytes)| &bytes[..]);
    let stored = Stored { retained: state.head.retained, next: state.head.next, manifest, read: &read };
    Ok(stored.describe()?.into())
}
