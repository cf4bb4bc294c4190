//! Chunks: immutable parts, named by their content, that a stream's successive snapshots and its forks share
//! (docs/adr/0024-chunked-snapshots-and-branches.md).
//!
//! A *manifest* is a snapshot that refers to chunks. A fork's *hold* keeps the chunks of the snapshot it inherited.
//!
//! These types are stored in postcard form: add variants at the end, and reorder nothing.

use crate::fork::ForkId;
use highwater_base::{Digest, Incarnation, Offset};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The most chunks of one stream. They are listed in its record, which then takes a third of the largest index block.
pub const CHUNKS_MAX: usize = 1 << 19;

/// The size limit of a manifest, the snapshot that refers to chunks. Longer lists belong in chunks.
pub const MANIFEST_BYTES_MAX: u64 = 16 << 10;

/// The first 16 bytes of the BLAKE3 hash of a chunk.
pub type ChunkId = [u8; 16];

/// The ID of a chunk with these bytes.
#[must_use]
pub fn chunk_id(bytes: &[u8]) -> ChunkId {
    let mut id = ChunkId::default();
    let length = id.len();
    id.copy_from_slice(&Digest::of(bytes).0[..length]);
    id
}

/// A change to a stream's chunks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Stores the command's body as a chunk. Replaces the stored bytes of an existing one, which repairs it.
    Put {
        /// The proposer has checked it against the body.
        id: ChunkId,
        /// A random object key for the bytes.
        object: Incarnation,
    },
    /// Makes the command's body the stream's snapshot, and removes the chunks that neither it nor a fork needs.
    Publish(Publish),
}

/// A manifest to publish.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publish {
    /// Everything below it is in the snapshot.
    pub offset: Offset,
    /// The snapshot digest of the body, as the proposer computed it.
    pub digest: Digest,
    /// The digest of the current snapshot, if there is one. The offset need not be above that snapshot's.
    pub replaces: Option<Digest>,
    /// A random object key for the manifest.
    pub object: Incarnation,
    /// The stream's own chunks that the manifest needs. Those that a fork inherits are not listed.
    pub chunks: Vec<ChunkId>,
}

/// The content type of a manifest.
pub const MANIFEST_CONTENT_TYPE: &str = "application/octet-stream";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub object: u64,
    pub length: u32,
    /// The first and last generation that needed it. `None` until a manifest lists it.
    pub needed: Option<(u64, u64)>,
}

/// A stream's chunks, and which snapshots and forks still need each.
///
/// A range of generations for each chunk and one generation for each fork take the place of a list of chunks for each
/// fork.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunks {
    /// Counts the replacements of the snapshot.
    generation: u64,
    pub stored: BTreeMap<ChunkId, Chunk>,
    /// The generation that each fork inherited.
    holds: BTreeMap<ForkId, u64>,
}

impl Chunks {
    pub fn is_empty(&self) -> bool {
        self.stored.is_empty() && self.holds.is_empty()
    }

    /// Keeps the chunks of the current snapshot for a fork.
    pub fn hold(&mut self, fork: ForkId) {
        self.holds.insert(fork, self.generation);
    }

    pub fn holds(&self) -> usize {
        self.holds.len()
    }

    /// Whether a fork holds a snapshot that has been replaced.
    pub fn has_old_hold(&self) -> bool {
        self.holds.values().any(|held| *held < self.generation)
    }

    /// Ends a fork's hold. Returns the objects of the chunks that this frees.
    pub fn release(&mut self, fork: &ForkId) -> Vec<u64> {
        self.holds.remove(fork);
        self.collect(true)
    }

    /// Begins the generation of a snapshot that needs these chunks. Returns the objects of the chunks that this frees.
    pub fn advance(&mut self, needed: &[ChunkId]) -> Vec<u64> {
        self.generation = self.generation.saturating_add(1);
        for id in needed {
            if let Some(chunk) = self.stored.get_mut(id) {
                let first = chunk.needed.map_or(self.generation, |(first, _)| first);
                chunk.needed = Some((first, self.generation));
            }
        }
        self.collect(false)
    }

    /// Removes the chunks that no manifest has listed, and returns their objects.
    pub fn discard_unlisted(&mut self) -> Vec<u64> {
        self.collect(false)
    }

    fn collect(&mut self, keep_unlisted: bool) -> Vec<u64> {
        let live: BTreeSet<u64> = self.holds.values().copied().chain([self.generation]).collect();
        let is_needed = |chunk: &Chunk| match chunk.needed {
            Some((first, last)) => live.range(first..).next().is_some_and(|generation| *generation <= last),
            None => keep_unlisted,
        };
        let freed = self.stored.values().filter(|chunk| !is_needed(chunk)).map(|chunk| chunk.object).collect();
        self.stored.retain(|_, chunk| is_needed(chunk));
        freed
    }
}
