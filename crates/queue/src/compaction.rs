//! The surviving messages of mostly empty chunks, on their way from the primary's store back into the log.

use bytes::Bytes;
use highwater_base::wire;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// New contents for some chunks. It is opaque outside this crate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compaction {
    /// The epoch in which it was planned. After lost writes, another epoch can reuse a chunk's key.
    pub(crate) epoch: u64,
    pub(crate) chunks: Vec<CompactedChunk>,
    /// Where the kept messages are in the store, and their bytes once the node has read them.
    pub(crate) stored: Vec<(u64, Range<u64>)>,
    #[serde(with = "wire::bytes")]
    pub(crate) payload: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CompactedChunk {
    pub key: u64,
    /// The indexes of the messages that keep their bytes, in order.
    pub kept: Vec<u16>,
    /// Their bytes in the payload.
    pub bytes: u32,
}

impl Compaction {
    /// Whether no chunk was worth compacting.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }
}
