//! Queries about the chunks of a stream's snapshots, and about the forks that share them.

use super::Handle;
use super::snapshots::unexpected_reply;
use crate::api::Unavailable;
use crate::api::snapshot::{SnapshotAnswer, SnapshotQueryKind};
use bytes::Bytes;
use highwater_base::Incarnation;
use highwater_cluster::version::V5;
use highwater_stream::chunk::ChunkId;
use highwater_stream::fork::ForkId;
use highwater_stream::machine::Family;
use highwater_stream::{SnapshotPart, StreamRejection};

impl Handle {
    /// Whether every node understands chunks. Until then, no other method of this file may be called, and no command
    /// about chunks proposed.
    #[must_use]
    pub fn supports_chunks(&self) -> bool {
        self.routes().topology.supports(V5)
    }

    /// The stream's own chunks, in order.
    /// # Errors
    /// `NoLeader`, or the error of a stopped group.
    pub async fn chunk_ids(
        &self,
        path: &str,
        incarnation: Option<Incarnation>,
    ) -> Result<Result<Vec<ChunkId>, StreamRejection>, Unavailable> {
        match self.query_snapshot(path, incarnation, SnapshotQueryKind::Chunks).await? {
            Ok(SnapshotAnswer::Chunks(ids)) => Ok(Ok(ids)),
            Ok(_) => Err(unexpected_reply()),
            Err(rejection) => Ok(Err(rejection)),
        }
    }

    /// Finds a chunk in a stream or its ancestors. Returns the path of the stream that stores it.
    /// # Errors
    /// As [`Self::chunk_ids`].
    pub async fn find_chunk(
        &self,
        path: &str,
        mut incarnation: Option<Incarnation>,
        id: ChunkId,
    ) -> Result<Result<Option<(String, SnapshotPart)>, StreamRejection>, Unavailable> {
        let mut path = path.to_owned();
        let mut fork = None;
        loop {
            let layer =
                match self.query_snapshot(&path, incarnation, SnapshotQueryKind::Chunk(id, fork.clone())).await? {
                    Ok(SnapshotAnswer::Chunk(Some(part), _)) => return Ok(Ok(Some((path, part)))),
                    Ok(SnapshotAnswer::Chunk(None, layer)) => layer,
                    Ok(_) => return Err(unexpected_reply()),
                    // An ancestor that keeps no data for this fork rejects the query.
                    Err(_) if fork.is_some() => return Ok(Ok(None)),
                    Err(rejection) => return Ok(Err(rejection)),
                };
            let Some(origin) = layer.origin else { return Ok(Ok(None)) };
            fork = Some(ForkId { path, object: layer.object });
            path = origin.source;
            incarnation = None;
        }
    }

    /// Reads a part from its start. `None` if it was removed meanwhile.
    /// # Errors
    /// As [`Self::read_part`].
    pub async fn read_whole_part(&self, path: &str, part: SnapshotPart) -> Result<Option<Bytes>, Unavailable> {
        let mut read = Vec::new();
        let mut at = 0;
        while at < part.length {
            let Some(bytes) = self.read_part(path, part.object, at..part.length).await? else { return Ok(None) };
            at += bytes.len() as u64;
            read.push(bytes);
        }
        Ok(Some(if let [only] = &read[..] { only.clone() } else { read.concat().into() }))
    }

    /// The source and the forks of a stream.
    /// # Errors
    /// As [`Self::chunk_ids`].
    pub async fn family(&self, path: &str) -> Result<Result<Family, StreamRejection>, Unavailable> {
        match self.query_snapshot(path, None, SnapshotQueryKind::Family).await? {
            Ok(SnapshotAnswer::Family(family)) => Ok(Ok(family)),
            Ok(_) => Err(unexpected_reply()),
            Err(rejection) => Ok(Err(rejection)),
        }
    }
}
