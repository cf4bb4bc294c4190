//! Builds a simulated client's HEAD request, which reads a stream's metadata.

use crate::message::ClientRequest;

/// Builds a request for the metadata of the stream at `path`.
#[must_use]
pub fn head(path: &str) -> ClientRequest {
    ClientRequest::Head { path: path.to_owned() }
}
