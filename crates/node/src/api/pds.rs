//! Requests to the PDS's Raft group, and the commands in its log (`docs/formats/pds.md`).
//!
//! The *writer* is the PDS code on the leader that builds transactions and proposes them. A *lineage* identifies one
//! continuous history of the PDS; a restore starts a new one.

use bytes::Bytes;
use highwater_base::codec::DecodeError;
use highwater_base::wire;
use highwater_cluster::Lineage;
use highwater_consensus::entry::ENTRY_HEADER_BYTES;
use serde::{Deserialize, Serialize};

/// Permits one writer to propose entries. A session ends with the leader's term, so a commit that was built in an older
/// term is never logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Session {
    pub(crate) term: u64,
    pub(crate) number: u64,
}

/// How much of a nearly full WAL a write may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Space {
    /// It must leave this many bytes for urgent writes.
    Leaving(u64),
    /// It may use the reserve, because it restricts an account or frees space.
    Urgent,
}

/// A request to the leader of the PDS. On success, the response is the session.
#[derive(Debug)]
#[non_exhaustive]
pub enum PdsRequest {
    /// Begins a session and ends the previous one. Rejected until all earlier proposals are applied.
    Attach,
    /// Proposes entries in order, and responds when the last is applied. A rejection means that none was proposed.
    Commit {
        /// The writer.
        session: Session,
        /// From [`Command::entry`].
        entries: Vec<Vec<u8>>,
        /// What they may use of the WAL.
        space: Space,
    },
    /// Responds once a majority has confirmed that this session is still the only one.
    Confirm(Session),
}

/// The settings that every node must share in order to serve the PDS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The DNS zone of the accounts.
    pub zone: String,
    /// The ID of the key that encrypts secrets.
    pub key: Option<u64>,
}

/// What backups and restores need to know of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Summary {
    /// The settings with which the PDS last became ready.
    pub identity: Option<Identity>,
    /// The last applied entry.
    pub applied: u64,
    /// The highest sequence number that may have been issued.
    pub seq: u64,
}

/// An entry of the log. Changing it needs a new peer protocol version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Command {
    /// A transaction, whose record follows.
    Record,
    /// Expires firehose events, by the leader's clock and settings.
    Expire {
        /// Microseconds since 1970.
        now: u64,
        /// The retention.
        window_seconds: u64,
        /// The size limit.
        bytes_max: u64,
    },
    /// The next bytes of an upload, which follow. A complete upload becomes a blob with the record that adds its row.
    Chunk {
        /// The upload's random ID.
        upload: u64,
        /// Its account.
        account: u64,
        /// Its CID, in binary.
        cid: Vec<u8>,
        /// Where the bytes go.
        offset: u64,
    },
    /// Ends an upload. If the account lists a blob with its CID and size, it becomes that blob's bytes. Otherwise it is
    /// deleted.
    EndUpload(u64),
    /// The startup work is done, and replicas may be added.
    Ready(Lineage, Identity),
}

impl Command {
    /// The log entry of this command and the bytes that follow it.
    #[must_use]
    pub fn entry(&self, payload: &[u8]) -> Vec<u8> {
        let mut entry = wire::encode(&[0; ENTRY_HEADER_BYTES], self);
        entry.extend_from_slice(payload);
        entry
    }

    /// Splits an entry's data into the command and the bytes that follow it.
    pub(crate) fn decode(data: &Bytes) -> Result<(Self, Bytes), DecodeError> {
        let (command, payload) = wire::decode_prefix(data)?;
        Ok((command, data.slice(data.len() - payload.len()..)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_keep_their_bytes() {
        let identity = Identity { zone: "z".to_owned(), key: Some(3) };
        let known: [(Command, &[u8]); 5] = [
            (Command::Record, b"\x00"),
            (Command::Expire { now: 1, window_seconds: 2, bytes_max: 3 }, b"\x01\x01\x02\x03"),
            (Command::Chunk { upload: 1, account: 2, cid: vec![9], offset: 3 }, b"\x02\x01\x02\x01\x09\x03"),
            (Command::EndUpload(1), b"\x03\x01"),
            (Command::Ready(Lineage::new(6), identity), b"\x04\x07\x01z\x01\x03"),
        ];
        for (command, bytes) in known {
            let data = Bytes::from(command.entry(b"rest")).slice(ENTRY_HEADER_BYTES..);
            assert_eq!(data, [bytes, b"rest"].concat());
            assert_eq!(Command::decode(&data), Ok((command, Bytes::from_static(b"rest"))));
        }
    }
}
