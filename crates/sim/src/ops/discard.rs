//! Builds a simulated client's request to discard all of a stream's staged parts. The write is registered with the
//! oracle (the simulator's model of the expected state), which checks the result.
//!
//! A *part* is a chunk of a stream snapshot, uploaded (*staged*) in its own request before the snapshot is published.

use super::Draft;
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use bytes::Bytes;
use highwater_stream::Operation;

/// Builds a request to discard the staged parts of the stream at `path`.
pub fn discard(context: &mut Draft<'_>, path: &str) -> ClientRequest {
    let incarnation = context.oracle.incarnation(path);
    let write = context.oracle.register.add(path, WriteIntent::Discard, incarnation, false, Bytes::new());
    ClientRequest::Write { path: path.to_owned(), operation: Operation::DiscardParts { incarnation }, write }
}
