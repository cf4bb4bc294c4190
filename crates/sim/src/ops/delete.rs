//! Delete: unconditional, or conditional on the last seen incarnation ID.

use super::Draft;
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use bytes::Bytes;
use highwater_base::Random;
use highwater_stream::Operation;

/// Deletes the stream at `path`.
pub fn delete(draft: &mut Draft<'_>, path: &str) -> ClientRequest {
    let with_incarnation = draft.random.below(2) == 0;
    let incarnation = draft.oracle.token(path).filter(|_| with_incarnation);
    let write = draft.oracle.register.add(path, WriteIntent::Delete, incarnation, false, Bytes::new());
    ClientRequest::Write { path: path.to_owned(), operation: Operation::Delete { incarnation }, write }
}
