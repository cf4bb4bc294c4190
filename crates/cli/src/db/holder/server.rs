//! Lists and describes the databases on a server.

use super::interface::{Below, Holder, unusable_new_key};
use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{ProxyResponse, Server, segment};
use crate::{addresses, nodes, response, values};
use anyhow::{Result, ensure};
use highwater_api::databases::{Database, DatabasePage};
use highwater_client::Nodes;
use highwater_client::backend::{self, Buckets};
use highwater_client::code::{Code, Coded as _};
use highwater_protect::{Contact, names};
use highwater_sqlite::capture::{Options, WriterStream};
use percent_encoding::percent_decode_str;
use std::path::Path;
use std::time::Duration;

/// How long a server may take to refuse a key.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct OnServer<'a> {
    pub url: &'a str,
    pub nodes: Option<&'a Nodes>,
}

impl Holder for OnServer<'_> {
    fn has_server(&self) -> bool {
        true
    }

    fn contact_unless_denied(&self) -> Result<Result<Contact, String>> {
        let options = Options { nodes: self.nodes.cloned(), timeout: Duration::ZERO, ..Options::default() };
        match WriterStream::new(self.url, &options, REFUSAL_TIMEOUT).and_then(|stream| stream.read()) {
            Err(error) if error.kind() == Code::Unauthorized => Ok(Err(error.to_string())),
            _ => Ok(Ok(Contact::Untried)),
        }
    }

    fn refuse_unused_key(&self) -> Result<()> {
        if backend::installed().and_then(Buckets::key_file).is_none() {
            return Ok(());
        }
        let text = format!("--key-file encrypts a database in a bucket, but {} is on a server", self.url);
        Err(exit::with(Status::Wrong, text))
    }

    fn use_new_key(&self, file: &Path) -> Result<()> {
        Err(unusable_new_key(file, &format!("it encrypts a bucket, but {} is on a server", self.url)))
    }

    fn streams_below(&self) -> Result<Below> {
        let url = self.url;
        let (server, path) = connect(url, self.nodes.cloned())?;
        let path = path.trim_end_matches('/');
        if path.is_empty() {
            return Err(exit::with(
                Status::Wrong,
                format!("{url} names no stream; add a path such as /v1/stream/apps/site"),
            ));
        }
        let mut below = Below::default();
        for database in fetch(&server, path).map_err(proxy_as_outage)?.into_iter().filter(|database| !database.deleted)
        {
            below.is_database |= database.path == path;
            let Some(name) = database.path.strip_prefix(path).and_then(|rest| rest.strip_prefix('/')) else { continue };
            // The name becomes a file's, and must stay inside its directory.
            ensure!(name.split('/').all(|part| !["", ".", ".."].contains(&part)), "{} is no file name", database.path);
            below.databases.push((names::file_name(name), database));
        }
        Ok(below)
    }

    fn database(&self) -> Result<Option<Database>> {
        let (server, path) = connect(self.url.trim_end_matches('/'), self.nodes.cloned())?;
        let page: DatabasePage = response::parse(&server.get(&format!("/v1/databases?path={}", segment(&path)))?)?;
        Ok(page.databases.into_iter().rfind(|database| !database.deleted))
    }

    fn list(&self) -> Result<Vec<Database>> {
        let (server, prefix) = connect(self.url, self.nodes.cloned())?;
        fetch(&server, &prefix)
    }

    fn url_of_listed(&self, database: &Database) -> String {
        addresses::stream_url(&database.path, values::url(self.url).split("/v1/stream").next().unwrap_or_default())
    }
}

/// A start or a restore must not go on without the directory's members.
fn proxy_as_outage(error: anyhow::Error) -> anyhow::Error {
    if error.is::<ProxyResponse>() { exit::with(Status::Later, error.to_string()) } else { error }
}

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
