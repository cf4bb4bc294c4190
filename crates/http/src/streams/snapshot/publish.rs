//! Publishes a snapshot, directly or from staged parts.

use super::manifest::{self, MANIFEST_BYTES_MAX};
use super::{check_boundary, offset};
use crate::auth::RequestHead;
use crate::core::tasks::spawn_blocking;
use crate::error::{Code, Error};
use crate::names;
use crate::service::{APPLIED_EARLIER, Service};
use crate::streams::fields;
use crate::streams::state::Streams;
use crate::streams::{owner, response};
use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use highwater_base::{Digest, Incarnation, Offset};
use highwater_node::{PartsCommit, SnapshotHasher, WriteAnswer};
use highwater_stream::{Operation, PublishSnapshot, SnapshotHead, SnapshotSource};
use hyper::body::Body as _;

/// The default content type of a snapshot.
const CONTENT_TYPE_DEFAULT: &str = "application/octet-stream";

/// The parsed headers of a publish.
struct PublishHead {
    offset: Offset,
    incarnation: Option<Incarnation>,
    content_type: String,
    /// How many parts the body names; absent if it is the snapshot itself.
    parts: Option<usize>,
    digest: Option<Digest>,
}

impl PublishHead {
    fn parse(headers: &HeaderMap, path_offset: &str) -> Result<Self, Error> {
        no_producer(headers)?;
        let parts = fields::snapshot_parts(headers)?;
        let digest = fields::snapshot_digest(headers)?;
        if parts.is_some() && digest.is_none() {
            let message = format!("a snapshot built from parts requires the header {}", names::STREAM_SNAPSHOT_DIGEST);
            return Err(Error::new(Code::InvalidPartsCommit, message));
        }
        Ok(Self {
            offset: offset(path_offset)?,
            incarnation: fields::incarnation(headers)?,
            content_type: fields::content_type(headers)?.unwrap_or_else(|| CONTENT_TYPE_DEFAULT.to_owned()),
            parts,
            digest,
        })
    }
}

/// Rejects producer headers. A snapshot is identified by its offset and digest.
fn no_producer(headers: &HeaderMap) -> Result<(), Error> {
    if fields::has_producer_headers(headers) {
        return Err(Error::new(Code::InvalidProducer, "producer headers are not allowed on snapshot requests"));
    }
    Ok(())
}

/// Handles PUT on a snapshot, with its bytes or a list of staged parts.
pub(crate) async fn publish<S: Service>(
    app: &Streams<S>,
    path: String,
    path_offset: &str,
    head: &RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let requested = PublishHead::parse(&head.headers, path_offset)?;
    let epoch = owner::epoch(app.of_node(), &head.headers)?;
    if requested.parts.is_some() && body.size_hint().lower() > MANIFEST_BYTES_MAX {
        return Err(Error::new(
            Code::InvalidPartsCommit,
            format!("the list of parts exceeds {MANIFEST_BYTES_MAX} bytes"),
        ));
    }
    app.service.route(&path)?;
    if let Some(digest) = requested.digest {
        let named = SnapshotHead { offset: requested.offset, digest };
        if let Some(known) = app.service.check_publish(&path, requested.incarnation, named).await?? {
            let durability = match app.of_node() {
                Some(node) => node.service.committed_durability(&path).await?,
                None => APPLIED_EARLIER,
            };
            return response::write(WriteAnswer { result: Ok(known), durability }, head);
        }
    }
    let whole = app.read_body(body, head).await?;
    check_boundary(app, &path, requested.incarnation, requested.offset).await?;
    match (requested.parts, requested.digest) {
        (Some(count), Some(digest)) => {
            let parts = manifest::parse(count, &whole.bytes)?;
            let PublishHead { offset, incarnation, content_type, .. } = requested;
            let named = SnapshotHead { offset, digest };
            let commit = PartsCommit { path, incarnation, head: named, content_type, parts };
            let committed = match app.of_node().zip(epoch) {
                Some((node, epoch)) => node.service.commit_parts_as_owner(commit, epoch).await,
                None => app.service.commit_parts(commit).await,
            };
            response::write(committed??, head)
        }
        _ => {
            let computed = digest_of(&requested.content_type, &whole.bytes).await?;
            let digest = requested.digest.unwrap_or(computed);
            let operation = Operation::PublishSnapshot(PublishSnapshot {
                incarnation: requested.incarnation,
                offset: requested.offset,
                digest,
                digest_matches: digest == computed,
                content_type: requested.content_type,
                source: SnapshotSource::Body { part: app.service.issue_incarnation(), body: whole.bytes },
            });
            response::write(app.service.write(path, operation.under(epoch), whole.admission).await?, head)
        }
    }
}

/// Computes the digest on a blocking thread, because the largest body takes tens of milliseconds.
async fn digest_of(content_type: &str, body: &Bytes) -> Result<Digest, Error> {
    let (mut hasher, body) = (SnapshotHasher::new(content_type), body.clone());
    let computed = spawn_blocking(move || {
        hasher.update(&body);
        hasher.finish()
    });
    computed.await.map_err(|_| Error::new(Code::Internal, "the snapshot's digest was not computed"))
}

/// Handles POST, which stages a part.
pub(crate) async fn stage<S: Service>(
    app: &Streams<S>,
    path: String,
    path_offset: &str,
    head: &RequestHead,
    body: Body,
) -> Result<Response, Error> {
    no_producer(&head.headers)?;
    // Parts belong to the stream, not to an offset, but the offset must still be valid.
    offset(path_offset)?;
    let epoch = owner::epoch(app.of_node(), &head.headers)?;
    let incarnation = fields::incarnation(&head.headers)?;
    app.service.route(&path)?;
    let whole = app.read_body(body, head).await?;
    if whole.bytes.is_empty() {
        return Err(Error::new(Code::InvalidSnapshot, "a snapshot part must not be empty"));
    }
    let operation = Operation::StagePart { incarnation, part: app.service.issue_incarnation(), body: whole.bytes };
    response::write(app.service.write(path, operation.under(epoch), whole.admission).await?, head)
}

/// Handles DELETE on a stream's staged parts.
pub(crate) async fn discard<S: Service>(app: &Streams<S>, path: String, head: &RequestHead) -> Result<Response, Error> {
    no_producer(&head.headers)?;
    let incarnation = fields::incarnation(&head.headers)?;
    app.service.route(&path)?;
    let discarded = match owner::epoch(app.of_node(), &head.headers)? {
        None => app.service.discard_parts(path, incarnation).await,
        epoch => {
            app.service.write(path, Operation::DiscardParts { incarnation }.under(epoch), app.service.admit(0)?).await
        }
    };
    response::write(discarded?, head)
}
