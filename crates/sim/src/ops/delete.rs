//! Builds a simulated client's request to delete a stream, either unconditionally or only if it still has the last seen
//! incarnation ID. The write is registered with the oracle (the simulator's model of the expected state), which checks
//! the result.
//!
//! An *incarnation ID* tells apart streams that have existed at the same path.

use super::Draft;
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use bytes::Bytes;
use highwater_base::Random;
use highwater_stream::Operation;

/// Builds a request to delete the stream at `path`.
pub fn delete(context: &mut Draft<'_>, path: &str) -> ClientRequest {
    let with_incarnation = context.random.below(2) == 0;
    let incarnation = context.oracle.incarnation(path).filter(|_| with_incarnation);
    let write = context.oracle.register.add(path, WriteIntent::Delete, incarnation, false, Bytes::new());
    ClientRequest::Write { path: path.to_owned(), operation: Operation::Delete { incarnation }, write }
}
