//! Messages between replicas, and their codec (`docs/formats/raft.md`).
//!
//! Network bytes never reach a protobuf parser. `raft` panics on impossible messages, so each decoded message is first
//! validated against the replica's state.

use crate::entry::{ConfState, Entry, FORMAT_VERSION, read_conf_state, version, write_conf_state};
use bytes::Bytes;
use highwater_base::NodeId;
use highwater_base::codec::{DecodeError, Reader, Writer};
use raft::eraftpb::{self, MessageType};
use thiserror::Error;

/// Entries of one message; a leader sends at most a few MiB at once.
const ENTRIES_MAX: u32 = 1 << 16;

/// The exclusive limit on terms and indexes. It is unreachable in practice, and the sum of two values cannot overflow.
pub(crate) const NUMBER_END: u64 = 1 << 62;

/// Why a message was rejected. The replica is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum StepError {
    /// This kind of message is not accepted from other replicas.
    #[error("a message of this kind is not taken from another node")]
    Kind,
    /// The message is for another node.
    #[error("the message is for node {0}")]
    NotForUs(u64),
    /// The sender does not belong to the group.
    #[error("node {0} does not belong to the group")]
    Stranger(u64),
    /// The leader expects entries that this replica has lost.
    #[error("the leader expects entry {commit} here, but the log ends at {last}")]
    CommitBeyondLog {
        /// The leader's commit index.
        commit: u64,
        /// The last entry.
        last: u64,
    },
    /// A term or an index is implausibly large.
    #[error("the message has a number that is out of range")]
    Range,
    /// The entries are not contiguous, or replace a committed entry.
    #[error("the message's entries cannot follow this log")]
    Entries,
}

/// A message between two replicas of one group.
#[derive(Debug, Clone, PartialEq)]
pub struct Message(eraftpb::Message);

/// The message kinds that are sent between nodes, with their wire codes.
const KINDS: [(u8, MessageType); 10] = [
    (1, MessageType::MsgAppend),
    (2, MessageType::MsgAppendResponse),
    (3, MessageType::MsgRequestVote),
    (4, MessageType::MsgRequestVoteResponse),
    (5, MessageType::MsgSnapshot),
    (6, MessageType::MsgHeartbeat),
    (7, MessageType::MsgHeartbeatResponse),
    (9, MessageType::MsgTimeoutNow),
    (10, MessageType::MsgRequestPreVote),
    (11, MessageType::MsgRequestPreVoteResponse),
];

impl Message {
    pub(crate) fn from_raft(message: eraftpb::Message) -> Self {
        Self(message)
    }

    /// The recipient.
    #[must_use]
    pub fn to(&self) -> NodeId {
        NodeId(self.0.to)
    }

    /// The sender.
    #[must_use]
    pub fn from(&self) -> NodeId {
        NodeId(self.0.from)
    }

    /// Encodes the message. Returns `None` for a local message kind.
    #[must_use]
    pub fn encode(&self) -> Option<Vec<u8>> {
        self.encode_sharing(usize::MAX).map(|(bytes, _)| bytes)
    }

    /// As [`Self::encode`], in two parts. The second is the last entry if that has at least `bytes_min`, and is not a
    /// copy of it.
    #[must_use]
    pub fn encode_sharing(&self, bytes_min: usize) -> Option<(Vec<u8>, Bytes)> {
        let message = &self.0;
        let (copied, shared) = match message.entries.split_last() {
            Some((last, others)) if last.data.len() >= bytes_min => (others, Some(Entry::from_raft(last.clone()))),
            _ => (message.entries.as_slice(), None),
        };
        let kind = KINDS.iter().find(|(_, kind)| *kind == message.get_msg_type())?.0;
        let mut writer = Writer::with_capacity(128 + copied.iter().map(|e| e.data.len() + 32).sum::<usize>());
        writer.u8(FORMAT_VERSION).u8(kind).u64(message.to).u64(message.from).u64(message.term);
        writer.u64(message.log_term).u64(message.index).u64(message.commit).u64(message.commit_term);
        writer.u64(message.request_snapshot).bool(message.reject).u64(message.reject_hint);
        writer.u64(message.priority.cast_unsigned()).bytes(&message.context);
        writer.option(message.snapshot.as_ref(), |w, snapshot| {
            let meta = snapshot.get_metadata();
            w.u64(meta.index).u64(meta.term);
            write_conf_state(&ConfState::from_raft(meta.get_conf_state()), w);
            w.bytes(&snapshot.data);
        });
        writer.u32(u32::try_from(message.entries.len()).ok()?);
        for entry in copied {
            let entry = Entry::from_raft(entry.clone());
            writer.u64(entry.index).bytes(&entry.record);
        }
        if let Some(last) = &shared {
            writer.u64(last.index).u32(u32::try_from(last.record.len()).ok()?);
        }
        Some((writer.into_vec(), shared.map(|last| last.record).unwrap_or_default()))
    }

