//! `GET /v1/databases`: a page of the databases that a key may read.

use super::directories;
use super::query::DatabaseQuery;
use super::reader::Databases;
use crate::auth::{Authority, RequestHead};
use crate::context::Context;
use crate::core::page_cursor;
use crate::error::{Code, Error};
use crate::streams::head::DATABASE_CONTENT_TYPE;
use axum::extract::Query;
use futures_util::future::try_join_all;
use highwater_api::databases::{Database, DatabasePage};
use highwater_control::Scope;
use highwater_node::Handle;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// Databases in one page. Each takes up to three reads.
const LIMIT_MAX: usize = 100;

/// The limit on pages of streams that one request scans, even if they hold no database.
const SCANS_MAX: usize = 200;

/// Directories and databases that one request looks up, whether or not they are listed themselves.
const LOOKUPS_MAX: usize = 1_000;

/// Databases that are looked up at once, because each takes several round trips between nodes.
const CONCURRENCY: usize = 16;

/// A page ends early after this time, well before a client gives up.
const PAGE_TIME: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Page {
    #[serde(default)]
    prefix: String,
    #[serde(default)]
    cursor: String,
    limit: Option<usize>,
    /// Only this database, without a scan.
    path: Option<String>,
    /// Also names the protected directories.
    #[serde(default)]
    directories: bool,
}

#[derive(Serialize)]
pub(super) struct Listing {
    #[serde(flatten)]
    page: DatabasePage,
    #[serde(skip_serializing_if = "Option::is_none")]
    directories: Option<Vec<String>>,
}

/// A page, and the paths beside its databases' that may be directories.
struct Found {
    page: DatabasePage,
    other_paths: Vec<String>,
}

pub(super) async fn list(app: &Context<Handle>, databases: &Databases, head: &RequestHead) -> Result<Listing, Error> {
    let authority = Authority::of(head)?;
    authority.permit_anywhere(Scope::Read)?;
    let Query(query): Query<Page> = Query::try_from_uri(&head.uri).map_err(|_| invalid())?;
    let Found { page, other_paths: mut paths } = find(app, databases, authority, &query).await?;
    if !query.directories {
        return Ok(Listing { page, directories: None });
    }
    paths.extend(page.databases.iter().map(|database| database.path.clone()));
    let directories = directories::at_or_above(&app.service, authority, &paths).await?;
    Ok(Listing { page, directories: Some(directories) })
}

fn invalid() -> Error {
    let message = format!(
        "the parameters are path, or prefix, limit (1 to {LIMIT_MAX}) and the cursor of the previous page; \
         directories is true or false"
    );
    Error::new(Code::InvalidRequest, message)
}

async fn find(
    app: &Context<Handle>,
    databases: &Databases,
    authority: &Authority,
    page: &Page,
) -> Result<Found, Error> {
    if let Some(path) = &page.path {
        authority.permit(&[Scope::Read], path)?;
        let is_database = is_database(&app.service, path).await?;
        let found = if is_database { entry(&app.service, databases, authority, path).await? } else { None };
        let page = DatabasePage { databases: Vec::from_iter(found), cursor: None };
        return Ok(Found { page, other_paths: vec![path.clone()] });
    }
    let limit = Some(page.limit.unwrap_or(LIMIT_MAX)).filter(|limit| (1..=LIMIT_MAX).contains(limit));
    let limit = limit.ok_or_else(invalid)?;
    let mut next = Some(page_cursor::parse(&page.cursor).ok_or_else(invalid)?);

    let is_wanted = |path: &str| path.starts_with(&page.prefix) && authority.permit(&[Scope::Read], path).is_ok();
    let mut listed = Vec::new();
    let mut other_paths = Vec::new();
    let mut scans = 0;
    let mut lookups = 0;
    let started = Instant::now();
    let entries_of = |path: String| async move {
        let mut entries = Vec::new();
        let sources = deleted_sources(&app.service, &path).await?;
        for path in [path].into_iter().chain(sources) {
            if is_wanted(&path) {
                entries.extend(entry(&app.service, databases, authority, &path).await?);
            }
        }
        Ok::<_, Error>(entries)
    };
    while let Some(from) = next.filter(|_| listed.len() < limit && scans < SCANS_MAX && lookups < LOOKUPS_MAX) {
        let (streams, after) = app.service.list_streams(from, limit - listed.len()).await?;
        next = after;
        scans += 1;
        // No database leads to a directory that is empty, or has lost everything.
        for path in streams.iter().filter_map(directories::of_stream) {
            if page.directories && is_wanted(path) {
                other_paths.push(path.to_owned());
                lookups += 1;
            }
        }
        let found = streams.into_iter().filter(|stream| stream.content_type == DATABASE_CONTENT_TYPE);
        let paths = Vec::from_iter(found.map(|stream| stream.path));
        lookups += paths.len();
        for paths in paths.chunks(CONCURRENCY) {
            let entries = Vec::from_iter(paths.iter().cloned().map(entries_of));
            listed.extend(try_join_all(entries).await?.into_iter().flatten());
        }
        if started.elapsed() > PAGE_TIME {
            break;
        }
    }
    let page = DatabasePage { databases: listed, cursor: next.map(page_cursor::render) };
    Ok(Found { page, other_paths })
}

/// The deleted ancestors to list with this database. A scan does not return deleted streams, so each is listed with its
/// first branch.
async fn deleted_sources(node: &Handle, path: &str) -> Result<Vec<String>, Error> {
    let mut sources: Vec<String> = Vec::new();
    let mut next = node.family(path).await?.ok().and_then(|family| family.source);
    while let Some(source) = next {
        let branch = sources.last().map_or(path, String::as_str);
        let Ok(family) = node.family(&source).await? else { break };
        if family.forks.first().is_none_or(|first| first != branch) || node.head(&source).await?.is_ok() {
            break;
        }
        sources.push(source);
        next = family.source;
    }
    Ok(sources)
}

/// Whether the stream at `path` holds a database. A deleted stream has the content type of its forks.
async fn is_database(node: &Handle, path: &str) -> Result<bool, Error> {
    let mut next = Some(path.to_owned());
    while let Some(path) = next {
        if let Ok(head) = node.head(&path).await? {
            return Ok(head.content_type == DATABASE_CONTENT_TYPE);
        }
        next = node.family(&path).await?.ok().and_then(|family| family.forks.into_iter().next());
    }
    Ok(false)
}

/// One database's entry in the listing; `None` if it has been deleted and has no branches.
async fn entry(
    node: &Handle,
    databases: &Databases,
    authority: &Authority,
    path: &str,
) -> Result<Option<Database>, Error> {
    let Ok(family) = node.family(path).await? else { return Ok(None) };
    let deleted = !family.forks.is_empty() && node.head(path).await?.is_err();
    let (contents, copies, error) = if deleted {
        (None, Vec::new(), Some("deleted; its data stays until its branches are deleted".to_owned()))
    } else {
        match databases.query(node, path, DatabaseQuery::Describe).await {
            Ok((contents, copies)) => (Some(contents), copies, None),
            // One corrupt database must not hide the others.
            Err(error) => (None, Vec::new(), Some(error.message().to_owned())),
        }
    };
    let readable = family.forks.iter().filter(|fork| authority.permit(&[Scope::Read], fork).is_ok());
    Ok(Some(Database {
        path: path.to_owned(),
        owner: authority.view.owner_of(path).map(|account| account.name.clone()),
        source: family.source.as_deref().map(|source| authority.visible_path(source).to_owned()),
        branches: readable.cloned().collect(),
        stored_bytes: family.stored_bytes,
        deleted,
        error,
        copies,
        contents,
    }))
}
