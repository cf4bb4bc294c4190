//! The greeting that opens a connection: it names the cluster and both nodes, and negotiates the protocol version. It
//! is exchanged before TLS, so that a mismatch gets a precise error, and repeated inside TLS.

use highwater_base::codec::{DecodeError, Reader, Writer};
use std::io::{self, Read};

const MAGIC: &[u8; 6] = b"HWPEER";
const CLUSTER_ID_BYTES: usize = 64;

/// The newest version of the peer protocol, including what the frames contain.
pub const VERSION: u16 = 10;

/// The oldest version that this release accepts.
pub const VERSION_OLDEST: u16 = 2;

/// The cluster ID's padding ends with a zero byte and the newest version. Version 2 ignores what follows the zero.
const NEWEST_VERSION_OFFSET: usize = Hello::BYTES - 2;

/// The kind of traffic on a connection. Each kind has its own, so that large responses do not delay heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Channel {
    /// Log replication and node reports.
    Replication,
    /// Forwarded requests, their responses and snapshots.
    Calls,
}

/// The other side runs, and has the wrong version, cluster, node ID or secret.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Mismatch(pub String);

/// The greeting that each side sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The oldest protocol version that the sender accepts. A node of version 2 requires that this equals its own.
    pub version: u16,
    /// The newest version that the sender supports.
    pub newest: u16,
    /// The sender's cluster.
    pub cluster_id: String,
    /// The sending node.
    pub from: u64,
    /// The node it expects.
    pub to: u64,
    /// The connection's traffic.
    pub channel: Channel,
}

impl Hello {
    /// The length of the encoded greeting, in every version.
    pub const BYTES: usize = 25 + CLUSTER_ID_BYTES;

    /// The encoded greeting.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.raw(MAGIC).u16(self.version).u64(self.from).u64(self.to).bool(self.channel == Channel::Calls);
        writer.raw(self.cluster_id.as_bytes());
        let mut bytes = writer.into_vec();
        if bytes.len() < NEWEST_VERSION_OFFSET {
            bytes.resize(NEWEST_VERSION_OFFSET, 0);
            bytes.extend_from_slice(&self.newest.to_le_bytes());
        }
        bytes.resize(Self::BYTES, 0);
        bytes
    }

    /// Reads a greeting.
    /// # Errors
    /// The source's, or that it sent something else.
    pub fn read(source: &mut impl Read) -> io::Result<Self> {
        let mut bytes = vec![0; Self::BYTES];
        source.read_exact(&mut bytes).map_err(|error| match error.kind() {
            kind @ io::ErrorKind::UnexpectedEof => io::Error::new(kind, "the connection closed before the greeting"),
            kind @ io::ErrorKind::WouldBlock => io::Error::new(kind, "timed out waiting for the greeting"),
            _ => error,
        })?;
        Self::decode(Reader::new(bytes.into()))
            .map_err(|_| io::Error::other("it does not speak the Highwater peer protocol. Check the peer address"))
    }

    fn decode(mut reader: Reader) -> Result<Self, DecodeError> {
        if reader.array()? != *MAGIC {
            return Err(DecodeError::Invalid("magic"));
        }
        let version = reader.u16()?;
        let from = reader.u64()?;
        let to = reader.u64()?;
        let channel = if reader.bool()? { Channel::Calls } else { Channel::Replication };
        let id = reader.raw(CLUSTER_ID_BYTES)?;
        let cluster_id = id.iter().copied().take_while(u8::is_ascii_graphic).map(char::from).collect();
        let newest = match id[..] {
            [.., 0, low, high] if [low, high] != [0, 0] => u16::from_le_bytes([low, high]),
            _ => version,
        };
        Ok(Self { version, newest, cluster_id, from, to, channel })
    }

    /// Checks the other side's greeting against this one, and returns the newest version that both support.
    pub(crate) fn check(&self, other: &Self) -> io::Result<u16> {
        let common = self.newest.min(other.newest);
        let mismatch = if common < self.version.max(other.version) {
            format!(
                "wrong version: it supports peer protocol {} to {}, and this node {} to {}. Upgrade the older node",
                other.version, other.newest, self.version, self.newest
            )
        } else if other.cluster_id != self.cluster_id {
            format!("wrong cluster id: it belongs to {}, and this node to {}", other.cluster_id, self.cluster_id)
        } else if other.from != self.to || other.from == self.from {
            format!("wrong node id: it is node {}. Check the peer addresses", other.from)
        } else if other.to != self.from {
            format!("wrong node id: it expects node {} here, and this is node {}", other.to, self.from)
        } else {
            return Ok(common);
        };
        Err(io::Error::other(Mismatch(mismatch)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(from: u64, version: u16, newest: u16) -> Hello {
        Hello { version, newest, cluster_id: "hw-1".into(), from, to: 3 - from, channel: Channel::Calls }
    }

    #[test]
    fn peers_use_the_newest_common_version() {
        for (own, other, expected) in [((2, 3), (2, 2), Some(2)), ((2, 3), (3, 4), Some(3)), ((3, 3), (2, 2), None)] {
            let own = hello(1, own.0, own.1);
            let other = hello(2, other.0, other.1);
            let received = Hello::read(&mut &other.encode()[..]).expect("a greeting");
            assert_eq!((own.check(&received).ok(), other.check(&own).ok()), (expected, expected));
        }
    }

    /// An old executable on an upgraded data directory requires a version that it does not support.
    #[test]
    fn downgraded_node_is_reported_as_the_wrong_version() {
        let received = Hello::read(&mut &hello(2, 7, 6).encode()[..]).expect("a greeting");
        let error = hello(1, 7, 7).check(&received).expect_err("no common version");
        assert!(error.to_string().contains("wrong version"), "{error}");
    }

    #[test]
    fn the_greeting_differs_from_version_2_only_in_its_padding() {
        let mut old = b"HWPEER\x02\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x01hw-1".to_vec();
        old.resize(89, 0);
        assert_eq!(Hello::read(&mut &old[..]).expect("a greeting"), hello(1, 2, 2));
        assert_eq!(hello(1, 2, 3).encode(), [&old[..87], &[3, 0]].concat());
    }
}
