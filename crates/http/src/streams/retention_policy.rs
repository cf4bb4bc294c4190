//! GET and PUT of `…/retention/policy`, which limits a stream's age or size.

use crate::auth::{self, RequestHead};
use crate::context::Context;
use crate::core::headers::durability;
use crate::error::{Code, Error};
use crate::names;
use crate::service::Service;
use crate::streams::fields;
use axum::Json;
use axum::body::Body;
use axum::http::{Method, header};
use axum::response::{IntoResponse, Response};
use highwater_base::Offset;
use highwater_control::Rejection;
use highwater_node::api::json::is_json;
use highwater_node::read_budget::ClientId;
use highwater_node::{Handle, ReadRequest};
use highwater_stream::owner::DATABASE_CONTENT_TYPE;
use highwater_stream::retention::{Policy, SEGMENTS};
use highwater_stream::{Head, Operation, Outcome, ReadFrom, StreamRejection};
use serde_json::json;

/// How far to search for the end of a message or line.
const SEARCH_BYTES: u64 = 1 << 20;

/// Handles a request for the policy of the stream at `path`.
pub(crate) async fn serve(
    app: &Context<Handle>,
    path: String,
    head: &RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let wanted = match head.method {
        Method::GET | Method::HEAD => None,
        Method::PUT => Some(app.read_json::<Policy>(head, body).await?),
        _ => return Err(Error::method_not_allowed("GET, HEAD, PUT")),
    };
    let node = &app.service;
    let stream = node.head(&path).await??;
    let incarnation = stream.incarnation;
    if fields::incarnation(&head.headers)?.is_some_and(|requested| requested != incarnation) {
        return Err(StreamRejection::IncarnationMismatch { current: Some(incarnation) }.into());
    }
    let Some(policy) = wanted else {
        let policy = node.retention_policy(&path, Some(incarnation)).await??;
        return Ok(render(policy.unwrap_or_default(), stream.retained));
    };
    check(node, &stream, policy)?;
    let boundaries = boundaries(node, &path, &stream, policy, auth::client_id(head)).await?;
    auth::reauthorize(&app.guard, node, head)?;
    let operation = Operation::SetRetention { incarnation, policy, boundaries };
    let answer = Service::write(node, path, operation, node.admit(0)?).await?;
    let Outcome::Retained { offset, .. } = answer.result? else {
        return Err(Error::new(Code::Internal, "internal error: unexpected reply type"));
    };
    let mut response = render(policy, offset);
    durability(response.headers_mut(), answer.durability);
    Ok(response)
}

fn check(node: &Handle, stream: &Head, policy: Policy) -> Result<(), Error> {
    if policy.max_age_s == Some(0) || policy.max_bytes == Some(0) {
        return Err(Error::new(Code::InvalidRequest, "a retention limit must be at least 1; omit it for no limit"));
    }
    if stream.content_type == DATABASE_CONTENT_TYPE {
        let message =
            "this stream holds a database, which a retention policy would destroy; use `highwater db retention`";
        return Err(Error::from(StreamRejection::NotOwner).with_message(message));
    }
    if node.supports_retention_policies() { Ok(()) } else { Err(Rejection::UpgradeFirst.into()) }
}

/// Offsets at which a size limit may cut the existing data, whose appends were not recorded.
async fn boundaries(
    node: &Handle,
    path: &str,
    stream: &Head,
    policy: Policy,
    client: ClientId,
) -> Result<Vec<Offset>, Error> {
    let Some(max_bytes) = policy.max_bytes else { return Ok(Vec::new()) };
    let step = max_bytes.div_ceil(SEGMENTS);
    // A search moves forward, so a long message needs one that starts well before the limit.
    let beyond = [step, 1 << 8, 1 << 12, 1 << 16, SEARCH_BYTES].map(|bytes| max_bytes.saturating_add(bytes));
    let mut found = Vec::new();
    for distance in (1..=SEGMENTS).map(|count| count.saturating_mul(step)).chain(beyond) {
        let offset = Offset(stream.next.0.saturating_sub(distance));
        if offset <= stream.retained {
            continue;
        }
        let request = ReadRequest {
            path: path.to_owned(),
            incarnation: Some(stream.incarnation),
            from: ReadFrom::At(offset),
            length_max: SEARCH_BYTES,
            leader: false,
            wait_ms: None,
        };
        if is_json(&stream.content_type) {
            found.extend(node.next_json_boundary(request, client).await);
        } else if !stream.content_type.starts_with("text/") && !stream.content_type.contains("json") {
            found.push(offset);
        } else if let Ok(read) = node.read_begun(request, u64::MAX, client).await? {
            let line = read.body.iter().position(|byte| *byte == b'\n').map(|index| index + 1);
            let character = || read.body.iter().position(|byte| byte & 0xc0 != 0x80);
            found.extend(line.or_else(character).map(|index| Offset(offset.0 + index as u64)));
        }
    }
    Ok(found)
}

fn render(policy: Policy, retained: Offset) -> Response {
    let body = json!({ "max_age_s": policy.max_age_s, "max_bytes": policy.max_bytes, "retained_offset": retained.0 });
    ([(header::CACHE_CONTROL, names::NO_STORE)], Json(body)).into_response()
}
