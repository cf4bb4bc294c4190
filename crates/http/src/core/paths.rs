//! Which service a path belongs to.

/// Where streams live.
const STREAMS: &str = "/v1/stream";

/// What of a path lies below the streams' root, still encoded.
pub(crate) fn below_streams(path: &str) -> Option<&str> {
    let below = path.strip_prefix(STREAMS)?;
    if below.is_empty() { Some("") } else { below.strip_prefix('/') }
}

/// Whether a path is the AT Protocol's.
pub(crate) fn is_xrpc(path: &str) -> bool {
    below(path, "/xrpc") || below(path, "/.well-known") || path == "/robots.txt"
}

/// Whether a path is the operator's of the service.
pub(crate) fn is_operator(path: &str) -> bool {
    below(path, "/v1/pds")
}

fn below(path: &str, root: &str) -> bool {
    path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
