//! `GET /v1/databases/commits` and `/v1/databases/writers`: the history of one database.

use super::format::{BranchPoint, Commit, Writer};
use super::query::DatabaseQuery;
use super::reader::Databases;
use crate::auth::{Authority, RequestHead};
use crate::error::{Code, Error};
use crate::names;
use crate::streams::path;
use axum::Json;
use axum::extract::Query;
use axum::http::{Method, header};
use axum::response::{IntoResponse, Response};
use highwater_base::Millis;
use highwater_control::Scope;
use highwater_node::Handle;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;

const COMMITS_DEFAULT: usize = 20;
const COMMITS_MAX: usize = 1_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CommitsQuery {
    path: String,
    limit: Option<usize>,
    /// The newest commit to list.
    cursor: Option<NonZeroU64>,
    time_ms: Option<u64>,
}

#[derive(Serialize)]
struct CommitPage {
    commits: Vec<Commit>,
    cursor: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WritersQuery {
    path: String,
}

#[derive(Serialize)]
struct Writers {
    writers: Vec<Writer>,
    /// The Raft group that replicates the stream.
    group: u32,
}

pub(super) async fn commits(node: &Handle, databases: &Databases, head: &RequestHead) -> Result<Response, Error> {
    let invalid = || {
        let message = format!("the parameters are path, and optionally limit (1 to {COMMITS_MAX}), cursor and time_ms");
        Error::new(Code::InvalidRequest, message)
    };
    let Query(query): Query<CommitsQuery> = Query::try_from_uri(&head.uri).map_err(|_| invalid())?;
    let limit = query.limit.unwrap_or(COMMITS_DEFAULT);
    if !(1..=COMMITS_MAX).contains(&limit) {
        return Err(invalid());
    }
    authorize(head, &query.path)?;
    let until = BranchPoint { commit: query.cursor.map(NonZeroU64::get), time: query.time_ms.map(Millis) };
    let mut commits: Vec<Commit> =
        databases.query(node, &query.path, DatabaseQuery::Commits { until, limit: limit + 1 }).await?;
    let cursor = commits.get(limit).map(|next| next.commit.to_string());
    commits.truncate(limit);
    Ok(respond(CommitPage { commits, cursor }))
}

pub(super) async fn writers(node: &Handle, databases: &Databases, head: &RequestHead) -> Result<Response, Error> {
    let Query(WritersQuery { path }) =
        Query::try_from_uri(&head.uri).map_err(|_| Error::new(Code::InvalidRequest, "the only parameter is path"))?;
    authorize(head, &path)?;
    let is_branch = node.family(&path).await??.source.is_some();
    let branch_paths = if is_branch { url_paths(&path) } else { Vec::new() };
    let writers = databases.query(node, &path, DatabaseQuery::Writers { branch_paths }).await?;
    Ok(respond(Writers { writers, group: node.group(&path) }))
}

/// A stream's URL path as clients write it: with all special characters encoded, or only those that must be.
fn url_paths(path: &str) -> Vec<String> {
    const REQUIRED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'?').add(b'#');
    vec![format!("/v1/stream/{}", path::encode(path)), format!("/v1/stream/{}", utf8_percent_encode(path, REQUIRED))]
}

fn authorize(head: &RequestHead, path: &str) -> Result<(), Error> {
    Authority::of(head)?.permit(&[Scope::Read], path)?;
    if !matches!(head.method, Method::GET | Method::HEAD) {
        return Err(Error::method_not_allowed("GET, HEAD"));
    }
    Ok(())
}

fn respond(body: impl Serialize) -> Response {
    ([(header::CACHE_CONTROL, names::NO_STORE)], Json(body)).into_response()
}
