//! `POST /v1/databases`: creates a branch, a writable copy of a database as of one commit.
//!
//! It forks the database's stream at that commit, and gives the fork a snapshot that shares the source's chunks.

use super::format::{BranchPoint, BranchStart};
use super::reader::{Databases, Opened};
use crate::auth::{self, Authority};
use crate::context::Context;
use crate::error::{Code, Error};
use crate::streams::create::reserve;
use crate::streams::path::{self, Target};
use axum::body::Body;
use axum::http::request::Parts;
use highwater_base::Millis;
use highwater_control::Scope;
use highwater_node::{Handle, InheritedSnapshot};
use highwater_stream::fork::Request;
use highwater_stream::{ForkError, Outcome, StreamRejection};
use serde::Deserialize;
use serde_json::{Value, json};
use std::num::NonZeroU64;

/// The limit on attempts. One fails if the source's snapshot or retention changes between reading the source and
/// forking it.
const ATTEMPTS_MAX: u32 = 8;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewBranch {
    path: String,
    source: String,
    commit: Option<NonZeroU64>,
    time_ms: Option<u64>,
}

pub(super) async fn branch(
    app: &Context<Handle>,
    databases: &Databases,
    head: &Parts,
    body: Body,
) -> Result<Value, Error> {
    let authority = Authority::of(head)?;
    authority.permit_anywhere(Scope::Create)?;
    let request: NewBranch = serde_json::from_slice(&app.read_body(body, head).await?.bytes)
        .map_err(|error| Error::new(Code::InvalidRequest, format!("invalid request body: {error}")))?;
    if request.commit.is_some() && request.time_ms.is_some() {
        return Err(Error::new(Code::InvalidRequest, "give commit or time_ms, not both"));
    }
    let point = BranchPoint { commit: request.commit.map(NonZeroU64::get), time: request.time_ms.map(Millis) };
    let path = stream_path(&request.path)?;
    let source = stream_path(&request.source)?;
    if path == source {
        return Err(Error::new(Code::InvalidRequest, "a branch needs a path that differs from its source's"));
    }
    let permissions = [authority.permit(&[Scope::Create], &path)?, authority.permit(&[Scope::Read], &source)?];
    let node = &app.service;
    if node.head(&path).await?.is_ok() {
        return Err(exists(&path));
    }
    if let Some(account) = authority.view.owner_of(&path) {
        auth::check_storage(node, &authority.view, account, 0)?;
    }
    let _reservation = reserve(node, &path, head).await?;

    let mut found = None;
    for _ in 0..ATTEMPTS_MAX {
        let opened = Opened::new(node, &source).await?;
        let incarnation = opened.head.incarnation;
        // The search for an earlier commit may take longer than a busy source keeps a snapshot, so it is not repeated.
        let start: BranchStart = match found.take() {
            Some((searched, start)) if searched == incarnation && point != BranchPoint::default() => start,
            _ => match databases.parse(node, &opened, move |format, stored| format.branch_start(stored, point)).await {
                Err(error) if error.code() == Code::StreamGone => continue,
                start => start?,
            },
        };
        let commit = start.commit;
        let (offset, manifest) =
            databases.parse(node, &opened, move |format, stored| format.branch_manifest(stored, commit)).await?;
        let derived_from = opened.head.snapshot.map(|snapshot| snapshot.digest);
        let snapshot = InheritedSnapshot { incarnation, derived_from, offset, manifest };
        let fork = Request { source: source.clone(), anchor: Some((start.offset, 0)), ..Request::default() };
        for permission in &permissions {
            permission.recheck(&*app.guard.view()?, node.wall())?;
        }
        let admission = node.admit(start.body.len() as u64)?;
        match node.fork_with(path.clone(), fork, Some(snapshot), start.body.clone(), admission).await?.result {
            Ok(Outcome::Created(_)) => {
                let time_ms = start.time.map(|time| time.0);
                return Ok(json!({ "path": path, "source": source, "commit": commit, "time_ms": time_ms }));
            }
            Ok(_) | Err(StreamRejection::AlreadyExists) => return Err(exists(&path)),
            Err(
                StreamRejection::SnapshotConflict { .. }
                | StreamRejection::Gone { .. }
                | StreamRejection::Fork(ForkError::Aborted),
            ) => {}
            Err(rejection) => return Err(rejection.into()),
        }
        found = Some((incarnation, start));
    }
    Err(StreamRejection::from(ForkError::Aborted).into())
}

/// Validates a path as a listing shows it: without `/v1/stream/`, and not percent-encoded.
fn stream_path(given: &str) -> Result<String, Error> {
    let given = given.strip_prefix("/v1/stream/").unwrap_or(given);
    match path::parse(&path::encode(given))? {
        Target::Stream(path) => Ok(path),
        Target::Part(..) => Err(Error::new(Code::InvalidStreamId, format!("{given} ends in a reserved suffix"))),
    }
}

/// The error for a path that is taken. Even an identical branch is an error, because it may have been written to or be
/// older than the caller expects.
fn exists(path: &str) -> Error {
    Error::new(Code::StreamAlreadyExistsConflict, format!("the stream {path} exists; delete it or choose another path"))
}