    /// Decodes a message.
    /// # Errors
    /// `Short`, `Trailing`, `Version`, or `Invalid` for an impossible field value.
    pub fn decode(record: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(record);
        version(&mut reader)?;
        let kind = reader.u8()?;
        let (_, kind) = KINDS.iter().find(|(n, _)| *n == kind).ok_or(DecodeError::Invalid("message kind"))?;
        let mut message = eraftpb::Message::default();
        message.set_msg_type(*kind);
        message.to = reader.u64()?;
        message.from = reader.u64()?;
        message.term = reader.u64()?;
        message.log_term = reader.u64()?;
        message.index = reader.u64()?;
        message.commit = reader.u64()?;
        message.commit_term = reader.u64()?;
        message.request_snapshot = reader.u64()?;
        message.reject = reader.bool()?;
        message.reject_hint = reader.u64()?;
        message.priority = reader.u64()?.cast_signed();
        message.context = reader.bytes()?;
        if reader.bool()? {
            message.snapshot = Some(read_snapshot(&mut reader)?).into();
        }
        let count = reader.u32()?;
        if count > ENTRIES_MAX {
            return Err(DecodeError::Invalid("entry count"));
        }
        for _ in 0..count {
            let index = reader.u64()?;
            message.entries.push(Entry::decode(index, reader.bytes()?)?.to_raft());
        }
        reader.finish()?;
        Ok(Self(message))
    }

    /// The term of the vote that it grants, if it grants one.
    #[must_use]
    pub fn granted_vote(&self) -> Option<u64> {
        (self.0.get_msg_type() == MessageType::MsgRequestVoteResponse && !self.0.reject).then_some(self.0.term)
    }

    /// Whether it is an append. The receiver rejects one that overtakes another; other messages may.
    #[must_use]
    pub fn is_append(&self) -> bool {
        self.0.get_msg_type() == MessageType::MsgAppend
    }

    /// Whether it begins an election, because its sender has not heard from a leader.
    #[must_use]
    pub fn is_pre_vote(&self) -> bool {
        self.0.get_msg_type() == MessageType::MsgRequestPreVote
    }

    /// Whether it carries log entries.
    #[must_use]
    pub fn has_entries(&self) -> bool {
        !self.0.entries.is_empty()
    }

    /// Turns a snapshot notice into an empty append at the start of the leader's log, and returns that index and term.
    pub(crate) fn take_snapshot_notice(&mut self) -> Option<(u64, u64)> {
        let message = &mut self.0;
        (message.get_msg_type() == MessageType::MsgSnapshot).then(|| {
            let metadata = message.take_snapshot().take_metadata();
            message.set_msg_type(MessageType::MsgAppend);
            message.index = metadata.index;
            message.log_term = metadata.term;
            (metadata.index, metadata.term)
        })
    }

    /// Rejects everything that would make `raft` panic. `term` looks up terms in the log range `committed..=last`.
    pub(crate) fn admit(
        self,
        node: NodeId,
        committed: u64,
        last: u64,
        term: impl Fn(u64) -> Option<u64>,
    ) -> Result<eraftpb::Message, StepError> {
        let message = self.0;
        if message.to != node.0 {
            return Err(StepError::NotForUs(message.to));
        }
        let numbers = [
            message.term,
            message.log_term,
            message.index,
            message.commit,
            message.commit_term,
            message.reject_hint,
            message.request_snapshot,
        ];
        // Term 0 marks local messages, and no entry has it.
        if message.term == 0 || numbers.iter().any(|n| *n >= NUMBER_END) {
            return Err(StepError::Range);
        }
        match message.get_msg_type() {
            MessageType::MsgHeartbeat if message.commit > last => {
                return Err(StepError::CommitBeyondLog { commit: message.commit, last });
            }
            MessageType::MsgAppend => {
                if message.log_term == 0 || message.log_term > message.term {
                    return Err(StepError::Range);
                }
                let mut previous = message.log_term;
                for (entry, index) in message.entries.iter().zip(message.index.saturating_add(1)..) {
                    let replaces = index <= committed && term(index).is_some_and(|t| t != entry.term);
                    if entry.index != index || entry.term < previous || entry.term > message.term || replaces {
                        return Err(StepError::Entries);
                    }
                    previous = entry.term;
                }
            }
            _ if !message.entries.is_empty() => return Err(StepError::Entries),
            kind if KINDS.iter().all(|(_, k)| *k != kind) => return Err(StepError::Kind),
            _ => {}
        }
        Ok(message)
    }
}

fn read_snapshot(reader: &mut Reader) -> Result<eraftpb::Snapshot, DecodeError> {
    let mut snapshot = eraftpb::Snapshot::default();
    let meta = snapshot.mut_metadata();
    meta.index = reader.u64()?;
    meta.term = reader.u64()?;
    meta.set_conf_state(read_conf_state(reader)?.to_raft());
    snapshot.data = reader.bytes()?;
    Ok(snapshot)
}
