//! The records of a spool's log (`docs/formats/queue.md`).

use crate::api::{Manage, Settle};
use crate::message::Item;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_base::wire;
use serde::{Deserialize, Serialize};

/// The version of records, checkpoints and stored contents.
pub(crate) const VERSION: u16 = 1;

/// One write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Log time, in milliseconds.
    pub(crate) at: u64,
    pub(crate) queue: String,
    pub(crate) operation: Operation,
    /// The contents of a send. They end the encoded record, so that the store can refer to them in the WAL.
    #[serde(skip)]
    pub(crate) payload: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    Send(Vec<Item>),
    Settle(Vec<Settlement>),
    Manage(Manage),
    /// Leases ran out: each message's ID and attempts. Nobody waits for it.
    Attempts(Vec<(u64, u64)>),
    /// Drops what retention, times to live and the dedup window have ended.
    Expire,
    /// Advances a task, over at most this many messages.
    Step(u64, u64),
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

impl Record {
    /// Whether it deletes messages and dedup keys for their age.
    #[must_use]
    pub fn is_expiry(&self) -> bool {
        matches!(self.operation, Operation::Expire)
    }

    /// The encoded record, after `header`.
    #[must_use]
    pub fn encode_behind(&self, header: &[u8]) -> Vec<u8> {
        let fields = wire::encode(&[], self);
        let mut writer = Writer::with_capacity(header.len() + 6 + fields.len() + self.payload.len());
        writer.raw(header).u16(VERSION).bytes(&fields).raw(&self.payload);
        writer.into_vec()
    }

    /// Decodes a record.
    /// # Errors
    /// `Version`, or what is malformed.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let mut record: Self = match reader.u16()? {
            VERSION => wire::decode(&reader.bytes()?)?,
            other => return Err(DecodeError::Version(other)),
        };
        if let Operation::Send(items) = &record.operation {
            record.payload = reader.raw(items.iter().map(|item| item.length as usize).sum())?;
        }
        reader.finish().map(|()| record)
    }
}
