//! Classifies requests by path, for routing, access checks and metrics.

use axum::http::{HeaderMap, Method};

/// The root of the stream API.
const STREAMS: &str = "/v1/stream";

/// Where an API key gets a token for streams.
pub(crate) const TOKENS: &str = "/v1/tokens";

/// The still-encoded part of a path under the stream root.
pub(crate) fn below_streams(path: &str) -> Option<&str> {
    let below = path.strip_prefix(STREAMS)?;
    if below.is_empty() { Some("") } else { below.strip_prefix('/') }
}

/// Whether a path is the endpoint for listing and branching databases.
pub(crate) fn is_databases(path: &str) -> bool {
    matches!(path, "/v1/databases" | "/v1/databases/commits" | "/v1/databases/writers" | "/v1/databases/copies")
}

/// Whether the PDS serves a path: XRPC, OAuth, their metadata and the account page.
pub(crate) fn is_xrpc(path: &str) -> bool {
    is_under(path, "/xrpc")
        || is_under(path, "/oauth")
        || is_under(path, "/.well-known")
        || matches!(path, "/account" | "/robots.txt" | "/tls-check")
}

/// Whether a request is from an SQS client, which posts to the root or to a queue's URL.
pub(crate) fn is_sqs(method: &Method, path: &str, headers: &HeaderMap) -> bool {
    method == Method::POST
        && (path == "/" || is_sqs_queue_url(path))
        && (headers.contains_key("x-amz-target") || headers.contains_key("x-amz-date"))
}

/// Whether a path is `/ACCOUNT/NAME` with an account of 12 digits. The fixed offset rejects other paths cheaply.
fn is_sqs_queue_url(path: &str) -> bool {
    let Some((account, rest)) = path.strip_prefix('/').and_then(|rest| rest.split_at_checked(12)) else { return false };
    account.bytes().all(|byte| byte.is_ascii_digit()) && rest.strip_prefix('/').is_some_and(|name| !name.contains('/'))
}

/// Whether an SQS request uses the Query protocol.
pub(crate) fn is_sqs_query(headers: &HeaderMap) -> bool {
    sqs_action(headers).is_none()
}

/// The action in an SQS request's `X-Amz-Target` header. The older Query protocol does not send that header.
pub(crate) fn sqs_action(headers: &HeaderMap) -> Option<&str> {
    let target = headers.get("x-amz-target")?.to_str().unwrap_or_default();
    Some(target.strip_prefix("AmazonSQS.").unwrap_or(target))
}

/// Whether a path belongs to the PDS management API.
pub(crate) fn is_operator(path: &str) -> bool {
    is_under(path, "/v1/pds")
}

/// Whether a path belongs to the queue API, excluding its admin paths.
pub(crate) fn is_queues(path: &str) -> bool {
    ["/v1/queues", "/v1/spools", "/v1/tasks", "/v1/limits", "/v1/usage", "/openapi.json"]
        .iter()
        .any(|root| is_under(path, root))
}

/// Whether a path belongs to the queue API, including its admin paths.
pub(crate) fn is_queue_api(path: &str) -> bool {
    is_queues(path) || is_under(path, "/v1/admin/spools")
}

/// Whether a POST to this path sends messages.
pub(crate) fn is_send(path: &str) -> bool {
    matches!(below_queue(path), Some("messages" | "messages/batch" | "messages/restore"))
}

/// Whether a POST to this path receives messages.
pub(crate) fn is_receive(path: &str) -> bool {
    path.ends_with("/receive") && below_queue(path) == Some("receive")
}

/// Whether a POST to this path can change only leases, and so can be served without a majority of the cluster.
pub(crate) fn is_lease_operation(path: &str) -> bool {
    matches!(below_queue(path), Some("receive" | "extend" | "release" | "settle"))
}

/// Whether a GET of this path describes one queue.
pub(crate) fn is_queue_description(path: &str) -> bool {
    path.starts_with("/v1/queues/") && matches!(below_queue(path), None | Some("stats"))
}

fn below_queue(path: &str) -> Option<&str> {
    split_before(path.strip_prefix("/v1/queues/")?, b'/').1.strip_prefix('/')
}

/// Splits before the first such ASCII byte, or at the end. For a short text, it is quicker than `split_once`.
pub(crate) fn split_before(text: &str, separator: u8) -> (&str, &str) {
    text.split_at(text.bytes().position(|byte| byte == separator).unwrap_or(text.len()))
}

fn is_under(path: &str, root: &str) -> bool {
    path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
