//! The owner's check that a restore would find every object. It lists them, and does not read their contents.

use super::read::Tail;
use super::{End, Log, Memory, SnapshotDamage};
use crate::error::{Error, Result};
use crate::format::{CHUNKS, PACKS, Root, SNAPSHOTS, after_packs_until, parse_pack};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

impl Memory {
    /// Whether a restore would stop at damage. A snapshot from the owner's files repairs that.
    pub fn needs_repair(&self) -> bool {
        // If the last slots are lost, only the root shows readers that the stream reaches the snapshot.
        let is_bridged = |root: &Root, end| root.has_snapshot_from(end) && root.end.max(root.packed) >= end;
        let has_gap = self.root.as_ref().zip(self.damage_end).is_some_and(|(root, end)| !is_bridged(root, end));
        has_gap || self.snapshot_damage.is_some()
    }

    /// Whether a snapshot has followed the damaged one. It may have reused a lost chunk, so only a check clears it.
    pub fn has_unchecked_repair(&self) -> bool {
        self.root
            .as_ref()
            .zip(self.snapshot_damage.as_ref())
            .is_some_and(|(root, damage)| root.generation != damage.generation)
    }
}

/// The last part of `needed` that no pack holds.
fn last_gap(mut packs: Vec<Range<u64>>, needed: Range<u64>) -> Option<Range<u64>> {
    packs.sort_by_key(|pack| pack.start);
    let mut covered = needed.start;
    let mut gap = None;
    for pack in packs.iter().filter(|pack| pack.start < needed.end) {
        if pack.start > covered {
            gap = Some(covered..pack.start);
        }
        covered = covered.max(pack.end);
    }
    if covered < needed.end { Some(covered..needed.end) } else { gap }
}

impl Log<'_> {
    /// Notes in the memory what is lost below the end of a confirmed write.
    pub async fn audit(&self, confirmed: End) -> Result<()> {
        let tail = self.scan(&self.known_root().await?).await?;
        self.find_gap(&tail, confirmed.offset).await?;
        self.check_packs(&tail.root).await?;
        self.check_snapshot(&tail.root).await
    }

    async fn check_packs(&self, root: &Root) -> Result<()> {
        if root.packed <= root.retained {
            return Ok(());
        }
        let mut packs = Vec::new();
        for object in self.list(&root.folder(PACKS), Some(&after_packs_until(root.retained)), usize::MAX).await? {
            let stored_bytes = object.bytes.saturating_sub(self.sealer.overhead());
            packs.extend(parse_pack(&object.name).filter(|pack| pack.end - pack.start == stored_bytes));
        }
        if let Some((first, last)) = root.kept.first().zip(root.kept.last()) {
            let listed = self.list_slot_objects(root, first.start..last.end).await?;
            for run in &root.kept {
                packs.extend(self.slot_ranges(&listed, run.start).into_iter().take_while(|slot| slot.end <= run.end));
            }
        }
        let Some(gap) = last_gap(packs, root.retained..root.packed) else { return Ok(()) };
        // Invariant 6: packs are deleted on purpose only after one of these has moved.
        let current = self.reload(root).await?;
        if (current.retained, current.packed) != (root.retained, root.packed) {
            return Err(Error::Contended);
        }
        self.remember_damage(root, gap.end);
        Ok(())
    }

    pub(super) async fn check_snapshot(&self, root: &Root) -> Result<()> {
        let Some(published) = &root.snapshot else { return Ok(()) };
        let mut is_stored = self.names(root, SNAPSHOTS).await?.contains(&published.name);
        let mut chunks = BTreeMap::new();
        match self.snapshot(root).await {
            Err(error) if error.is_damage() => is_stored = false,
            snapshot => chunks.clone_from(&snapshot?.chunks),
        }
        let stored = self.names(root, CHUNKS).await?;
        chunks.retain(|id, generation| !stored.contains(&self.chunk_name(*generation, *id)));
        let generation = root.generation;
        let damage = (!is_stored || !chunks.is_empty()).then_some(SnapshotDamage { generation, chunks });
        // Invariant 6: a later snapshot deletes the objects of this one.
        if self.reload(root).await?.generation != generation {
            return Err(Error::Contended);
        }
        self.recall(root, |memory| memory.snapshot_damage = damage);
        Ok(())
    }

    /// The objects of a folder, without those that were emptied.
    pub(super) async fn names(&self, root: &Root, folder: &str) -> Result<BTreeSet<String>> {
        let listed = self.list(&root.folder(folder), None, usize::MAX).await?;
        Ok(listed
            .into_iter()
            .filter(|object| object.bytes > self.sealer.overhead())
            .map(|object| object.name)
            .collect())
    }

    pub(super) fn remember_damage(&self, root: &Root, end: u64) {
        self.recall(root, |memory| memory.damage_end = memory.damage_end.max(Some(end)));
    }

    /// Notes the last missing slot below `end`, so that the owner does not go on building on it unawares.
    pub(super) async fn find_gap(&self, tail: &Tail, end: u64) -> Result<()> {
        let listed = || tail.slots.iter().filter(|slot| slot.start < end);
        let ends = [tail.root.packed].into_iter().chain(listed().map(|slot| slot.end));
        let starts = listed().map(|slot| slot.start).chain([end]);
        let Some(gap) = ends.zip(starts).map(|(from, to)| from..to).filter(|gap| !gap.is_empty()).last() else {
            return Ok(());
        };
        // A listing can miss a slot that is created meanwhile. Invariant 2: the GET counts only if the root
        // still has the slot afterwards.
        let is_absent = matches!(self.get(&tail.root.slot(gap.start)).await, Ok(None) | Err(Error::Corrupt(_)));
        if is_absent && self.reload(&tail.root).await?.packed <= gap.start {
            self.remember_damage(&tail.root, gap.end);
        }
        Ok(())
    }

    /// Checks that the bucket still has every slot up to a confirmed write.
    pub async fn check_slots(&self, written: End) -> Result<()> {
        self.find_gap(&self.scan(&self.known_root().await?).await?, written.offset).await
    }
}
