//! Lists and describes the databases in a bucket, as a server does for its own.

use super::interface::{Below, Holder, unusable_new_key};
use super::other_keys;
use crate::addresses;
use crate::exit::{self, Status};
use crate::stream_requests::{fetch_head, into_result, open};
use anyhow::Result;
use highwater_api::databases::{Contents, Database};
use highwater_base::Offset;
use highwater_bucket::{Buckets, Error, Fault, Found, Scheme};
use highwater_client::snapshot::Snapshots;
use highwater_client::{From, Nodes, Read};
use highwater_parallel::Jobs;
use highwater_protect::{Contact, names};
use highwater_server::bucket::read_key;
use highwater_sqlite::batch::CONTENT_TYPE;
use highwater_sqlite::capture::{DirectoryStream, Options, WriterStream, record_content_type};
use highwater_sqlite::catalog::Stored;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// Databases that are described at a time.
const WORKERS: usize = 16;

pub(super) struct InBucket<'a> {
    pub url: &'a str,
    pub buckets: &'static Buckets,
}

impl Holder for InBucket<'_> {
    fn has_server(&self) -> bool {
        false
    }

    fn contact(&self) -> Result<Contact> {
        unless_mistaken(self.url, self.buckets.check_key(self.url))
    }

    fn contact_unless_denied(&self) -> Result<Result<Contact, String>> {
        let Self { url, buckets } = self;
        let read = buckets.check_key(url);
        // A directory's probe would write into a bare mount point.
        let written =
            if read.is_ok() && Scheme::of(url) != Some(Scheme::File) { buckets.probe(url) } else { read.clone() };
        if let Err(Error::Request(Fault::Denied(why))) = written {
            return Ok(Err(why));
        }
        unless_mistaken(url, read).map(Ok)
    }

    fn probe(&self) -> Result<()> {
        unless_mistaken(self.url, self.buckets.probe(self.url)).map(drop)
    }

    fn refuse_unused_key(&self) -> Result<()> {
        Ok(())
    }

    fn use_new_key(&self, file: &Path) -> Result<()> {
        let key = read_key(file).map_err(|error| unusable_new_key(file, &format!("{error:#}")))?;
        self.buckets.use_key_below(self.url, key).map_err(|error| failure(self.url, &error))
    }

    fn streams_below(&self) -> Result<Below> {
        let mut found = self.buckets.search_across_keys(self.url).map_err(|error| failure(self.url, &error))?;
        let other_keys = other_keys::sort_out(&mut found).map_err(|error| failure(self.url, &error))?;
        let other_keys = other_keys.iter().map(|path| names::file_name(path)).collect();
        let (databases, other_streams) = Self::sort_out(found);
        let (own, others): (Vec<_>, Vec<_>) = databases.into_iter().partition(|it| it.path.is_empty());
        let databases = others.into_iter().map(|database| (names::file_name(&database.path), database)).collect();
        let other_streams = Some(other_streams.iter().map(|path| names::file_name(path)).collect());
        Ok(Below { is_database: !own.is_empty(), databases, other_streams, catalogs: BTreeSet::new(), other_keys })
    }

    fn describe(&self, databases: &mut [(String, Database)]) {
        self.add_contents(databases.iter_mut().map(|(_, database)| database));
    }

    fn database(&self) -> Result<Option<Database>> {
        let mut own = self.search()?.0.into_iter().find(|database| database.path.is_empty());
        self.add_contents(own.iter_mut());
        Ok(own)
    }

    /// The paths of the result are whole URLs.
    fn list(&self) -> Result<Vec<Database>> {
        let found = self.buckets.search_across_keys(self.url).map_err(|error| failure(self.url, &error))?;
        // If nothing can be read, the key is a mistake.
        let (mut databases, _) =
            if found.iter().all(other_keys::has_other_key) { self.search()? } else { Self::sort_out(found) };
        self.add_contents(databases.iter_mut().filter(|database| database.error.is_none()));
        for database in &mut databases {
            database.path = self.url_of(database);
        }
        Ok(databases)
    }

    fn url_of_listed(&self, database: &Database) -> String {
        database.path.clone()
    }

    fn read_root_ahead(&self) {
        // On a disk it saves no time, and would make a missing folder an outage.
        if Scheme::of(self.url) != Some(Scheme::File) {
            drop(self.buckets.check_key(self.url));
        }
    }

    fn read_head_ahead(&self) {
        // The restore repeats a read that has failed.
        drop(open(self.url, &Nodes::default()).map(|stream| stream.head()));
    }

    fn has_litestream_replica(&self) -> Result<bool> {
        match self.buckets.has_litestream_replica(self.url) {
            Err(error) if error.is_temporary() => Err(failure(self.url, &error)),
            // A folder there that this user cannot read is no sign of a replica.
            found => Ok(found.unwrap_or(false)),
        }
    }

    fn abandon_remains(&self) -> bool {
        // The start meets a failure again, and may be able to go on.
        self.buckets.abandon_if_root_is_lost(self.url).unwrap_or(false)
    }

    fn rebuild_root(&self) -> bool {
        // With a database's content type, records would count as a damaged database, and refuse every start.
        let rebuilt = record_content_type(self.url, &Options::default()).map(|records| match records {
            Some(content_type) => self.buckets.rebuild_unowned_root(self.url, content_type),
            None => self.buckets.rebuild_root(self.url, CONTENT_TYPE),
        });
        // The start meets a failure again.
        matches!(rebuilt, Ok(Ok(true)))
    }

    fn without_roots(&self) -> Result<Vec<String>> {
        let mut found = self.buckets.search_across_keys(self.url).map_err(|error| failure(self.url, &error))?;
        found.retain(|it| matches!(it.content_type, Err(Error::RootMissing | Error::RootCorrupt)));
        // Those streams hold no data, and a start begins them again.
        found.retain(|it| it.path.split('/').all(|segment| segment != &DirectoryStream::SUFFIX[1..]));
        let url_of =
            |Found { path, .. }| if path.is_empty() { self.url.to_owned() } else { names::below(self.url, &path) };
        Ok(found.into_iter().map(url_of).collect())
    }

    fn read_without_root(&self) -> bool {
        // The read that follows reports a failure.
        self.buckets.read_without_root(self.url, CONTENT_TYPE).unwrap_or(false)
    }

    fn has_met_damage(&self) -> bool {
        self.buckets.has_met_damage(self.url)
    }

    fn finish_deletions(&self) -> Result<()> {
        self.buckets.finish_deletions(self.url).map_err(|error| failure(self.url, &error))
    }
}

