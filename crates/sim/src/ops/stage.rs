//! Builds a simulated client's request to upload one snapshot part with a random body. The write is registered with the
//! oracle (the simulator's model of the expected state), which checks the result.
//!
//! A *part* is a chunk of a stream snapshot, uploaded (*staged*) in its own request before the snapshot is published.

use super::Draft;
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use highwater_base::Incarnation;
use highwater_stream::Operation;

/// Builds a request to stage a new part for the stream at `path`. Part IDs share the type of incarnation IDs.
pub fn stage(context: &mut Draft<'_>, path: &str) -> ClientRequest {
    let part = Incarnation::issue(context.random);
    let incarnation = context.oracle.incarnation(path);
    let (_, body) = context.random_body();
    let write = context.oracle.register.add(path, WriteIntent::Stage(part), incarnation, false, body.clone());
    ClientRequest::Write { path: path.to_owned(), operation: Operation::StagePart { incarnation, part, body }, write }
}
