//! The compressed size of the commits that wait for the stream.
//!
//! The start of a backlog is logged uncompressed, which keeps compression off the commit path. It is compressed here
//! when its size is needed: for the status, and before a write is refused.

use super::state::Engine;
use crate::formats::meta::Meta;
use crate::formats::types::LogPosition;
use crate::sys::guard::lock;

/// Commits are compressed with their batch, outside the write lock, until this share of the backlog limit is used.
/// Beyond it they are compressed as they are logged, so that writes go on for as long as possible during an outage.
pub(super) const PLAIN_BACKLOG_DIVISOR: u64 = 8;
/// The most that is measured, which takes some tens of milliseconds. It covers the default limit.
const MEASURED_BYTES_MAX: u64 = 8 << 20;

/// The part of the log that may be uncompressed.
pub(super) fn plain_range(meta: &Meta, end: LogPosition, max_pending_bytes: u64) -> (LogPosition, LogPosition) {
    let start = meta.acknowledged.max(meta.image_end).min(end);
    (start, end.min(start.plus(MEASURED_BYTES_MAX.min(max_pending_bytes / PLAIN_BACKLOG_DIVISOR))))
}

/// What a batch saves on these log bytes.
pub(super) fn saved_by_compression(records: &[u8]) -> u64 {
    let compressed = zstd::bulk::compress(records, 1).map_or(records.len(), |frame| frame.len());
    records.len().saturating_sub(compressed) as u64
}

impl Engine {
    /// The difference between the logged and the compressed size of the backlog.
    pub(super) fn compression_gain(&self, meta: &Meta, end: LogPosition) -> u64 {
        let range @ (from, to) = plain_range(meta, end, self.max_pending_bytes());
        if from == to {
            return 0;
        }
        let mut measured = lock(&self.measured_backlog);
        if measured.0 != range {
            let mut records = Vec::new();
            // It fails if the commits were acknowledged meanwhile.
            let read = self.log.read(from, to.since(from) as usize, &mut records);
            *measured = (range, read.map_or(0, |()| saved_by_compression(&records)));
        }
        measured.1
    }
}
