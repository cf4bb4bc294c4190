//! Infers a lost root from what the listings show.
//!
//! Without the root, nothing proves that the last slot is there, and nothing fences a writer. So a restore keeps the
//! result in its memory, and writes nothing to the stream. Only an operator's decision stores it.

use super::{Log, Memory};
use crate::error::{Error, Result};
use crate::format::{CHUNKS, PACKS, Published, Root, SLOTS, SNAPSHOTS, Snapshot};
use crate::format::{parse_generation, parse_incarnation, parse_pack, parse_slot};
use highwater_base::Digest;

impl Memory {
    pub fn has_inferred_root(&self) -> bool {
        self.inferred_root.is_some()
    }
}

impl Log<'_> {
    /// Returns `false` if the root is intact, or nothing can stand in for it.
    pub async fn infer_root(&self, content_type: &str) -> Result<bool> {
        let Some(root) = self.root_from_listings(content_type).await? else { return Ok(false) };
        self.remember_root(&root);
        self.memory().inferred_root = Some(root);
        Ok(true)
    }

    /// Stores the inferred root of a stream that has had an owner. Returns `false` if the root is intact, or the stream
    /// has neither its first bytes nor a snapshot.
    pub async fn rebuild_root(&self, content_type: &str) -> Result<bool> {
        // Invariant 3: each claim has added many bytes, so the end exceeds every earlier epoch, and fences its owner.
        self.store_inferred_root(content_type, |end| end).await
    }

    /// The same for a stream to which anyone appends without a claim, which any epoch but 0 would prevent.
    pub async fn rebuild_unowned_root(&self, content_type: &str) -> Result<bool> {
        self.store_inferred_root(content_type, |_| 0).await
    }

    async fn store_inferred_root(&self, content_type: &str, epoch_at_end: fn(u64) -> u64) -> Result<bool> {
        let Some(mut root) = self.root_from_listings(content_type).await? else { return Ok(false) };
        // One of them has been read, so the key is right. A root with another key would lock every reader out.
        if root.snapshot.is_none() && !self.has_first_object(&root).await? {
            return Ok(false);
        }
        let slots = self.slot_ranges(&self.list_tail(&root).await?, root.packed);
        root.end = slots.last().map_or(root.packed, |last| last.end);
        root.epoch = epoch_at_end(root.end);
        // Nothing shows whether the first bytes have expired or are lost. So they count as lost, and the owner's audit
        // asks for a snapshot.
        root.retained = 0;
        if let Some(snapshot) = &mut root.snapshot {
            snapshot.offset = 0;
            // Invariant 7: the names of the snapshot's own generation may have been deleted.
            root.generation = root.generation.max(parse_generation(&snapshot.name).unwrap_or(0) + 1);
        }
        let Some(condition) = self.condition_of_repair().await? else { return Ok(false) };
        self.put_root(&root, condition).await
    }

    async fn has_first_object(&self, root: &Root) -> Result<bool> {
        let packs = self.names(root, PACKS).await?;
        let pack = packs.iter().find(|name| parse_pack(name).is_some_and(|pack| pack.start == 0));
        match self.get(&pack.map_or_else(|| root.slot(0), |name| root.object(PACKS, name))).await {
            Err(error) if error.is_damage() => Ok(false),
            read => Ok(read?.is_some()),
        }
    }

    async fn root_from_listings(&self, content_type: &str) -> Result<Option<Root>> {
        match self.find_root().await {
            Err(Error::RootMissing | Error::RootCorrupt) => {}
            found => return found.map(|_| None),
        }
        let mut candidates = Vec::new();
        for incarnation in self.objects.folders(self.prefix).await?.iter().filter_map(|it| parse_incarnation(it)) {
            // Any epoch but 0 says that the stream has had an owner.
            candidates.extend(self.with_log(Root { epoch: 1, ..Root::new(incarnation, content_type, 0) }).await?);
        }
        // Nothing shows which of several incarnations is the latest.
        let Ok([mut root]) = <[Root; 1]>::try_from(candidates) else { return Ok(None) };
        let chunks = self.names(&root, CHUNKS).await?;
        root.generation = chunks.iter().filter_map(|name| parse_generation(name)).max().unwrap_or(0);
        root.snapshot = self.latest_snapshot(&root).await?;
        Ok(Some(root))
    }

    /// Adds where its packs and slots are. `None` if it has neither.
    async fn with_log(&self, mut root: Root) -> Result<Option<Root>> {
        let packs = Vec::from_iter(self.names(&root, PACKS).await?.iter().filter_map(|name| parse_pack(name)));
        let mut listed = self.list(&root.folder(SLOTS), None, usize::MAX).await?;
        // Invariant 2: a slot that a pack covers may be a paused writer's.
        listed.retain(|it| parse_slot(&it.name).is_some_and(|start| !packs.iter().any(|pack| pack.contains(&start))));
        let slots = self.slot_ranges(&listed, 0);
        let Some(retained) = packs.iter().chain(&slots).map(|range| range.start).min() else { return Ok(None) };
        let packed = packs.iter().map(|pack| pack.end).max().unwrap_or(retained);
        for kept in slots.iter().filter(|slot| slot.end <= packed) {
            root.keep(kept);
        }
        Ok(Some(Root { packed, retained, ..root }))
    }

    /// Invariant 6: its chunks were uploaded before it, so it is usable even if the root never named it.
    async fn latest_snapshot(&self, root: &Root) -> Result<Option<Published>> {
        for name in self.names(root, SNAPSHOTS).await?.into_iter().rev().filter(|it| parse_generation(it).is_some()) {
            let bytes = match self.get(&root.object(SNAPSHOTS, &name)).await {
                Err(error) if error.is_damage() => None,
                read => read?,
            };
            if let Some(Snapshot { manifest, .. }) = bytes.and_then(|bytes| Snapshot::decode(&bytes)) {
                // A reader takes the true offset from the manifest.
                return Ok(Some(Published { name, offset: root.retained, digest: Digest::of(&manifest).to_string() }));
            }
        }
        Ok(None)
    }
}
