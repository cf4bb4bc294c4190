//! GET and HEAD of a snapshot.

use super::offset;
use super::range::{ResolvedRange, resolve};
use super::transfer::Transfer;
use crate::auth::{self, RequestHead};
use crate::core::headers::set;
use crate::error::{Code, Error};
use crate::names;
use crate::service::Service;
use crate::streams::fields;
use crate::streams::state::Streams;
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use highwater_base::{Incarnation, Offset};

/// Handles GET and HEAD on a snapshot.
pub(crate) async fn read<S: Service>(
    app: &Streams<S>,
    path: String,
    requested: &str,
    head: &RequestHead,
) -> Result<Response, Error> {
    let offset = offset(requested)?;
    let incarnation = fields::incarnation(&head.headers)?;
    answer(app, path, incarnation, offset, head, names::NO_STORE, |_| ()).await
}

/// Responds with the snapshot at an offset, or the requested range of it. `cache` is its `Cache-Control`, and `mark`
/// adds further headers.
///
/// # Errors
/// `SNAPSHOT_NOT_FOUND` unless it is the latest; `RANGE_NOT_SATISFIABLE`.
pub(crate) async fn answer<S: Service>(
    app: &Streams<S>,
    path: String,
    incarnation: Option<Incarnation>,
    offset: Offset,
    head: &RequestHead,
    cache: HeaderValue,
    mark: impl FnOnce(&mut HeaderMap),
) -> Result<Response, Error> {
    let scope = app.service.snapshot(&path, incarnation, offset).await??;
    let mut headers = HeaderMap::new();
    set(&mut headers, names::STREAM_SNAPSHOT_OFFSET, scope.head.offset);
    set(&mut headers, names::STREAM_SNAPSHOT_DIGEST, scope.head.digest);
    set(&mut headers, names::STREAM_NEXT_OFFSET, scope.head.offset);
    set(&mut headers, names::STREAM_INCARNATION, scope.incarnation);
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.insert(header::CACHE_CONTROL, cache);
    mark(&mut headers);
    // Include the incarnation ID, so that a recreated stream never matches an old ETag.
    let tag = format!("\"{}:{}\"", scope.incarnation, scope.head.digest);
    set(&mut headers, header::ETAG, &tag);
    if fields::none_match(&head.headers, &tag) {
        return Ok((StatusCode::NOT_MODIFIED, headers).into_response());
    }
    let total = scope.length;
    let (status, range) = match resolve(&head.headers, total) {
        ResolvedRange::Whole => (StatusCode::OK, 0..total),
        ResolvedRange::Part(range) => {
            set(&mut headers, header::CONTENT_RANGE, format_args!("bytes {}-{}/{total}", range.start, range.end - 1));
            (StatusCode::PARTIAL_CONTENT, range)
        }
        ResolvedRange::Unsatisfiable => {
            return Err(Error::new(
                Code::RangeNotSatisfiable,
                format!("the range is outside the snapshot, which has {total} bytes"),
            )
            .with(header::CONTENT_RANGE, format_args!("bytes */{total}"))
            .with(header::ACCEPT_RANGES, "bytes")
            .with(names::STREAM_INCARNATION, scope.incarnation));
        }
    };
    set(&mut headers, header::CONTENT_TYPE, &scope.content_type);
    if head.method == Method::HEAD {
        set(&mut headers, header::CONTENT_LENGTH, range.end - range.start);
        return Ok((status, headers).into_response());
    }
    Ok((status, headers, Body::new(Transfer::new(app, auth::client_id(head), path, &scope, &range))).into_response())
}
