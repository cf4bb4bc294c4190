//! Writes, encoded for the log.

use highwater_base::Millis;
use highwater_base::wire;
use highwater_cluster::PartitionId;
use highwater_cluster::{Change, topology};
use highwater_consensus::entry::ENTRY_HEADER_BYTES;
use highwater_stream::fork::Step;
use highwater_stream::{Command, Operation};
use serde::{Deserialize, Serialize};

/// Which group a write is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteTarget {
    /// The group of the stream at this path.
    Stream(String),
    /// The control group.
    Control,
}

/// An encoded command, preceded by space for the entry header.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Proposal {
    /// The target group.
    pub place: WriteTarget,
    /// The record.
    #[serde(with = "wire::bytes")]
    pub record: Vec<u8>,
    /// Whether it may use the WAL's reserve. True for operations that free space, such as deletes, and for key
    /// revocation.
    pub makes_room: bool,
}

impl Proposal {
    /// Encodes a write. This runs in the caller, so that the shard never copies a body.
    #[must_use]
    pub fn new(at: Millis, path: String, operation: Operation) -> Self {
        let makes_room = matches!(
            operation.inner(),
            Operation::Delete { .. }
                | Operation::DiscardParts { .. }
                | Operation::Retain { .. }
                | Operation::SetRetention { .. }
                | Operation::Expire { .. }
        ) || matches!(&operation, Operation::Fork { step, .. } if matches!(**step, Step::Resolve(..) | Step::Release(_) | Step::Forget(_)));
        let command = Command { at, path, operation };
        let record = command.encode_behind(&[0; ENTRY_HEADER_BYTES]);
        Self { place: WriteTarget::Stream(command.path), record, makes_room }
    }

    /// Encodes a change of the control plane.
    #[must_use]
    pub fn control(at: Millis, operation: highwater_control::Operation) -> Self {
        let command = highwater_control::Command { at, operation };
        let record = command.encode_behind(&[0; ENTRY_HEADER_BYTES]);
        Self { place: WriteTarget::Control, record, makes_room: true }
    }

    /// Encodes a change of the topology.
    #[must_use]
    pub fn topology(change: &Change) -> Self {
        let record = wire::encode(&[&[0; ENTRY_HEADER_BYTES][..], &topology::TAG].concat(), change);
        Self { place: WriteTarget::Control, record, makes_room: true }
    }

    /// The number of the partition that orders it.
    #[must_use]
    pub fn partition(&self, groups: u32) -> u32 {
        self.partition_id(groups).number(groups)
    }

    pub(crate) fn partition_id(&self, groups: u32) -> PartitionId {
        match &self.place {
            WriteTarget::Stream(path) => PartitionId::Streams(crate::api::route::group_of(path, groups).0),
            WriteTarget::Control => PartitionId::Control,
        }
    }

    pub(super) fn changes_topology(&self) -> bool {
        self.record.get(ENTRY_HEADER_BYTES..).is_some_and(|data| data.starts_with(&topology::TAG))
    }
}
