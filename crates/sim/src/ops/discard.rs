//! Generates a request to discard a stream's staged snapshot parts.

use super::Draft;
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use bytes::Bytes;
use highwater_stream::Operation;

/// Discards the parts of the stream at `path`.
pub fn discard(draft: &mut Draft<'_>, path: &str) -> ClientRequest {
    let incarnation = draft.oracle.token(path);
    let write = draft.oracle.register.add(path, WriteIntent::Discard, incarnation, false, Bytes::new());
    ClientRequest::Write { path: path.to_owned(), operation: Operation::DiscardParts { incarnation }, write }
}
