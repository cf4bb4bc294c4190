//! Close: closes a stream, with or without a final append.

use super::{CONTENT_TYPE, Draft};
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use bytes::Bytes;
use highwater_base::Random;
use highwater_stream::{Append, Operation};

/// Closes the stream at `path`.
pub fn close(draft: &mut Draft<'_>, path: &str) -> ClientRequest {
    let body = if draft.random.below(2) == 0 { draft.body().1 } else { Bytes::new() };
    let incarnation = draft.oracle.token(path);
    let write = draft.oracle.register.add(path, WriteIntent::Keyless, incarnation, true, body.clone());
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
