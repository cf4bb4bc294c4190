//! `highwater db list`: lists the databases on a server or in a bucket.

use super::times::show_window;
use super::{bucket, bucket_catalog};
use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{Server, columns, segment, text};
use crate::{nodes, output, response, values};
use anyhow::{Result, ensure};
use highwater_api::databases::{Database, DatabasePage, Point};
use highwater_client::Nodes;
use highwater_client::code::Code;
use highwater_sqlite::capture::{DirectoryStream, Options};
use percent_encoding::percent_decode_str;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::OnceLock;

/// Explains a 404, which means that the server has no route for listing databases.
fn explain(error: anyhow::Error) -> anyhow::Error {
    if exit::is(&error, Status::NotFound) {
        return exit::with(Status::Failed, format!("{error}; this server does not list databases"));
    }
    error
}

/// The server of a URL, and the stream path in it.
pub fn connect(url: &str, nodes: Option<Nodes>) -> Result<(Server, String)> {
    let url = values::url(url);
    let (server, path) = url.split_once("/v1/stream").unwrap_or((&url, ""));
    let path = percent_decode_str(path.trim_start_matches('/')).decode_utf8()?;
    let server = Server::new(&Target { url: server.to_owned(), key: None, json: false })?;
    Ok((server.with_nodes(&nodes::or_from_environment(nodes)?), path.into_owned()))
}

/// What a URL holds, as that of a directory.
pub struct Below {
    /// The URL itself is a database.
    pub is_database: bool,
    /// Each with the relative path of its file.
    pub databases: Vec<(String, Database)>,
    /// The relative paths of all other streams. A server lists only databases.
    pub other_streams: Option<BTreeSet<String>>,
    /// The relative paths of the directories whose files are protected. That of the URL itself is empty.
    pub catalogs: BTreeSet<String>,
}

impl Below {
    pub fn has_files(&self) -> bool {
        self.catalogs.contains("")
    }

    pub fn is_directory(&self) -> bool {
        !self.is_database && (self.has_files() || !self.databases.is_empty())
    }
}

/// Adds `advice` if a missing stream is the URL of a protected directory, which has no stream although nothing is lost.
pub(super) fn explain_directory(error: anyhow::Error, url: &str, nodes: Option<Nodes>, advice: &str) -> anyhow::Error {
    if exit::is(&error, Status::Failed) && is_catalog(url, nodes.as_ref()).unwrap_or(false) {
        return exit::coded(Code::NotFound, format!("{url} is a directory with its files. {advice}"));
    }
    let has_databases = || below(url, nodes).is_ok_and(|it| !it.is_database && !it.databases.is_empty());
    if exit::is(&error, Status::NotFound) && has_databases() {
        return exit::with(Status::NotFound, format!("{error}. There are databases below it. {advice}"));
    }
    error
}

pub fn below(url: &str, nodes: Option<Nodes>) -> Result<Below> {
    let mut below = streams_below(url, nodes.clone())?;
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
    match highwater_protect::files::is_catalog(url, &Options { nodes: nodes.cloned(), ..Options::default() }) {
        Err(error) if error.is_outage() => Err(exit::with(Status::Later, error.to_string())),
        Ok(true) => {
            KNOWN.get_or_init(|| url.to_owned());
            Ok(true)
        }
        Ok(false) | Err(_) => Ok(false),
    }
}

fn streams_below(url: &str, nodes: Option<Nodes>) -> Result<Below> {
    if bucket::holding(url).is_some() {
        let (databases, other_streams) = bucket_catalog::search(url)?;
        let (own, others): (Vec<_>, Vec<_>) = databases.into_iter().partition(|it| it.path.is_empty());
        let databases =
            others.into_iter().map(|database| (super::names::file_name(&database.path), database)).collect();
        let other_streams = Some(other_streams.iter().map(|path| super::names::file_name(path)).collect());
        return Ok(Below { is_database: !own.is_empty(), databases, other_streams, catalogs: BTreeSet::new() });
    }
    let (server, path) = connect(url, nodes)?;
    let path = path.trim_end_matches('/');
    if path.is_empty() {
        return Err(exit::with(
            Status::Wrong,
            format!("{url} names no stream; add a path such as /v1/stream/apps/site"),
        ));
    }
    let mut below = Below { is_database: false, databases: Vec::new(), other_streams: None, catalogs: BTreeSet::new() };
    for database in fetch(&server, path)?.into_iter().filter(|database| !database.deleted) {
        below.is_database |= database.path == path;
        let Some(name) = database.path.strip_prefix(path).and_then(|rest| rest.strip_prefix('/')) else { continue };
        // The name becomes a file's, and must stay inside its directory.
        ensure!(name.split('/').all(|part| !["", ".", ".."].contains(&part)), "{} is no file name", database.path);
        below.databases.push((super::names::file_name(name), database));
    }
    Ok(below)
}

/// The databases whose paths begin with `prefix`, sorted.
pub fn fetch(server: &Server, prefix: &str) -> Result<Vec<Database>> {
    let mut databases = Vec::new();
    let mut cursor = String::new();
    for pages in 1.. {
        let path = format!("/v1/databases?prefix={}&cursor={cursor}", segment(prefix));
        let page = server.get(&path).map_err(explain)?;
        let page: DatabasePage = response::parse(&page)?;
        databases.extend(page.databases);
        let Some(next) = page.cursor else { break };
        cursor = segment(&next);
        if pages % 10 == 0 {
            eprintln!("listing: {} databases found", databases.len());
        }
    }
    databases.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(databases)
}

/// A bucket's databases have their whole URLs as paths.
fn described(url: &str, nodes: Option<Nodes>) -> Result<Vec<Database>> {
    if bucket::holding(url).is_none() {
        let (server, prefix) = connect(url, nodes)?;
        return fetch(&server, &prefix);
    }
    let mut databases = bucket_catalog::find(url)?;
    bucket_catalog::describe(url, databases.iter_mut());
    for database in &mut databases {
        database.path = bucket_catalog::url_of(url, database);
    }
    Ok(databases)
}

/// The point-in-time window of the database at `url`. `None` keeps all history.
pub(super) fn retention_ms(url: &str, nodes: &Nodes) -> Result<Option<u64>> {
    // Its path is a prefix of all the others.
    let own = described(url, Some(nodes.clone()))?.into_iter().next();
    Ok(own.and_then(|database| database.contents?.retention_ms))
}

pub fn run(url: &str, nodes: Option<Nodes>, json: bool) -> Result<()> {
    let mut databases = described(url, nodes.clone())?;
    let root = values::url(url).split("/v1/stream").next().unwrap_or_default().to_owned();
    databases.retain(|Database { path, error, .. }| {
        let own = if bucket::holding(url).is_some() { path.clone() } else { crate::addresses::stream_url(path, &root) };
        error.is_none() || !is_catalog(&own, nodes.as_ref()).unwrap_or(false)
    });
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
