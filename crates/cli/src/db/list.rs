//! `highwater db list`: lists the databases on a server or in a bucket.

use super::holder::{self, Below};
use super::times::show_window;
use crate::exit::{self, Status};
use crate::manage::{columns, text};
use crate::output;
use anyhow::Result;
use highwater_api::databases::{Database, Point};
use highwater_client::Nodes;
use highwater_client::code::{Code, Coded as _};
use highwater_protect::record;
use highwater_sqlite::capture::{Deadline, DirectoryStream, Options, key_flag, quoted};
use serde_json::json;
use std::sync::{Once, OnceLock};

/// For a command that goes on without its listing.
pub(super) fn warn_of_failure(url: &str, error: &anyhow::Error) {
    eprintln!("highwater: warning: {url} is taken for one database, because a directory needs a listing: {error:#}");
}

/// Repeats a listing whose failure may pass.
pub(super) fn with_retries<T>(list: impl FnMut() -> Result<T>) -> Result<T> {
    let announced = Once::new();
    let announce =
        |error| announced.call_once(|| eprintln!("highwater: repeating a listing that has failed: {error:#}"));
    Deadline::for_listing(Deadline::LISTING).repeat(list, |error| exit::is(error, Status::Later), announce)
}

pub fn below(url: &str, nodes: Option<Nodes>) -> Result<Below> {
    with_retries(|| below_once(url, nodes.clone()))
}

/// For a start, which has a deadline of its own.
pub(super) fn below_once(url: &str, nodes: Option<Nodes>) -> Result<Below> {
    let mut below = holder::of(url, nodes.as_ref()).streams_below()?;
    // A catalog has a database's content type. A server cannot describe it, and a bucket lists its directory's starts.
    let may_be_catalog = |(name, database): &&(String, Database)| match &below.other_streams {
        Some(streams) => streams.contains(&format!("{name}{}", DirectoryStream::SUFFIX)),
        None => database.contents.as_ref().is_none_or(|contents| contents.last.is_none()),
    };
    for (name, _) in below.databases.iter().filter(may_be_catalog) {
        if is_catalog(&super::names::stream_url(url, name), nodes.as_ref())? {
            below.catalogs.insert(name.clone());
        }
    }
    below.databases.retain(|(name, _)| !below.catalogs.contains(name));
    if below.is_database && is_catalog(url, nodes.as_ref())? {
        below.is_database = false;
        below.catalogs.insert(String::new());
    }
    Ok(below)
}

/// Whether the stream holds a directory's files. The command that reads one reports any lasting failure.
pub(super) fn is_catalog(url: &str, nodes: Option<&Nodes>) -> Result<bool> {
    // A start lists its URL twice, and each answer takes five requests to a bucket.
    static KNOWN: OnceLock<String> = OnceLock::new();
    if KNOWN.get().is_some_and(|known| known == url) {
        return Ok(true);
    }
    let options = Options { nodes: nodes.cloned(), ..Options::default() };
    match highwater_protect::files::is_catalog(url, &options) {
        // A proxy that has lost its server must not make a directory look like one database.
        Err(error) if error.is_outage() || error.kind() == Code::NoServerIdentity => {
            Err(exit::with(Status::Later, error.to_string()))
        }
        Ok(true) => {
            KNOWN.get_or_init(|| url.to_owned());
            Ok(true)
        }
        // A stream whose root is lost shows no type, and must not make its directory look like one database.
        Err(error) if error.kind() == Code::Rejected => Ok(record::shows_directory(url, &options)),
        Ok(false) | Err(_) => Ok(false),
    }
}

/// The point-in-time window of the database at `url`. `None` keeps all history.
pub(super) fn retention_ms(url: &str, nodes: &Nodes) -> Result<Option<u64>> {
    // The database's path is a prefix of all the others.
    let own = with_retries(|| holder::of(url, Some(nodes)).list())?.into_iter().next();
    Ok(own.and_then(|database| database.contents?.retention_ms))
}

pub fn run(url: &str, nodes: Option<Nodes>, json: bool) -> Result<()> {
    let holder = holder::of(url, nodes.as_ref());
    let mut databases = with_retries(|| holder.list())?;
    let has_files = |it: &mut Database| {
        it.error.is_some() && is_catalog(&holder.url_of_listed(it), nodes.as_ref()).unwrap_or(false)
    };
    let directories = Vec::from_iter(databases.extract_if(.., has_files));
    if json {
        return output::json(&json!({ "databases": databases }));
    }
    let heading = [
        "PATH",
        "SIZE",
        "STORED",
        "LAST COMMIT",
        "RESTORABLE FROM",
        "WINDOW",
        "BRANCHES",
        "BRANCH OF",
        "EXPIRES",
        "WRITER",
    ];
    columns(&heading, &Vec::from_iter(databases.iter().map(row)))?;
    for database in databases.iter().filter(|database| database.copies.len() > 1) {
        for copy in &database.copies {
            eprintln!("{} on {}", text(&database.path), text(&super::status::describe_copy(copy)));
        }
    }
    for database in databases.iter().filter(|database| database.error.is_some()) {
        eprintln!("{}: {}", text(&database.path), text(&database.error));
    }
    for directory in directories {
        let url = holder.url_of_listed(&directory);
        eprintln!("{} has other files, which `highwater ls {}{}` lists", directory.path, quoted(&url), key_flag(&url));
    }
    Ok(())
}

pub(super) fn show_point(point: &Point) -> String {
    match point.time_ms {
        Some(ms) => format!("{} ({})", point.commit, output::time(ms)),
        None => point.commit.to_string(),
    }
}

fn row(database: &Database) -> Vec<String> {
    let contents = database.contents.as_ref();
    let size = contents.and_then(|contents| contents.database_bytes).map(output::bytes);
    let cells = [
        Some(database.path.clone()),
        if database.deleted { Some("deleted".to_owned()) } else { size },
        Some(output::bytes(database.stored_bytes)),
        contents.and_then(|contents| contents.last.as_ref()).map(show_point),
        contents.and_then(|contents| contents.oldest.as_ref()).map(show_point),
        contents.filter(|contents| contents.last.is_some()).map(|contents| show_window(contents.retention_ms)),
        Some(database.branches.len().to_string()),
        database.source.clone(),
        contents.and_then(|contents| contents.expires_at_ms).map(output::time),
        database.copies.iter().find(|copy| copy.writer && copy.live).map(|copy| copy.host.clone()),
    ];
    cells.iter().map(text).collect()
}
