//! The records of the replicated log that a spool's queues share, and their encoding (`docs/formats/queue.md`).

use crate::api::{Manage, Settle};
use crate::compaction::CompactedChunk;
use crate::format::Version;
use crate::message::Item;
use crate::restored::Failures;
use crate::schedule::Schedule;
use crate::task::Attempt;
use crate::transfer::protocol::ImportStep;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_base::{Millis, wire};
use serde::{Deserialize, Serialize};

/// Room for the version and the fields of a record of one message.
const FIELD_BYTES_USUAL: usize = 64;

/// One write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    #[serde(skip)]
    pub(crate) version: Version,
    /// Log time, in milliseconds.
    pub(crate) at: u64,
    pub(crate) queue: String,
    pub(crate) operation: Operation,
    /// The contents of its messages. They end the encoded record, so that the store can refer to them in the WAL.
    #[serde(skip)]
    pub(crate) payload: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    Send(Vec<Item>),
    Settle(Vec<Settlement>),
    Manage(Manage),
    /// Leases expired: each message's ID and attempts. No client waits for this record.
    Attempts(Vec<(u64, u64)>),
    /// Drops the dedup keys that have left their window. In version 1 it also drops expired messages.
    Expire,
    /// Advances a task, over at most this many messages.
    Step(u64, u64),
    // Since version 2.
    /// Expires these messages. The primary chooses them, because only it knows the leases.
    ExpireMessages(Vec<u64>),
    PutSchedule(String, Box<Schedule>),
    Tick(Box<Tick>),
    /// Changes nothing. Its response, the task with this ID, shows that every earlier record is confirmed and applied.
    Barrier(u64),
    /// The target holds a complete copy from this attempt, so its move can no longer be cancelled.
    Switch(Attempt),
    Import(Attempt, Box<ImportStep>),
    // Since version 5.
    /// Removes purged messages from the next chunks that may hold some.
    Sweep,
    /// Replaces the contents of these chunks.
    Compact(Vec<CompactedChunk>),
    // Since version 6.
    /// A limit has just withheld ready messages from a receiver.
    Withheld,
    /// A send of messages from a backup, and the failures of each.
    Restore(Vec<Item>, Vec<Failures>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Settlement {
    /// The primary already knew the result.
    Decided(bool),
    Logged {
        id: u64,
        attempts: u64,
        how: Settle,
    },
}

/// Advances a schedule. The primary computes the times, so the replicas need not agree on time zone rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tick {
    pub schedule: String,
    /// The record has no effect unless this is still the schedule's next tick.
    pub due: Option<Millis>,
    pub next: Option<Millis>,
    pub planned_at: Millis,
    /// Absent if the record only recomputes the next tick.
    pub message: Option<Item>,
}

impl Operation {
    pub fn payload_bytes(&self) -> u64 {
        match self {
            Self::Send(items) | Self::Restore(items, _) => items.iter().map(|item| u64::from(item.length)).sum(),
            Self::Tick(tick) => tick.message.as_ref().map_or(0, |item| item.length.into()),
            Self::Import(_, step) => step.payload_bytes(),
            Self::Compact(chunks) => chunks.iter().map(|chunk| u64::from(chunk.bytes)).sum(),
            _ => 0,
        }
    }
}

impl Record {
    /// Whether it deletes messages or dedup keys for their age.
    #[must_use]
    pub fn is_expiry(&self) -> bool {
        matches!(self.operation, Operation::Expire | Operation::ExpireMessages(_))
    }

    /// Its queue, if it expires messages of it.
    #[must_use]
    pub fn expires_messages_of(&self) -> Option<&str> {
        matches!(self.operation, Operation::ExpireMessages(_)).then_some(&self.queue)
    }

    /// Whether it only marks the passing of time, as an idle queue does regularly.
    #[must_use]
    pub fn is_heartbeat(&self) -> bool {
        matches!(self.operation, Operation::Expire)
    }

    /// Whether it stores a schedule's message.
    #[must_use]
    pub fn is_tick(&self) -> bool {
        matches!(self.operation, Operation::Tick(_))
    }

    /// The encoded record, after `header`.
    #[must_use]
    pub fn encode_after(&self, header: &[u8]) -> Vec<u8> {
        debug_assert_eq!(self.operation.payload_bytes(), self.payload.len() as u64);
        let mut writer = Writer::with_capacity(header.len() + FIELD_BYTES_USUAL + self.payload.len());
        writer.raw(header).u16(self.version as u16).u32(0);
        // The fields are encoded in place, and their length is filled in afterwards.
        let mut encoded = writer.into_vec();
        let start = encoded.len();
        self.version.scope(|| wire::encode_into(&mut encoded, self));
        let length = u32::try_from(encoded.len() - start).expect("the fields are below 4 GiB");
        encoded[start - size_of::<u32>()..start].copy_from_slice(&length.to_le_bytes());
        encoded.reserve_exact(self.payload.len());
        encoded.extend_from_slice(&self.payload);
        encoded
    }

    #[doc(hidden)]
    #[must_use]
    pub fn encode_behind(&self, header: &[u8]) -> Vec<u8> {
        self.encode_after(header)
    }

    /// Decodes a record.
    /// # Errors
    /// `Version`, or what is malformed.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let version = Version::from_number(reader.u16()?)?;
        let mut record: Self = version.decode(&reader.bytes()?)?;
        record.version = version;
        record.payload = reader.raw(record.operation.payload_bytes() as usize)?;
        reader.finish()?;
        Ok(record)
    }
}
