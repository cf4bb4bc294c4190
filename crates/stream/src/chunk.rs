//! Chunks: immutable parts, named by their content, that a stream's successive snapshots and its forks share
//! (docs/internals/snapshots.md).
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

impl Chunk {
    fn is_needed(&self, live_generations: &BTreeSet<u64>, keep_unlisted: bool) -> bool {
        match self.needed {
            Some((first, last)) => live_generations.range(first..).next().is_some_and(|generation| *generation <= last),
            None => keep_unlisted,
        }
    }
}

/// Distinct chunk IDs in order, so that one pass compares them with a stream's chunks.
#[derive(Default)]
pub(crate) struct ChunkSet(Vec<u128>);

impl ChunkSet {
    pub fn new(ids: &[ChunkId]) -> Self {
        // Big-endian integers have the order of the bytes, and compare faster.
        let mut ids = Vec::from_iter(ids.iter().copied().map(u128::from_be_bytes));
        ids.sort_unstable();
        ids.dedup();
        Self(ids)
    }

    /// A membership test that must be called with ascending IDs.
    fn ascending_search(&self) -> impl FnMut(&ChunkId) -> bool {
        let mut position = 0;
        move |id| {
            let id = u128::from_be_bytes(*id);
            while self.0.get(position).is_some_and(|member| *member < id) {
                position += 1;
            }
            self.0.get(position) == Some(&id)
        }
    }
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
    pub fn advance(&mut self, needed: &ChunkSet) -> Vec<u64> {
        self.generation = self.generation.saturating_add(1);
        let mut is_listed = needed.ascending_search();
        for (id, chunk) in &mut self.stored {
            if is_listed(id) {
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

    /// Whether all of these chunks are stored.
    pub fn contains_all(&self, ids: &ChunkSet) -> bool {
        let mut contains = ids.ascending_search();
        self.stored.keys().filter(|id| contains(id)).count() == ids.0.len()
    }

    /// The objects that [`Self::release`] would free.
    pub fn freed_by_release(&self, fork: &ForkId) -> Vec<u64> {
        let others = self.holds.iter().filter(|(holder, _)| *holder != fork).map(|(_, generation)| *generation);
        let live = others.chain([self.generation]).collect();
        self.objects_except(|_, chunk| chunk.is_needed(&live, true))
    }

    /// The objects that [`Self::advance`] would free.
    pub fn freed_by_advance(&self, needed: &ChunkSet) -> Vec<u64> {
        let live = self.live_generations(self.generation.saturating_add(1));
        let mut is_listed = needed.ascending_search();
        self.objects_except(|id, chunk| is_listed(id) || chunk.is_needed(&live, false))
    }

    /// The objects that [`Self::discard_unlisted`] would free.
    pub fn freed_by_discard(&self) -> Vec<u64> {
        let live = self.live_generations(self.generation);
        self.objects_except(|_, chunk| chunk.is_needed(&live, false))
    }

    fn live_generations(&self, current: u64) -> BTreeSet<u64> {
        self.holds.values().copied().chain([current]).collect()
    }

    fn objects_except(&self, mut is_kept: impl FnMut(&ChunkId, &Chunk) -> bool) -> Vec<u64> {
        self.stored.iter().filter(|(id, chunk)| !is_kept(id, chunk)).map(|(_, chunk)| chunk.object).collect()
    }

    fn collect(&mut self, keep_unlisted: bool) -> Vec<u64> {
        let live = self.live_generations(self.generation);
        let freed = self.stored.extract_if(.., |_, chunk| !chunk.is_needed(&live, keep_unlisted));
        freed.map(|(_, chunk)| chunk.object).collect()
    }
}
