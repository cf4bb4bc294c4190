//! Builds a simulated client's request to append a random body to a stream. It has no producer key for deduplication,
//! so it is never retried. The write is registered with the oracle (the simulator's model of the expected state), which
//! checks the result.
//!
//! An *incarnation ID* tells apart streams that have existed at the same path.

use super::{CONTENT_TYPE, Draft};
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use highwater_base::Random;
use highwater_stream::{Append, Operation};

/// Builds an append to the stream at `path`, sometimes conditional on the last seen incarnation ID.
pub fn append(context: &mut Draft<'_>, path: &str) -> ClientRequest {
    let with_incarnation = context.random.below(2) == 0;
    let incarnation = context.oracle.incarnation(path).filter(|_| with_incarnation);
    let (_, body) = context.random_body();
    let write = context.oracle.register.add(path, WriteIntent::Keyless, incarnation, false, body.clone());
    let operation = Operation::Append(Append {
        incarnation,
        producer: None,
        body_fault: None,
        content_type: Some(CONTENT_TYPE.to_owned()),
        stream_seq: None,
        close: false,
        body,
    });
    ClientRequest::Write { path: path.to_owned(), operation, write }
}
