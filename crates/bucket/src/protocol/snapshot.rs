//! Stores a snapshot's chunks and manifest.
//!
//! Invariant 7: a deleted name is never needed again, because its DELETE may take effect at any later time. Each
//! manifest therefore starts a *generation*, which is part of the name of every chunk that is uploaded after it.

use super::{Log, require_owner};
use crate::error::{Error, Result};
use crate::format::{CHUNKS, Published, Root, SNAPSHOTS, Snapshot, generation_name, parse_generation};
use bytes::Bytes;
use highwater_base::Digest;
use highwater_base::planted::{Bug, active};
use highwater_client::snapshot::ChunkId;
use highwater_objects::Condition;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A manifest that is to replace the snapshot.
pub(crate) struct Manifest<'a> {
    pub offset: u64,
    /// The digest of the manifest that it replaces.
    pub replaces: Option<Digest>,
    pub chunks: &'a [ChunkId],
    pub bytes: &'a [u8],
}

impl Log<'_> {
    pub(super) fn chunk_name(&self, generation: u64, id: ChunkId) -> String {
        generation_name(if active(Bug::BucketReusesChunkNames) { 0 } else { generation }, self.sealer.name_hash(&id))
    }

    /// The snapshot that `root` names. It is empty if there is none.
    pub(super) async fn snapshot(&self, root: &Root) -> Result<Arc<Snapshot>> {
        let Some(Published { name, .. }) = &root.snapshot else { return Ok(Arc::default()) };
        let remembered = self.recall(root, |memory| memory.snapshot.clone()).flatten();
        if let Some((_, snapshot)) = remembered.filter(|(known, _)| known == name) {
            return Ok(snapshot);
        }
        let object = root.object(SNAPSHOTS, name);
        let bytes = self.get(&object).await?.ok_or_else(|| Error::Missing(object.clone()))?;
        let snapshot = Arc::new(Snapshot::decode(&bytes).ok_or(Error::Corrupt(object))?);
        self.recall(root, |memory| memory.snapshot = Some((name.clone(), snapshot.clone())));
        Ok(snapshot)
    }

    /// The chunks that the next manifest may list, with their generations. A damaged snapshot contributes none, so
    /// that it can be replaced.
    async fn usable_chunks(&self, root: &Root) -> Result<BTreeMap<ChunkId, u64>> {
        let mut chunks = match self.snapshot(root).await {
            Err(error) if error.is_damage() => BTreeMap::new(),
            snapshot => snapshot?.chunks.clone(),
        };
        self.recall(root, |memory| {
            if let Some(damage) = &memory.snapshot_damage {
                chunks.retain(|id, generation| damage.chunks.get(id) != Some(generation));
            }
            if let Some((_, found)) = memory.found.as_ref().filter(|(generation, _)| *generation == root.generation) {
                chunks.extend(found);
            }
            memory.uploaded.retain(|_, generation| *generation >= root.generation);
            chunks.extend(memory.uploaded.iter().filter(|(_, generation)| **generation == root.generation));
        });
        Ok(chunks)
    }

    /// Begins a snapshot. Returns the chunks that need no upload.
    pub async fn chunk_ids(&self) -> Result<Vec<ChunkId>> {
        let root = self.load(self.incarnation).await?.root;
        let chunks = self.usable_chunks(&root).await?;
        let after = root.generation.checked_sub(1).map(|earlier| generation_name(earlier, u128::MAX));
        let listed = self.list(&root.folder(CHUNKS), after.as_deref(), usize::MAX).await?;
        self.recall(&root, |memory| memory.leftovers = listed.into_iter().map(|object| object.name).collect());
        Ok(chunks.into_keys().collect())
    }

    pub async fn put_chunk(&self, epoch: u64, id: ChunkId, bytes: &[u8]) -> Result<()> {
        let root = self.known_root().await?;
        require_owner(&root, epoch)?;
        let name = self.chunk_name(root.generation, id);
        let object = root.object(CHUNKS, &name);
        let is_leftover = self.recall(&root, |memory| memory.leftovers.remove(&name)).unwrap_or(false);
        if !(is_leftover && self.get(&object).await.is_ok_and(|stored| stored.as_deref() == Some(bytes))) {
            self.put(&object, bytes, Condition::None).await?;
        }
        self.recall(&root, |memory| memory.uploaded.insert(id, root.generation));
        Ok(())
    }

    pub async fn chunk(&self, id: ChunkId) -> Result<Vec<u8>> {
        self.with_current_snapshot(async |root| {
            let uploaded = self.recall(root, |memory| memory.uploaded.get(&id).copied()).flatten();
            let listed = match uploaded.filter(|generation| *generation == root.generation) {
                Some(generation) => Some(generation),
                None => match self.snapshot(root).await {
                    Err(error) if error.is_damage() => Some(self.listed_generation(root, id).await?.ok_or(error)?),
                    snapshot => snapshot?.chunks.get(&id).copied(),
                },
            };
            let object = |generation| root.object(CHUNKS, &self.chunk_name(generation, id));
            let failure = match listed {
                None => Error::NotInSnapshot,
                Some(generation) => match self.get(&object(generation)).await {
                    Ok(Some(bytes)) => return Ok(bytes),
                    Ok(None) => Error::Missing(object(generation)),
                    Err(error) if error.is_damage() => error,
                    Err(error) => return Err(error),
                },
            };
            // Any process may have uploaded or repaired it since the last manifest.
            self.get(&object(root.generation)).await?.ok_or(failure)
        })
        .await
    }

    pub async fn manifest(&self) -> Result<(Digest, Bytes)> {
        self.with_current_snapshot(async |root| {
            let digest = root.snapshot_digest().ok_or(Error::NotInSnapshot)?;
            Ok((digest, self.snapshot(root).await?.manifest.clone()))
        })
        .await
    }

    /// Repeats `read` while what it misses can be due to a later snapshot.
    async fn with_current_snapshot<T>(&self, read: impl AsyncFn(&Root) -> Result<T>) -> Result<T> {
        let mut root = self.known_root().await?;
        loop {
            let error = match read(&root).await {
                Err(error @ (Error::Missing(_) | Error::NotInSnapshot)) => error,
                result => return result,
            };
            let current = self.reload(&root).await?;
            if current.generation == root.generation {
                return Err(error);
            }
            root = current;
        }
    }

    /// Replaces the snapshot, and deletes the chunks that the new one does not list.
    pub async fn publish(&self, epoch: u64, manifest: &Manifest<'_>) -> Result<()> {
        let base = self.load(self.incarnation).await?.root;
        require_owner(&base, epoch)?;
        let digest = Digest::of(manifest.bytes);
        let usable = self.usable_chunks(&base).await?;
        let chunks = manifest.chunks.iter().map(|id| Some((*id, *usable.get(id)?))).collect::<Option<_>>();
        let snapshot =
            Snapshot { chunks: chunks.ok_or(Error::SnapshotChanged)?, manifest: manifest.bytes.to_vec().into() };
        // A manifest may replace itself: in a retry, and to refer to chunks that were repaired.
        if ![manifest.replaces, Some(digest)].contains(&base.snapshot_digest()) {
            return Err(Error::SnapshotChanged);
        }
        let encoded = snapshot.encode();
        let name = generation_name(base.generation, self.sealer.name_hash(&encoded));
        let object = base.object(SNAPSHOTS, &name);
        // Invariant 6: upload, change the root, and only then delete.
        self.put(&object, &encoded, Condition::None).await?;
        let published = Published { name: name.clone(), offset: manifest.offset, digest: digest.to_string() };
        // Invariant 8: lost slots at the end would otherwise pass for the end, before this snapshot.
        let bridged_end = self.memory().damage_end.unwrap_or(0).min(manifest.offset);
        let replace = |root: &mut Root| {
            require_owner(root, epoch)?;
            if root.generation == base.generation {
                root.generation += 1;
                root.snapshot = Some(published.clone());
                root.end = root.end.max(bridged_end);
            }
            if root.snapshot.as_ref() == Some(&published) { Ok(()) } else { Err(Error::SnapshotChanged) }
        };
        let root = self.change(&base, replace).await?;
        let is_repair = self.memory().has_unchecked_repair();
        if is_repair {
            self.check_snapshot(&root).await?;
        }
        // Uploads wait for a publication that follows `find_chunks`, so its caller sweeps afterwards.
        let sweeps_later = self.memory().found.is_some();
        if sweeps_later { Ok(()) } else { self.sweep_unlisted(&root, &snapshot).await }
    }

    /// Deletes what the current snapshot has made unnecessary.
    pub async fn sweep_chunks(&self) -> Result<()> {
        let root = self.load(self.incarnation).await?.root;
        let snapshot = self.snapshot(&root).await?;
        self.sweep_unlisted(&root, &snapshot).await
    }

    /// `snapshot` is the one that `root` names.
    async fn sweep_unlisted(&self, root: &Root, snapshot: &Snapshot) -> Result<()> {
        let Some(Published { name, .. }) = &root.snapshot else { return Ok(()) };
        let Some(last) = parse_generation(name) else { return Ok(()) };
        let kept =
            BTreeSet::from_iter(snapshot.chunks.iter().map(|(id, generation)| self.chunk_name(*generation, *id)));
        let is_earlier = |name: &str| parse_generation(name).is_some_and(|generation| generation <= last);
        self.sweep(root, CHUNKS, |chunk| is_earlier(chunk) && !kept.contains(chunk)).await?;
        self.sweep(root, SNAPSHOTS, |other| is_earlier(other) && other != name).await
    }
}
