//! The messages about staged payloads (`docs/formats/peer.md`).

use crate::runtime::input::Envelope;
use bytes::Bytes;
use highwater_base::wire;
use highwater_cluster::ReplicaId;
use serde::{Deserialize, Serialize};

/// The partition number of their envelopes. No partition has it.
const PARTITION: u32 = (1 << 31) - 1;

/// Identifies a payload among those of its leader's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PayloadId {
    pub(super) number: u64,
    /// The partition of its write, as peers number it.
    pub(super) partition: u32,
}

/// A message about a staged payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StagingMessage {
    /// Keep the bytes that follow.
    Store(PayloadId),
    /// Travels behind a `Store`, and asks whether that arrived.
    Query(PayloadId),
    /// The follower holds the payload. It repeats this until the payload is used or discarded.
    Stored(PayloadId),
    /// The follower does not hold it.
    Missing(PayloadId),
    /// The bytes that follow, and then the payload, are a replication message.
    Append(PayloadId),
    /// No append will refer to the payload.
    Discard(PayloadId),
}

impl StagingMessage {
    /// Whether an envelope holds such a message.
    pub(crate) fn is_in(envelope: &Envelope) -> bool {
        envelope.partition == PARTITION
    }

    /// Splits a message from the bytes that follow it.
    pub(crate) fn decode(bytes: &Bytes) -> Option<(Self, Bytes)> {
        let (message, rest) = wire::decode_prefix(bytes).ok()?;
        Some((message, bytes.slice_ref(rest)))
    }

    pub(super) fn encode(self, rest: &[u8]) -> Bytes {
        [&wire::encode(&[], &self), rest].concat().into()
    }
}

/// Addresses an encoded message to a node.
pub(super) fn envelope(node: u64, flow: Option<u64>, message: Bytes) -> Envelope {
    Envelope { partition: PARTITION, from: ReplicaId::default(), to: ReplicaId(node), message, flow, has_data: true }
}
