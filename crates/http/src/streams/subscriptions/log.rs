//! The subscription log: an internal stream of commands that replicates subscriptions. Each node replays it into its
//! own `Registry`, the state machine of all subscriptions.

use crate::error::{Code, Error};
use bytes::Bytes;
use highwater_base::{Lock as _, Offset};
use highwater_node::api::json::BOUNDARY;
use highwater_node::{Handle, ReadRequest, SnapshotHasher, Unavailable};
use highwater_stream::subscription::{Command, Entry, Registry, Rejection, Reply};
use highwater_stream::{
    Append, Create, Operation, Outcome, PublishSnapshot, ReadFrom, SnapshotSource, StreamRejection,
};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Mutex, MutexGuard};
use tokio::sync::oneshot;

pub(super) const PATH: &str = "__ds/subscriptions";

/// Stays at version 1. An older release rejects the `Configure` entry and the longer snapshot of version 2.
const CONTENT_TYPE: &str = "application/json; version=1";
const SNAPSHOT_TYPE: &str = "application/octet-stream";

/// Bytes of one read or snapshot part, and the least that the log grows between snapshots.
const CHUNK_BYTES: u64 = 256 << 10;

pub(super) struct Log {
    node: Handle,
    replica: Mutex<Replica>,
    /// Held while entries are fetched, so that they are applied once and in order.
    reading: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub(super) struct Replica {
    pub registry: Registry,
    pub applied: Offset,
    compact_at: u64,
    /// This node's proposals, by nonce.
    waiting: BTreeMap<u64, oneshot::Sender<Result<Reply, Rejection>>>,
}

/// Wraps an error of the internal stream, which must not look like an error of the client's request.
fn failed(why: impl Display) -> Error {
    Error::new(Code::Internal, format!("cannot use the subscription log: {why}"))
}

impl Log {
    pub fn new(node: Handle) -> Self {
        Self { node, replica: Mutex::default(), reading: Default::default() }
    }

    pub fn replica(&self) -> MutexGuard<'_, Replica> {
        self.replica.locked()
    }

    async fn write(&self, operation: Operation) -> Result<Outcome, Error> {
        self.node.write(PATH.to_owned(), operation).await?.result.map_err(failed)
    }

    /// Appends a command and replays the log up to it.
    pub async fn propose(&self, command: Command) -> Result<Reply, Error> {
        if self.replica().applied == Offset(0) {
            self.write(Operation::Create(Create::plain(CONTENT_TYPE, self.node.issue_incarnation(), Bytes::new())))
                .await?;
        }
        let (entry, (sender, mut receiver)) =
            (Entry { at: self.node.wall(), nonce: self.node.draw(), command }, oneshot::channel());
        let mut line = serde_json::to_vec(&entry).map_err(failed)?;
        line.push(BOUNDARY);
        self.replica().waiting.insert(entry.nonce, sender);
        self.write(Operation::Append(Append::plain(CONTENT_TYPE, line.into()))).await?;
        let _reading = self.reading.lock().await;
        if receiver.is_empty()
            && let Err(error) = self.replay(true).await
        {
            tracing::debug!(error = error.message(), "cannot read back a subscription command");
        }
        Ok(receiver.try_recv().map_err(|_| Unavailable::OutcomeUnknown { leadership_lost: true })??)
    }

    /// Applies new entries: all acknowledged ones if `linearizable`.
    pub async fn catch_up(&self, linearizable: bool) -> Result<(), Error> {
        let _reading = self.reading.lock().await;
        self.replica().waiting.retain(|_, sender| !sender.is_closed());
        self.replay(linearizable).await
    }

    async fn replay(&self, leader: bool) -> Result<(), Error> {
        loop {
            let (path, from) = (PATH.to_owned(), ReadFrom::At(self.replica().applied));
            let request = ReadRequest { path, incarnation: None, from, length_max: CHUNK_BYTES, leader, wait_ms: None };
            match self.node.read(request).await? {
                Ok(read) if read.content_type != CONTENT_TYPE => {
                    return Err(failed("a newer version of Highwater wrote it"));
                }
                Ok(read) => {
                    self.replica().apply(&read.body)?;
                    if read.up_to_date {
                        return Ok(());
                    }
                }
                Err(StreamRejection::StreamNotFound) => return Ok(()),
                Err(StreamRejection::Gone { .. }) => self.load_snapshot().await?,
                Err(rejection) => return Err(failed(rejection)),
            }
        }
    }