/// Gives an error its URL and exit status.
fn failure(url: &str, error: &Error) -> anyhow::Error {
    match error {
        // The text names the URL itself, unless that holds a secret.
        Error::Setup(text) => exit::with(Status::Wrong, text.clone()),
        _ if error.is_mistake() => exit::with(Status::Wrong, format!("{url}: {error}")),
        _ if error.is_temporary() => exit::with(Status::Later, format!("{url}: {error}")),
        Error::NotFound => exit::with(Status::NotFound, format!("{url}: {error}")),
        _ => exit::with(Status::Failed, format!("{url}: {error}")),
    }
}

/// Fails for a mistake. An outage or damage is left to the command, which may be able to go on.
fn unless_mistaken(url: &str, result: Result<(), Error>) -> Result<Contact> {
    match result {
        Err(error) if error.is_mistake() || matches!(error, Error::Request(Fault::Denied(_))) => {
            Err(failure(url, &error))
        }
        Err(error) => {
            // A wrong setting may be the cause, and the command can take a minute to give up.
            if error.is_temporary() {
                eprintln!("highwater: warning: {url} is unavailable for now: {error}");
            }
            Ok(Contact::Failed)
        }
        Ok(()) => Ok(Contact::Responded),
    }
}

impl InBucket<'_> {
    /// The databases without their contents, and the paths of the other streams. Paths are relative to the URL.
    fn search(&self) -> Result<(Vec<Database>, Vec<String>)> {
        self.buckets.search(self.url).map(Self::sort_out).map_err(|error| failure(self.url, &error))
    }

    fn sort_out(found: Vec<Found>) -> (Vec<Database>, Vec<String>) {
        let paths = BTreeSet::from_iter(found.iter().map(|stream| format!("/{}", stream.path)));
        let is_record = |path: &str| {
            [WriterStream::SUFFIX, DirectoryStream::SUFFIX].iter().any(|suffix| path.ends_with(suffix))
                || path.strip_suffix("/file-access").is_some_and(|database| paths.contains(database))
        };
        // A stream whose type is hidden by damage may be a database, and must not be left out of a restore.
        let is_database = |stream: &Found| match &stream.content_type {
            Ok(content_type) => content_type == CONTENT_TYPE,
            Err(_) => !is_record(&format!("/{}", stream.path)),
        };
        let (databases, others): (Vec<_>, Vec<_>) = found.into_iter().partition(is_database);
        let undescribed = |stream: Found| Database {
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
        (databases.into_iter().map(undescribed).collect(), others.into_iter().map(|stream| stream.path).collect())
    }

    /// The URL of a database from [`Self::search`].
    fn url_of(&self, database: &Database) -> String {
        addresses::below(self.url, &database.path).trim_end_matches('/').to_owned()
    }

    /// Adds the size and the contents of databases from [`Self::search`], or else the reason why not.
    fn add_contents<'a>(&self, databases: impl Iterator<Item = &'a mut Database>) {
        Jobs::new(WORKERS, databases).map(|database| {
            let url = self.url_of(database);
            let inventory = self.buckets.inventory(&url).unwrap_or_default();
            database.stored_bytes = inventory.bytes;
            match contents(&url, &inventory.starts) {
                Ok(contents) => database.contents = Some(contents),
                Err(error) => database.error = Some(format!("{error:#}")),
            }
        });
    }
}

fn contents(url: &str, starts: &BTreeSet<Offset>) -> Result<Contents> {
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
    Ok(stored.describe_objects(starts)?.into())
}
