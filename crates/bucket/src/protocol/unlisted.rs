//! Finds chunks by listing them, for a stream whose log names chunks that no manifest has yet.
//!
//! Such a chunk is data. It has the current generation in its name, whichever process has uploaded it.

use super::Log;
use crate::error::Result;
use crate::format::{CHUNKS, Root, parse_generation};
use highwater_client::snapshot::ChunkId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The latest generation of each stored chunk, by the hash in its name.
pub(super) type Generations = BTreeMap<u128, u64>;

fn generations<'a>(names: impl Iterator<Item = &'a String>) -> Generations {
    let parse =
        |name: &String| Some((u128::from_str_radix(name.split_once('-')?.1, 16).ok()?, parse_generation(name)?));
    // The names are sorted by generation, so the latest comes last.
    names.filter_map(parse).collect()
}

impl Log<'_> {
    /// Returns those of `ids` that are stored, and lets the next manifest keep them.
    pub async fn find_chunks(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        let root = self.load(self.incarnation).await?.root;
        let names = self.names(&root, CHUNKS).await?;
        let latest = generations(names.iter());
        let snapshot = match self.snapshot(&root).await {
            Err(error) if error.is_damage() => None,
            snapshot => Some(snapshot?),
        };
        let mut found = BTreeMap::new();
        for id in ids {
            let latest = latest.get(&self.sealer.name_hash(id)).copied();
            // Invariant 7: any other name may have a DELETE in flight. Only the loss of the snapshot leaves no choice.
            let generation = match &snapshot {
                Some(snapshot) if latest != Some(root.generation) => snapshot.chunks.get(id).copied(),
                _ => latest,
            };
            found.extend(generation.filter(|it| names.contains(&self.chunk_name(*it, *id))).map(|it| (*id, it)));
        }
        let stored = found.keys().copied().collect();
        self.recall(&root, |memory| memory.found = Some((root.generation, found)));
        Ok(stored)
    }

    /// Where a chunk is, although the snapshot that would say so is lost.
    pub(super) async fn listed_generation(&self, root: &Root, id: ChunkId) -> Result<Option<u64>> {
        let remembered = self.recall(root, |memory| memory.listed_chunks.clone()).flatten();
        let listed = match remembered.filter(|(generation, _)| *generation == root.generation) {
            Some((_, listed)) => listed,
            None => Arc::new(generations(self.names(root, CHUNKS).await?.iter())),
        };
        self.recall(root, |memory| memory.listed_chunks = Some((root.generation, listed.clone())));
        Ok(listed.get(&self.sealer.name_hash(&id)).copied())
    }
}
