//! Builds a simulated client's request to close a stream, with or without a final append. The write is registered with
//! the oracle (the simulator's model of the expected state), which checks the result.

use super::{CONTENT_TYPE, Draft};
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use bytes::Bytes;
use highwater_base::Random;
use highwater_stream::{Append, Operation};

/// Builds a request to close the stream at `path`.
pub fn close(context: &mut Draft<'_>, path: &str) -> ClientRequest {
    let body = if context.random.below(2) == 0 { context.random_body().1 } else { Bytes::new() };
    let incarnation = context.oracle.incarnation(path);
    let write = context.oracle.register.add(path, WriteIntent::Keyless, incarnation, true, body.clone());
    let operation = Operation::Append(Append {
        incarnation,
        producer: None,
        body_fault: None,
        content_type: Some(CONTENT_TYPE.to_owned()),
        stream_seq: None,
        close: true,
        body,
    });
    ClientRequest::Write { path: path.to_owned(), operation, write }
}
