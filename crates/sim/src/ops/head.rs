//! Head: reads a stream's metadata.

use crate::message::ClientRequest;

/// Asks for the head of the stream at `path`.
#[must_use]
pub fn head(path: &str) -> ClientRequest {
    ClientRequest::Head { path: path.to_owned() }
}
