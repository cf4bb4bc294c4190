//! The payloads that a follower holds in memory until their appends arrive.

use super::message::{PayloadId, StagingMessage, envelope};
use crate::runtime::input::Envelope;
use bytes::Bytes;
use std::collections::BTreeMap;

/// By the leader's node and process. The leaders' limits on uncommitted bytes bound their size.
#[derive(Default)]
pub(crate) struct StoredPayloads(BTreeMap<(u64, u64, PayloadId), Bytes>);

impl StoredPayloads {
    /// Takes a leader's message. Returns a partition and its replication message, if that is now complete.
    pub fn receive(
        &mut self,
        (node, process): (u64, u64),
        message: StagingMessage,
        rest: Bytes,
        out: &mut Vec<Envelope>,
    ) -> Option<(u32, Bytes)> {
        match message {
            StagingMessage::Store(id) => {
                self.0.insert((node, process, id), rest);
                out.push(envelope(node, None, StagingMessage::Stored(id).encode(&[])));
            }
            StagingMessage::Query(id) if !self.0.contains_key(&(node, process, id)) => {
                out.push(envelope(node, None, StagingMessage::Missing(id).encode(&[])));
            }
            StagingMessage::Append(id) => {
                let payload = self.0.remove(&(node, process, id))?;
                return Some((id.partition, [rest, payload].concat().into()));
            }
            StagingMessage::Discard(id) => self.0.retain(|(from, _, stored), _| (*from, *stored) != (node, id)),
            StagingMessage::Query(_) | StagingMessage::Stored(_) | StagingMessage::Missing(_) => {}
        }
        None
    }

    /// Repeats each confirmation. A leader that has forgotten the payload then discards it.
    pub fn repeat(&self, out: &mut Vec<Envelope>) {
        for (node, _, id) in self.0.keys() {
            out.push(envelope(*node, None, StagingMessage::Stored(*id).encode(&[])));
        }
    }

    pub fn forget_nodes(&mut self, is_gone: impl Fn(u64) -> bool) {
        self.0.retain(|(node, ..), _| !is_gone(*node));
    }
}
