//! Generates an append without a producer key, which is never retried.

use super::{CONTENT_TYPE, Draft};
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use highwater_base::Random;
use highwater_stream::{Append, Operation};

/// Appends to the stream at `path`, sometimes conditional on the last seen incarnation ID.
pub fn append(draft: &mut Draft<'_>, path: &str) -> ClientRequest {
    let with_incarnation = draft.random.below(2) == 0;
    let incarnation = draft.oracle.token(path).filter(|_| with_incarnation);
    let (_, body) = draft.body();
    let write = draft.oracle.register.add(path, WriteIntent::Keyless, incarnation, false, body.clone());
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
