//! `POST /v1/databases`: creates a branch, a writable copy of a database as of one commit.
//!
//! It forks the database's stream at that commit, and gives the fork a snapshot that shares the source's chunks.

use super::format::{BranchPoint, BranchStart};
use super::reader::{Databases, Opened, expires_at_ms};
use crate::auth::{self, Authority, RequestHead};
use crate::context::Context;
use crate::error::{Code, Error};
use crate::streams::create::reserve;
use crate::streams::expired_branch;
use crate::streams::path::{self, Target};
use axum::body::Body;
use axum::extract::Query;
use highwater_api::databases::Branch;
use highwater_base::{Incarnation, Millis};
use highwater_control::Scope;
use highwater_node::{Handle, InheritedSnapshot};
use highwater_stream::fork::{Progress, Request};
use highwater_stream::{Expiry, ForkError, Operation, Outcome, StreamRejection};
use serde::Deserialize;
use std::num::NonZeroU64;

/// The limit on attempts. One fails if the source's snapshot or retention changes between reading the source and
/// forking it.
const ATTEMPTS_MAX: u32 = 8;

/// Ten years.
const EXPIRES_SECONDS_MAX: u64 = 3_650 * 86_400;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewBranch {
    path: String,
    source: String,
    commit: Option<NonZeroU64>,
    time_ms: Option<u64>,
    #[serde(default)]
    replace: bool,
    expires_seconds: Option<u64>,
}

pub(super) async fn branch(
    app: &Context<Handle>,
    databases: &Databases,
    head: &RequestHead,
    body: Body,
) -> Result<Branch, Error> {
    let authority = Authority::of(head)?;
    authority.permit_anywhere(Scope::Create)?;
    let request: NewBranch = serde_json::from_slice(&app.read_body(body, head).await?.bytes)
        .map_err(|error| Error::new(Code::InvalidRequest, format!("invalid request body: {error}")))?;
    if request.commit.is_some() && request.time_ms.is_some() {
        return Err(Error::new(Code::InvalidRequest, "give commit or time_ms, not both"));
    }
    if request.expires_seconds.is_some_and(|seconds| !(1..=EXPIRES_SECONDS_MAX).contains(&seconds)) {
        return Err(Error::new(
            Code::InvalidRequest,
            "a branch must expire after at least 1 second and at most 3650 days",
        ));
    }
    let point = BranchPoint { commit: request.commit.map(NonZeroU64::get), time: request.time_ms.map(Millis) };
    let path = stream_path(&request.path)?;
    let source = stream_path(&request.source)?;
    if path == source {
        return Err(Error::new(Code::InvalidRequest, "a branch needs a path that differs from its source's"));
    }
    let mut permissions = vec![authority.permit(&[Scope::Create], &path)?, authority.permit(&[Scope::Read], &source)?];
    if request.replace {
        permissions.push(authority.permit(&[Scope::Delete], &path)?);
    }
    let node = &app.service;
    let mut earlier = node.head(&path).await?.ok().map(|head| head.incarnation);
    let replaced = earlier.is_some();
    if replaced && !request.replace {
        return Err(exists(&path));
    }
    if replaced {
        check_replaceable(node, &path, &source).await?;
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
            _ => match databases.branch_start(node, &source, incarnation, point).await {
                Err(error) if error.code() == Code::StreamGone => continue,
                start => start?,
            },
        };
        let commit = start.commit;
        let (offset, manifest) =
            databases.parse(node, &opened, move |format, stored| format.branch_manifest(stored, commit)).await?;
        let derived_from = opened.head.snapshot.map(|snapshot| snapshot.digest);
        let snapshot = InheritedSnapshot { incarnation, derived_from, offset, manifest };
        let expiry = request.expires_seconds.map(|seconds| Expiry::At(Millis(node.wall().0 + seconds * 1_000)));
        let fork = Request { source: source.clone(), anchor: Some((start.offset, 0)), expiry, ..Request::default() };
        for permission in &permissions {
            permission.recheck(&*app.guard.view()?, node.wall())?;
        }
        let admission = node.admit(start.body.len() as u64)?;
        // Only now, so that a wrong source or commit leaves the earlier branch in place.
        if let Some(incarnation) = earlier.take() {
            check_replaceable(node, &path, &source).await?;
            delete(node, &path, incarnation).await?;
        }
        // A fork without an expiry of its own takes its source's.
        let expires_at_ms = expires_at_ms(expiry.or(opened.head.expiry));
        if expiry.or(opened.head.expiry).is_some() {
            // An inherited TTL has no date.
            expired_branch::mark(node, &path, expires_at_ms.map_or(node.wall(), Millis)).await?;
        }
        match node.fork_with(path.clone(), fork, Some(snapshot), start.body.clone(), admission).await?.result {
            Ok(Outcome::Created(_)) => {
                let time_ms = start.time.map(|time| time.0);
                return Ok(Branch { path, source, commit, time_ms, expires_at_ms, replaced });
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

/// `DELETE /v1/databases?expired=PATH`: allows a new database where a branch has expired.
pub(super) async fn free_expired(node: &Handle, head: &RequestHead) -> Result<String, Error> {
    #[derive(Deserialize)]
    struct Target {
        expired: String,
    }
    let Query(Target { expired: path }) =
        Query::try_from_uri(&head.uri).map_err(|_| Error::method_not_allowed("GET, HEAD, POST"))?;
    Authority::of(head)?.permit(&[Scope::Delete], &path)?;
    if node.head(&path).await?.is_ok() || !expired_branch::unmark(node, &path).await? {
        return Err(Error::new(Code::StreamNotFound, format!("no branch has expired at {path}")));
    }
    Ok(path)
}

/// Only a branch of the same source is replaced, so that swapped or mistyped paths cannot delete another database.
async fn check_replaceable(node: &Handle, path: &str, source: &str) -> Result<(), Error> {
    let Ok(family) = node.family(path).await? else { return Ok(()) };
    let why = if family.source.as_deref() != Some(source) {
        format!("is not a branch of {source}")
    } else if !family.forks.is_empty() {
        "has branches of its own, which would keep its path in use".to_owned()
    } else {
        return Ok(());
    };
    Err(Error::new(Code::StreamAlreadyExistsConflict, format!("the stream {path} was not replaced, because it {why}")))
}

async fn delete(node: &Handle, path: &str, incarnation: Incarnation) -> Result<(), Error> {
    let operation = Operation::Delete { incarnation: Some(incarnation) };
    match node.write(path.to_owned(), operation).await?.result {
        Ok(Outcome::Fork(Progress::Cleanup(steps))) => node.clean_up(steps).await,
        // It has expired, or another request has deleted or replaced it. The fork finds out which.
        Ok(_) | Err(StreamRejection::StreamNotFound | StreamRejection::IncarnationMismatch { .. }) => {}
        Err(rejection) => return Err(rejection.into()),
    }
    Ok(())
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
    Error::new(
        Code::StreamAlreadyExistsConflict,
        format!("the stream {path} exists; replace it, delete it or choose another path"),
    )
}
