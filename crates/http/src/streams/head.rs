//! HEAD: a stream's settings and offsets, and the server's identity.

use crate::auth::{Authority, RequestHead};
use crate::core::headers::set;
use crate::error::Error;
use crate::names;
use crate::service::Service;
use crate::streams::state::Streams;
use crate::streams::{expiry, fields, owner, path};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use highwater_base::limits;
use highwater_node::Identity;
use highwater_stream::StreamRejection;
use highwater_stream::chunk::CHUNKS_MAX;
pub(super) use highwater_stream::owner::DATABASE_CONTENT_TYPE;

/// Handles HEAD on a stream.
pub(crate) async fn head<S: Service>(app: &Streams<S>, path: &str, head: &RequestHead) -> Result<Response, Error> {
    let requested = fields::incarnation(&head.headers)?;
    let stream = app.service.head(path).await??;
    if requested.is_some_and(|requested| requested != stream.incarnation) {
        return Err(StreamRejection::IncarnationMismatch { current: Some(stream.incarnation) }.into());
    }
    let mut response = StatusCode::OK.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, names::NO_STORE);
    set(headers, header::CONTENT_TYPE, &stream.content_type);
    set(headers, names::STREAM_NEXT_OFFSET, stream.next);
    set(headers, names::STREAM_RETAINED_OFFSET, stream.retained);
    set(headers, names::STREAM_INCARNATION, stream.incarnation);
    if stream.closed {
        headers.insert(names::STREAM_CLOSED, names::TRUE);
    }
    expiry::render_header(headers, stream.expiry);
    if let Some((previous, inherited)) = stream.previous {
        set(headers, names::STREAM_PREVIOUS_INCARNATION, previous);
        set(headers, names::STREAM_INHERITED_OFFSET, inherited);
    }
    if let Some(snapshot) = stream.snapshot {
        set(headers, names::STREAM_SNAPSHOT_OFFSET, snapshot.offset);
        set(headers, names::STREAM_SNAPSHOT_DIGEST, snapshot.digest);
    }
    set(headers, names::URSULA_MAX_REQUEST_BYTES, app.options.request_bytes_max);
    set(headers, names::URSULA_MAX_SNAPSHOT_BYTES, limits::SNAPSHOT_BYTES_MAX);
    if let Some(node) = app.of_node()
        && stream.content_type == DATABASE_CONTENT_TYPE
        && node.service.supports_chunks()
    {
        set(headers, names::HIGHWATER_MAX_CHUNKS, CHUNKS_MAX);
        // A second query, so only for databases: a restored one must know that it is a branch.
        if let Some(source) = node.service.family(path).await??.source {
            let source = Authority::of(head)?.visible_path(&source);
            set(headers, names::STREAM_FORKED_FROM, format_args!("/v1/stream/{}", path::encode(source)));
        }
        // Only an owner applies retention, so only it needs a third.
        if owner::epoch(Some(node), &head.headers)?.is_some()
            && let Some(outage) = node.service.outage(path).await?
        {
            set(headers, names::HIGHWATER_OUTAGE_END, outage.end.0);
            set(headers, names::HIGHWATER_OUTAGE_MS, outage.length_ms);
        }
    }
    Ok(response)
}

/// Adds the server's identity to a HEAD response, so that a client can tell a deleted stream from a wrong server.
pub(crate) fn identify(headers: &mut HeaderMap, identity: &Identity) {
    set(headers, names::URSULA_PROTOCOL, identity.protocol);
    set(headers, names::URSULA_CLUSTER_ID, &identity.cluster_id);
}
