//! Builds a simulated client's request to read a random range of a stream. The read is local or linearizable, and may
//! wait for new bytes.

use super::Draft;
use crate::message::ClientRequest;
use highwater_base::{Offset, Random};
use highwater_node::ReadRequest;
use highwater_stream::ReadFrom;

/// Builds a read of the stream at `path`.
pub fn read(context: &mut Draft<'_>, path: &str) -> ClientRequest {
    let end = context.oracle.history(path).map_or(0, |history| history.end().0);
    let from = match context.random.below(4) {
        0 => ReadFrom::Start,
        1 => ReadFrom::Now,
        // The offset may be one byte past the end.
        _ => ReadFrom::At(Offset(context.random.below(end + 2))),
    };
    let waits = context.random.below(4) == 0;
    let with_incarnation = context.random.below(2) == 0;
    ClientRequest::Read(ReadRequest {
        path: path.to_owned(),
        incarnation: context.oracle.incarnation(path).filter(|_| with_incarnation),
        from,
        length_max: 1 + context.random.below(20_000),
        leader: !waits && context.random.below(2) == 0,
        wait_ms: waits.then(|| context.random.below(3_000)),
    })
}
