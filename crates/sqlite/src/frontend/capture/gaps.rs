//! Finds the edges of the damage in a stream whose other bytes are still of use.

use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use highwater_base::Offset;
use highwater_client::Head;

/// Steps grow no further, so that they pass over little that is intact.
const STEP_BYTES_MAX: u64 = 256 << 10;

/// What a failed read has covered.
#[derive(Debug)]
#[non_exhaustive]
pub struct Gap {
    /// The intact bytes before the damage.
    pub before: Vec<u8>,
    /// The first intact offset after it, or else the stream's end.
    pub end: u64,
}

impl Gap {
    /// A read of `bytes_max` bytes at `at` has failed.
    pub(super) fn find(remote: &RemoteStream, head: &Head, at: u64, bytes_max: u64) -> Result<Self, StreamError> {
        let read = |at: u64, bytes| {
            if at >= head.next.0 {
                return Ok(Some(Vec::new()));
            }
            remote.read_unless_corrupt(Offset(at), bytes, head.incarnation, 1).map(|read| Some(read?.body.to_vec()))
        };
        let mut before = Vec::new();
        if at < head.retained.0 {
            return Ok(Self { before, end: head.retained.0 });
        }
        // A server fails the whole read. A bucket has returned those bytes already.
        let mut bytes = if remote.transport().has_server { bytes_max } else { 1 };
        while bytes > 1 {
            bytes = bytes.div_ceil(2);
            before.extend(read(at + before.len() as u64, bytes)?.unwrap_or_default());
        }
        let (mut damaged, mut step) = (at + before.len() as u64, 1);
        while read(damaged + step, 1)?.is_none() {
            damaged += step;
            step = STEP_BYTES_MAX.min(2 * step);
        }
        while step > 1 {
            step /= 2;
            let is_intact = read(damaged + step, 1)?.is_some();
            if !is_intact {
                damaged += step;
            }
        }
        Ok(Self { before, end: head.next.0.min(damaged + 1) })
    }
}
