//! The links between simulated nodes. Frames wait in production's send queues, and all that a node sends shares one rate.

use super::process::Local;
use super::uplink::LinkOptions;
use super::world::{Cluster, Event};
use highwater_node::shard::Packet;

/// What the kernel takes before it is sent. Nothing can pass these bytes.
const SOCKET_BYTES: u64 = 128 << 10;

impl Cluster {
    pub(super) fn send(&mut self, from: u64, to: u64, packet: Packet) {
        if let Some(unrouted) = &mut self.unrouted {
            return unrouted.push((from, to, packet));
        }
        let delay_ms = self.links.delay_ms.unwrap_or_else(|| self.delay(2, 800));
        let Some(process) = self.up.get_mut(&from) else { return };
        let connection = process.uplink.connections.entry(to).or_default();
        connection.delay_ms = delay_ms;
        packet.enqueue(&mut connection.queue, self.links.version);
        self.transmit(from);
    }

    /// Occupies a link with a snapshot, and returns the milliseconds that it takes alone.
    pub(super) fn send_snapshot(&mut self, from: u64, to: u64, bytes: u64) -> u64 {
        let Some(process) = self.up.get_mut(&from) else { return 0 };
        process.uplink.connections.entry(to).or_default().snapshot_bytes += bytes;
        self.transmit(from);
        bytes / self.links.bytes_per_ms
    }

    /// Writes to a node's connections in turn, until its socket buffer is full.
    pub(super) fn transmit(&mut self, from: u64) {
        let now_us = self.now() * 1_000;
        let LinkOptions { bytes_per_ms, version, .. } = self.links;
        let buffered_us = SOCKET_BYTES * 1_000 / bytes_per_ms;
        let Some(uplink) = self.up.get_mut(&from).map(|process| &mut process.uplink) else { return };
        while uplink.busy_until_us <= now_us + buffered_us {
            let waiting = uplink
                .connections
                .iter_mut()
                .filter(|(_, connection)| !connection.queue.is_empty() || connection.snapshot_bytes > 0);
            let Some((&to, connection)) = waiting.min_by_key(|(_, connection)| connection.sent_until_us) else {
                return;
            };
            let mut chunk = Vec::new();
            connection.queue.take_chunk(version, &mut chunk);
            connection.reader.extend(&chunk);
            let snapshot_bytes = connection.snapshot_bytes.min(SOCKET_BYTES / 4);
            connection.snapshot_bytes -= snapshot_bytes;
            let written = chunk.len() as u64 + snapshot_bytes;
            self.sent_bytes += written;
            uplink.busy_until_us = uplink.busy_until_us.max(now_us) + written * 1_000 / bytes_per_ms;
            connection.sent_until_us = uplink.busy_until_us;
            let delay_ms = (uplink.busy_until_us - now_us) / 1_000 + connection.delay_ms;
            for bytes in connection.reader.take_frames().expect("frames that a node encoded") {
                self.trace.mix(bytes.len() as u64);
                self.schedule.after(delay_ms, Event::Packet { from, to, bytes });
            }
        }
        if !std::mem::replace(&mut uplink.is_waiting, true) {
            let wait_ms = (uplink.busy_until_us - buffered_us - now_us).div_ceil(1_000);
            self.schedule_local(wait_ms, from, Local::Transmit);
        }
    }
}
