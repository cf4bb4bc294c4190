//! Verified reads of a snapshot that is stored as chunks: the manifest, which lists its images, and their chunks of
//! pages.

use crate::formats::batch::chunks::{Chunk, ChunkId, Chunked, chunk_id, decode_index};
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use bytes::Bytes;
use highwater_base::{Digest, Offset};
use highwater_client::Answer;
use highwater_client::snapshot::Snapshots;

/// Reads that must fail before data counts as corrupt. A cluster may move to an intact replica meanwhile.
const CORRUPT_READS_MAX: u32 = 4;

/// The chunks of one incarnation of a stream. A chunk that is missing or corrupt is `Damaged`.
#[derive(Clone, Copy)]
pub(crate) struct ChunkStore<'a> {
    pub remote: &'a RemoteStream,
    pub snapshots: Snapshots<'a>,
    /// The snapshot's offset, for errors.
    pub offset: Offset,
}

impl ChunkStore<'_> {
    /// The manifest with this digest. `NotFound` once it has been replaced.
    pub fn manifest(self, digest: Option<Digest>) -> Result<Bytes, StreamError> {
        let (found, bytes) = self.read(|| self.snapshots.manifest())?;
        if Some(found) == digest { Ok(bytes) } else { Err(StreamError::NotFound { url: self.remote.url() }) }
    }

    /// The chunks of an image, in order.
    pub fn list(self, image: &Chunked) -> Result<Vec<Chunk>, StreamError> {
        let mut chunks = Vec::new();
        for id in &image.indexes {
            chunks.extend(decode_index(self.verified(*id)?).map_err(|error| self.corrupt(error))?);
        }
        if chunks.len() == image.count() { Ok(chunks) } else { Err(self.corrupt("an index has the wrong length")) }
    }

    /// The pages of an image's chunk at a position.
    pub fn pages(self, image: &Chunked, position: usize, chunk: &Chunk) -> Result<Vec<u8>, StreamError> {
        let range = image.range(position);
        let pages = chunk.unpack(&self.stored(chunk.id)?, (range.end - range.start) as usize);
        pages.ok_or_else(|| self.corrupt("a chunk fails its checksum"))
    }

    /// A chunk's stored bytes, compared with its ID.
    pub fn verified(self, id: ChunkId) -> Result<Bytes, StreamError> {
        let stored = self.stored(id)?;
        if chunk_id(&stored) == id { Ok(stored) } else { Err(self.corrupt("a chunk fails its checksum")) }
    }

    /// Has the server verify a chunk.
    pub fn check(self, id: ChunkId) -> Result<(), StreamError> {
        match self.snapshots.check_chunk(id).done() {
            Some(()) => Ok(()),
            // The response to HEAD has no body that says why.
            None => self.verified(id).map(drop),
        }
    }

    fn stored(self, id: ChunkId) -> Result<Bytes, StreamError> {
        match self.read(|| self.snapshots.chunk(id)) {
            Err(StreamError::NotFound { .. }) => Err(self.corrupt("a chunk is missing")),
            read => read,
        }
    }

    fn read<T>(self, request: impl Fn() -> Answer<T>) -> Result<T, StreamError> {
        let read = self.remote.request_unless_corrupt(CORRUPT_READS_MAX, request)?;
        read.ok_or_else(|| self.corrupt("the server reports corrupt data"))
    }

    pub fn corrupt(self, fault: impl std::fmt::Display) -> StreamError {
        corrupt_snapshot(self.remote, self.offset, fault)
    }
}

pub(super) fn corrupt_snapshot(remote: &RemoteStream, offset: Offset, fault: impl std::fmt::Display) -> StreamError {
    let found = format!(
        "its snapshot is unreadable: {fault}. To replace it, run `highwater db snapshot FILE` on the writer's machine"
    );
    StreamError::Damaged { url: remote.url(), offset: offset.0, found }
}
