//! Single-step membership changes (Raft thesis, section 4.1) and their stored form.

use bytes::Bytes;
use highwater_base::NodeId;
use highwater_base::codec::{DecodeError, Reader};
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2};

/// One change to a group's members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a voter, or promotes a learner.
    Voter(NodeId),
    /// Adds a learner, or demotes a voter.
    Learner(NodeId),
    /// Removes a member.
    Remove(NodeId),
}

impl MembershipChange {
    fn parts(self) -> (u8, ConfChangeType, NodeId) {
        match self {
            Self::Voter(id) => (1, ConfChangeType::AddNode, id),
            Self::Learner(id) => (2, ConfChangeType::AddLearnerNode, id),
            Self::Remove(id) => (3, ConfChangeType::RemoveNode, id),
        }
    }

    pub(crate) fn encode(self) -> Bytes {
        let (kind, _, id) = self.parts();
        [&[kind][..], &id.0.to_le_bytes()].concat().into()
    }

    /// Reads the data of a membership entry.
    /// # Errors
    /// `Short`, `Trailing` or `Invalid`.
    pub fn decode(data: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(data);
        let kind = reader.u8()?;
        let id = NodeId(reader.u64()?);
        reader.finish()?;
        match kind {
            1 => Ok(Self::Voter(id)),
            2 => Ok(Self::Learner(id)),
            3 => Ok(Self::Remove(id)),
            _ => Err(DecodeError::Invalid("membership change")),
        }
    }

    pub(crate) fn to_raft(self) -> ConfChangeV2 {
        let (_, change_type, id) = self.parts();
        let change = ConfChangeSingle { change_type, node_id: id.0, ..Default::default() };
        ConfChangeV2 { changes: vec![change].into(), ..Default::default() }
    }
}
