//! The replication messages between the primary of a spool's queue log and its other replicas.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Identifies an entry's content and the whole log before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct EntryId {
    pub epoch: u64,
    pub lsn: u64,
}

/// A message between a primary and another replica.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Message {
    pub(crate) epoch: u64,
    /// Rises whenever the primary goes back in the log. Rejections of earlier rounds are ignored.
    pub(crate) round: u64,
    pub(crate) body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Body {
    Append(Append),
    /// The primary no longer has the entries up to this LSN.
    Compacted(u64),
    /// The replica durably holds the primary's log up to this LSN.
    Confirm(u64),
    /// The append does not match the replica's log. Try the entries after this LSN.
    Reject(u64),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Append {
    /// The primary's last entry from earlier epochs.
    pub inherited: EntryId,
    /// The latest epoch whose election may have lost acknowledged writes.
    pub lossy_epoch: u64,
    pub previous: EntryId,
    pub commit: u64,
    pub records: Vec<Record>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Record(#[serde(with = "highwater_base::wire::bytes")] pub Bytes);

impl Message {
    /// Whether it is an append. The receiver rejects one that overtakes another; other messages may.
    #[must_use]
    pub fn is_append(&self) -> bool {
        matches!(self.body, Body::Append(_))
    }

    /// Whether it carries log entries.
    #[must_use]
    pub fn has_entries(&self) -> bool {
        matches!(&self.body, Body::Append(append) if !append.records.is_empty())
    }
}
