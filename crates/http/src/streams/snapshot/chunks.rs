//! Handlers of `…/snapshot/chunks` and `…/snapshot/manifest`, for incremental snapshots.
//!
//! A chunk is an immutable blob, named by its hash, that successive snapshots share. A client uploads the new chunks
//! and then publishes a manifest: a small snapshot that refers to chunks.

use crate::auth::{self, RequestHead};
use crate::context::Context;
use crate::core::headers::set;
use crate::core::tasks::spawn_blocking;
use crate::error::{Code, Error};
use crate::names;
use crate::streams::{fields, owner, response};
use axum::body::Body;
use axum::extract::Query;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use data_encoding::HEXLOWER_PERMISSIVE;
use highwater_base::{Digest, Incarnation, Offset};
use highwater_node::{Handle, SnapshotHasher};
use highwater_stream::chunk::{
    CHUNKS_MAX, Change, ChunkId, MANIFEST_BYTES_MAX, MANIFEST_CONTENT_TYPE, Publish, chunk_id,
};
use highwater_stream::{Operation, SnapshotHead, SnapshotPart, StreamRejection};
use serde::Deserialize;
use serde::de::DeserializeOwned;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChunkQuery {
    id: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PublishQuery {
    offset: u64,
    /// The number of chunk IDs that precede the manifest in the body.
    chunks: usize,
    replaces: Option<String>,
}

/// The node, if its whole cluster understands chunks.
pub(crate) fn require_support(node: Option<&Context<Handle>>) -> Result<&Context<Handle>, Error> {
    let node = node.filter(|node| node.service.supports_chunks());
    node.ok_or_else(|| Error::unsupported("chunks and branches until every node runs this release"))
}

/// Serves `…/snapshot/chunks`.
pub(crate) async fn chunks(
    app: &Context<Handle>,
    path: String,
    head: &RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let incarnation = fields::incarnation(&head.headers)?;
    let ChunkQuery { id } = query(head)?;
    let id = id.as_deref().map(parse_id).transpose()?;
    match (&head.method, id) {
        (&Method::GET | &Method::HEAD, None) => {
            let ids = app.service.chunk_ids(&path, incarnation).await??;
            let reservation = app.response_budget.wait(size_of_val(&ids[..]) as u64, auth::client_id(head)).await;
            Ok(binary(reservation.ok_or_else(out_of_memory)?.around(ids.concat().into())))
        }
        (&Method::GET | &Method::HEAD, Some(id)) => read(app, (&path, incarnation), id, head).await,
        (&Method::PUT, Some(id)) => {
            app.service.route(&path)?;
            let whole = app.read_body(body, head).await?;
            if whole.bytes.is_empty() {
                return Err(Error::new(Code::InvalidSnapshot, "a chunk must not be empty"));
            }
            if id_of(&whole.bytes).await? != id {
                return Err(StreamRejection::SnapshotDigestMismatch.into());
            }
            let change = Box::new(Change::Put { id, object: app.service.issue_incarnation() });
            let operation = Operation::Chunks { incarnation, change, body: whole.bytes };
            let operation = operation.under(owner::epoch(Some(app), &head.headers)?);
            response::write(app.service.write_admitted(path, operation, whole.admission).await?, head)
        }
        (&Method::PUT, None) => Err(invalid("a chunk needs the parameter id")),
        _ => Err(Error::method_not_allowed("GET, HEAD, PUT")),
    }
}

/// Serves one chunk. HEAD reads and hashes it, so that a client can check it without a download.
async fn read(
    app: &Context<Handle>,
    (path, incarnation): (&str, Option<Incarnation>),
    id: ChunkId,
    head: &RequestHead,
) -> Result<Response, Error> {
    let missing = || Error::new(Code::SnapshotNotFound, "the stream has no chunk with this ID");
    let (holder, part) = app.service.find_chunk(path, incarnation, id).await??.ok_or_else(missing)?;
    let reservation = app.response_budget.wait(part.length, auth::client_id(head)).await.ok_or_else(out_of_memory)?;
    let bytes = app.service.read_whole_part(&holder, part).await?.ok_or_else(missing)?;
    if head.method == Method::HEAD && id_of(&bytes).await? != id {
        return Err(Error::new(Code::StoredBytesDamaged, "the chunk does not match its ID"));
    }
    Ok(binary(reservation.around(bytes)))
}

/// Serves `…/snapshot/manifest`.
pub(crate) async fn manifest(
    app: &Context<Handle>,
    path: String,
    head: &RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let incarnation = fields::incarnation(&head.headers)?;
    match head.method {
        Method::GET | Method::HEAD => {
            let stream = app.service.head(&path).await??;
            let snapshot =
                stream.snapshot.ok_or(StreamRejection::SnapshotNotFound { incarnation: stream.incarnation })?;
            let bytes = read_manifest(&app.service, &path, incarnation.unwrap_or(stream.incarnation), snapshot).await?;
            let mut response = binary(bytes);
            set(response.headers_mut(), names::STREAM_SNAPSHOT_OFFSET, snapshot.offset);
            set(response.headers_mut(), names::STREAM_SNAPSHOT_DIGEST, snapshot.digest);
            Ok(response)
        }
        Method::PUT => publish(app, path, incarnation, head, body).await,
        _ => Err(Error::method_not_allowed("GET, HEAD, PUT")),
    }
}

/// A whole manifest, or the start of any other snapshot.
/// # Errors
/// `SNAPSHOT_NOT_FOUND` once the snapshot has been replaced.
pub(crate) async fn read_manifest(
    node: &Handle,
    path: &str,
    incarnation: Incarnation,
    snapshot: SnapshotHead,
) -> Result<Bytes, Error> {
    let replaced = || Error::from(StreamRejection::SnapshotNotFound { incarnation });
    let scope = node.snapshot(path, Some(incarnation), snapshot.offset).await??;
    let first = scope.parts.first().filter(|_| scope.head == snapshot).ok_or_else(replaced)?;
    let start = SnapshotPart { length: first.length.min(MANIFEST_BYTES_MAX), ..*first };
    node.read_whole_part(path, start).await?.ok_or_else(replaced)
}

async fn publish(
    app: &Context<Handle>,
    path: String,
    incarnation: Option<Incarnation>,
    head: &RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let PublishQuery { offset, chunks, replaces } = query(head)?;
    let parse_digest = |text| Digest::parse(text).ok_or_else(|| invalid("replaces must be a snapshot digest"));
    let replaces = replaces.as_deref().map(parse_digest).transpose()?;
    app.service.route(&path)?;
    let whole = app.read_body(body, head).await?;
    let list_bytes = chunks.saturating_mul(size_of::<ChunkId>());
    if chunks > CHUNKS_MAX || !(1..=MANIFEST_BYTES_MAX).contains(&(whole.bytes.len().saturating_sub(list_bytes) as u64))
    {
        let message = format!(
            "the body must be up to {CHUNKS_MAX} chunk IDs of 16 bytes, then a manifest of 1 to {MANIFEST_BYTES_MAX} bytes"
        );
        return Err(Error::new(Code::InvalidPartsCommit, message));
    }
    let manifest = whole.bytes.slice(list_bytes..);
    let mut hasher = SnapshotHasher::new(MANIFEST_CONTENT_TYPE);
    hasher.update(&manifest);
    let change = Box::new(Change::Publish(Publish {
        offset: Offset(offset),
        digest: hasher.finish(),
        replaces,
        object: app.service.issue_incarnation(),
        chunks: whole.bytes[..list_bytes].as_chunks().0.to_vec(),
    }));
    let operation = Operation::Chunks { incarnation, change, body: manifest };
    let operation = operation.under(owner::epoch(Some(app), &head.headers)?);
    response::write(app.service.write_admitted(path, operation, whole.admission).await?, head)
}

fn query<T: DeserializeOwned>(head: &RequestHead) -> Result<T, Error> {
    let Query(query) = Query::try_from_uri(&head.uri).map_err(|error| invalid(&error.body_text()))?;
    Ok(query)
}

fn parse_id(text: &str) -> Result<ChunkId, Error> {
    let id = HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok().and_then(|bytes| bytes.try_into().ok());
    id.ok_or_else(|| invalid("a chunk's id is 32 hexadecimal digits"))
}

/// Hashes on a blocking thread, because the largest chunk takes milliseconds.
async fn id_of(bytes: &Bytes) -> Result<ChunkId, Error> {
    let bytes = bytes.clone();
    let id = spawn_blocking(move || chunk_id(&bytes)).await;
    id.map_err(|_| Error::new(Code::Internal, "the chunk's hash was not computed"))
}

fn binary(bytes: Bytes) -> Response {
    let mut response = (StatusCode::OK, bytes).into_response();
    response.headers_mut().insert(header::CACHE_CONTROL, names::NO_STORE);
    response
}

fn invalid(message: &str) -> Error {
    Error::new(Code::InvalidRequest, message.to_owned())
}

fn out_of_memory() -> Error {
    highwater_node::Unavailable::ReadBytesExhausted.into()
}
