//! A process's outgoing connections, and the speed of its link.

use highwater_cluster::version;
use highwater_peer::{FrameReader, SendQueue};
use std::collections::BTreeMap;

#[derive(Clone, Copy)]
pub(super) struct LinkOptions {
    pub bytes_per_ms: u64,
    /// One way. Without it, each packet gets a short random delay, and may overtake others.
    pub delay_ms: Option<u64>,
    /// The protocol version of the connections.
    pub version: u16,
}

impl Default for LinkOptions {
    /// 1 Gbit/s.
    fn default() -> Self {
        Self { bytes_per_ms: 125_000, delay_ms: None, version: version::NEWEST }
    }
}

#[derive(Default)]
pub(super) struct Connection {
    pub(super) queue: SendQueue,
    pub(super) reader: FrameReader,
    pub(super) delay_ms: u64,
    /// Unsent bytes of the call channel, which takes turns with the queue.
    pub(super) snapshot_bytes: u64,
    /// When its last write has left the node.
    pub(super) sent_until_us: u64,
}

/// The connections of one process.
#[derive(Default)]
pub(super) struct Uplink {
    pub(super) connections: BTreeMap<u64, Connection>,
    pub(super) busy_until_us: u64,
    /// Whether a [`Local::Transmit`] is scheduled.
    pub is_waiting: bool,
}

impl Uplink {
    /// Drops what waits for a node whose process has ended.
    pub fn close(&mut self, node: u64) {
        self.connections.remove(&node);
    }
}
