//! Read: any range, local or linearizable, with or without waiting.

use super::Draft;
use crate::message::ClientRequest;
use highwater_base::{Offset, Random};
use highwater_node::ReadRequest;
use highwater_stream::ReadFrom;

/// Reads from the stream at `path`.
pub fn read(draft: &mut Draft<'_>, path: &str) -> ClientRequest {
    let end = draft.oracle.history(path).map_or(0, |history| history.end().0);
    let from = match draft.random.below(4) {
        0 => ReadFrom::Start,
        1 => ReadFrom::Now,
        // Past the end too.
        _ => ReadFrom::At(Offset(draft.random.below(end + 2))),
    };
    let waits = draft.random.below(4) == 0;
    let with_incarnation = draft.random.below(2) == 0;
    ClientRequest::Read(ReadRequest {
        path: path.to_owned(),
        incarnation: draft.oracle.token(path).filter(|_| with_incarnation),
        from,
        length_max: 1 + draft.random.below(20_000),
        leader: !waits && draft.random.below(2) == 0,
        wait_ms: waits.then(|| draft.random.below(3_000)),
    })
}
