//! Stage: stores a part for a later snapshot.

use super::Draft;
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use highwater_base::Incarnation;
use highwater_stream::Operation;

/// Stages a part for the stream at `path`.
pub fn stage(draft: &mut Draft<'_>, path: &str) -> ClientRequest {
    let part = Incarnation::issue(draft.random);
    let incarnation = draft.oracle.token(path);
    let (_, body) = draft.body();
    let write = draft.oracle.register.add(path, WriteIntent::Stage(part), incarnation, false, body.clone());
    ClientRequest::Write { path: path.to_owned(), operation: Operation::StagePart { incarnation, part, body }, write }
}
