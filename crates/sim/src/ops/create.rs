//! Builds a simulated client's request to create a stream, with random choices of initial bytes and expiry. The write
//! is registered with the oracle (the simulator's model of the expected state), which checks the result.

use super::{CONTENT_TYPE, Draft};
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use bytes::Bytes;
use highwater_base::{Incarnation, Random};
use highwater_stream::{Create, Expiry, Operation};

/// Builds a request to create the stream at `path`, which may already exist.
pub fn create(context: &mut Draft<'_>, path: &str) -> ClientRequest {
    let new_incarnation = Incarnation::issue(context.random);
    let closed = context.random.below(20) == 0;
    let body = if context.random.below(3) == 0 { context.random_body().1 } else { Bytes::new() };
    let expiry = if context.expires && context.random.below(2) == 0 { Some(expiry(context)) } else { None };
    let intent = WriteIntent::Create(new_incarnation, expiry);
    let write = context.oracle.register.add(path, intent, None, closed, body.clone());
    let content_type = CONTENT_TYPE.to_owned();
    let operation =
        Operation::Create(Create { content_type, closed, incarnation: None, new_incarnation, expiry, body });
    ClientRequest::Write { path: path.to_owned(), operation, write }
}

/// An expiry within the run, or one that only a clock jump reaches.
fn expiry(context: &mut Draft<'_>) -> Expiry {
    match context.random.below(3) {
        0 => Expiry::Sliding { ttl_s: 1 + context.random.below(20) },
        1 => Expiry::Sliding { ttl_s: 3_600 * (1 + context.random.below(48)) },
        _ => Expiry::At(context.wall.plus(context.random.below(30_000))),
    }
}
