//! The greeting. It is exchanged before TLS, so that a mismatch gets a precise error, and repeated inside TLS.

use highwater_base::codec::{DecodeError, Reader, Writer};
use std::io::{self, Read};

const MAGIC: &[u8; 6] = b"HWPEER";
const CLUSTER_ID_BYTES: usize = 64;

/// The version of the peer protocol, including what the frames contain.
pub const VERSION: u16 = 2;

/// A connection's traffic. Large responses must not delay heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Channel {
    /// Log replication and node reports.
    Replication,
    /// Forwarded requests, their responses and snapshots.
    Calls,
}

/// Who is speaking to whom.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The sender's protocol version.
    pub version: u16,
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
        let (version, from, to) = (reader.u16()?, reader.u64()?, reader.u64()?);
        let channel = if reader.bool()? { Channel::Calls } else { Channel::Replication };
        let id = reader.raw(CLUSTER_ID_BYTES)?;
        let cluster_id = id.iter().copied().take_while(u8::is_ascii_graphic).map(char::from).collect();
        Ok(Self { version, cluster_id, from, to, channel })
    }

    /// Checks the other side's greeting against this one.
    pub(crate) fn check(&self, other: &Self) -> io::Result<()> {
        let mismatch = if other.version != self.version {
            format!("wrong version: it speaks peer protocol {}, and this node speaks {}", other.version, self.version)
        } else if other.cluster_id != self.cluster_id {
            format!("wrong cluster id: it belongs to {}, and this node to {}", other.cluster_id, self.cluster_id)
        } else if other.from != self.to || other.from == self.from {
            format!("wrong node id: it is node {}. Check the peer addresses", other.from)
        } else if other.to != self.from {
            format!("wrong node id: it expects node {} here, and this is node {}", other.to, self.from)
        } else {
            return Ok(());
        };
        Err(io::Error::other(mismatch))
    }
}