    async fn snapshot_offset(&self) -> Result<Offset, Error> {
        Ok(self.node.head(PATH).await?.map_err(failed)?.snapshot.map_or(Offset(0), |snapshot| snapshot.offset))
    }

    /// Replaces the registry with the latest snapshot. Does nothing if the snapshot is replaced meanwhile.
    async fn load_snapshot(&self) -> Result<(), Error> {
        let Ok(snapshot) = self.node.snapshot(PATH, None, self.snapshot_offset().await?).await? else { return Ok(()) };
        let mut bytes = Vec::new();
        for part in snapshot.parts {
            let mut at = 0;
            while at < part.length {
                let Some(chunk) = self.node.read_part(PATH, part.object, at..part.length).await? else { return Ok(()) };
                at += chunk.len() as u64;
                bytes.extend_from_slice(&chunk);
            }
        }
        let (registry, mut replica) = (Registry::decode(&bytes).map_err(failed)?, self.replica());
        replica.registry = registry;
        replica.applied = snapshot.head.offset;
        Ok(())
    }

    /// Publishes a snapshot once the log has outgrown the last one, and trims the log.
    pub async fn compact(&self) -> Result<(), Error> {
        let (bytes, offset) = {
            let replica = self.replica();
            if replica.applied.0 < replica.compact_at + CHUNK_BYTES {
                return Ok(());
            }
            (Bytes::from(replica.registry.encode()), replica.applied)
        };
        // Set this first, so that the next compaction waits as long after a failure as after a success.
        self.replica().compact_at = offset.0 + bytes.len() as u64;
        let (previous, incarnation, mut parts) = (self.snapshot_offset().await?, None, Vec::new());
        self.write(Operation::DiscardParts { incarnation }).await?;
        for body in bytes.chunks(CHUNK_BYTES as usize).map(|chunk| bytes.slice_ref(chunk)) {
            match self.write(Operation::StagePart { incarnation, part: self.node.issue_incarnation(), body }).await? {
                Outcome::PartStaged { part, .. } => parts.push(part),
                other => return Err(failed(format_args!("{other:?}"))),
            }
        }
        let mut hasher = SnapshotHasher::new(SNAPSHOT_TYPE);
        hasher.update(&bytes);
        let (digest, content_type, source) = (hasher.finish(), SNAPSHOT_TYPE.to_owned(), SnapshotSource::Parts(parts));
        self.write(Operation::PublishSnapshot(PublishSnapshot {
            incarnation,
            offset,
            digest,
            digest_matches: true,
            content_type,
            source,
        }))
        .await?;
        // Trim only up to the previous snapshot. Other nodes may still have to replay recent entries to learn the
        // results of their own proposals.
        self.write(Operation::Retain { incarnation, offset: previous }).await.map(drop)
    }
}

impl Replica {
    fn apply(&mut self, lines: &[u8]) -> Result<(), Error> {
        for line in lines.split_inclusive(|byte| *byte == BOUNDARY) {
            let entry: Entry = serde_json::from_slice(line).map_err(failed)?;
            let result = self.registry.apply(&entry);
            self.applied.0 += line.len() as u64;
            if let Some(proposer) = self.waiting.remove(&entry.nonce) {
                drop(proposer.send(result));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_log_replays_to_version_1_snapshot() {
        let mut replica = Replica::default();
        replica.apply(include_bytes!("../../../golden/subscriptions-1.jsonl")).unwrap();
        let snapshot = std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/subscriptions-1.bin")).unwrap();
        assert!(Registry::decode(&snapshot).unwrap() == replica.registry);
        let cursors = replica.registry.subscriptions().values().flat_map(|subscription| subscription.cursors());
        assert_eq!(Vec::from_iter(cursors.map(|cursor| (cursor.acked.0, cursor.tail.0))), [(4, 9), (6, 9)]);
    }

    #[test]
    fn version_2_log_replays_to_version_2_snapshot() {
        let mut replica = Replica::default();
        replica.apply(include_bytes!("../../../golden/subscriptions-2.jsonl")).unwrap();
        let path = std::path::Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/subscriptions-2.bin"));
        if std::env::var_os("HIGHWATER_WRITE_GOLDEN").is_some() && !path.exists() {
            std::fs::write(path, replica.registry.encode()).unwrap();
        }
        assert!(Registry::decode(&std::fs::read(path).unwrap()).unwrap() == replica.registry);
        let links = replica.registry.subscriptions().values().map(|found| (found.cursors().len(), found.overflowed));
        assert_eq!(Vec::from_iter(links), [(1, true), (1, false)], "`new` is at its limit; `old` skips the parent");
    }
}
