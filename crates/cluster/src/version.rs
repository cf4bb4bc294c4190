//! Versions of the peer protocol, which covers packets, calls and replicated records (`docs/formats/peer.md`).
//!
//! A message goes only to a peer that supports it ([`crate::Peers::supports`]). A record or a stored field is used only
//! once every node does ([`crate::Topology::supports`]), because any node may have to apply it later.

/// The oldest version that this release works with: that of 0.1.0.
pub const OLDEST: u16 = 2;

/// Adds the `V3` parts of reports and of the topology.
pub const V3: u16 = 3;

/// Adds version 2 of queue records and requests, and the account limits and spool changes that go with them.
pub const V4: u16 = 4;

/// Adds chunked snapshots of streams.
pub const V5: u16 = 5;

/// Adds the replicated PDS.
pub const V6: u16 = 6;

/// Adds ownership checks on streams and queues, and version 4 of queue records.
pub const V7: u16 = 7;

/// Adds fragments, compressed frames and staged payloads.
pub const V8: u16 = 8;

/// Adds version 6 of queue records, claims in the handshake, corrections of a spool's elections, and reports of loading
/// replicas.
pub const V9: u16 = 9;

/// Adds version 8 of queue records, and lines of writes in the off-site backup.
pub const V10: u16 = 10;

/// The newest version that this release supports.
pub const NEWEST: u16 = V10;
