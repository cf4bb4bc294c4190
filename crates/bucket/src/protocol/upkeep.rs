//! The owner's background work: packing slots, recording the end, and retention.

use super::read::Tail;
use super::{End, Log, Memory, require_owner};
use crate::error::{Error, Result};
use crate::format::{PACKS, Root, SLOTS, after_packs_until, pack_name, parse_pack, parse_slot};
use crate::location::join;
use highwater_base::planted::{Bug, active};
use highwater_objects::Condition;
use std::ops::Range;

/// A pack is written once `slots` or `bytes` is reached. Its new slots exceed neither, unless there is only one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PackLimits {
    pub slots: usize,
    pub bytes: u64,
    /// Full packs that share one change of the root, which some providers allow only once a second.
    pub packs: usize,
    /// A last pack below this size is replaced by one that also has the new slots.
    pub extended_bytes: u64,
}

impl Memory {
    /// The owner's epoch, if a pack is due.
    pub fn pack_due(&self, limits: PackLimits) -> Option<u64> {
        let (root, written) = self.owned()?;
        (self.slots >= limits.slots || written.offset.saturating_sub(root.packed) >= limits.bytes)
            .then_some(written.epoch)
    }

    /// The end of this process's writes, if the root does not cover it.
    pub fn unrecorded_end(&self) -> Option<End> {
        let (root, _) = self.owned()?;
        self.written.filter(|written| written.epoch == root.epoch && root.end < written.offset)
    }
}

fn slots_from(tail: &Tail, start: u64) -> impl Iterator<Item = &Range<u64>> {
    tail.slots.iter().filter(move |slot| slot.start >= start)
}

impl Log<'_> {
    /// Joins the oldest slots into packs, and deletes them.
    pub async fn pack(&self, epoch: u64, limits: PackLimits) -> Result<()> {
        let tail = self.scan(&self.known_root().await?).await?;
        require_owner(&tail.root, epoch)?;
        let start = tail.root.packed;
        let bytes = match self.read_next_pack(&tail, start, limits).await {
            Err(error) if error.is_damage() => return self.skip_damage(epoch, &tail, error).await,
            bytes => bytes?,
        };
        if bytes.is_empty() {
            return Ok(());
        }
        let mut end = start + bytes.len() as u64;
        let earlier = self.read_small_last_pack(&tail.root, limits.extended_bytes).await?;
        let replaced = start - earlier.len() as u64..start;
        // Invariant 6: upload, change the root, and only then delete.
        self.put_pack(&tail.root, replaced.start, &[earlier, bytes].concat()).await?;
        for _ in 1..limits.packs {
            if slots_from(&tail, end).count() < limits.slots && tail.end - end < limits.bytes {
                break;
            }
            // The next call begins here, and deals with the failure.
            let bytes = self.read_next_pack(&tail, end, limits).await.unwrap_or_default();
            if bytes.is_empty() {
                break;
            }
            self.put_pack(&tail.root, end, &bytes).await?;
            end += bytes.len() as u64;
        }
        if active(Bug::BucketDeletesFirst) {
            self.delete_slots(&Root { packed: end, ..tail.root.clone() }).await?;
        }
        let advance = |root: &mut Root| {
            require_owner(root, epoch)?;
            root.packed = root.packed.max(end);
            Ok(())
        };
        let root = self.change(&tail.root, advance).await?;
        let packed_slots = tail.slots.iter().filter(|slot| slot.end <= end).count();
        self.recall(&root, |memory| memory.slots = memory.slots.saturating_sub(packed_slots));
        if !replaced.is_empty() {
            // Invariant 7: a longer pack has these bytes for as long as they are retained.
            self.objects.delete(&join(self.prefix, &root.object(PACKS, &pack_name(&replaced)))).await?;
        }
        self.delete_slots(&root).await
    }

    /// The bytes of the slots from `start` on that fit into one pack.
    async fn read_next_pack(&self, tail: &Tail, start: u64, limits: PackLimits) -> Result<Vec<u8>> {
        let fitting = slots_from(tail, start).take(limits.slots).take_while(|slot| slot.end - start <= limits.bytes);
        let Some(last) = fitting.last().or(slots_from(tail, start).next()) else { return Ok(Vec::new()) };
        self.read_slots(tail, &(start..last.end)).await?.ok_or(Error::Contended)
    }

    /// The bytes of the pack that ends where the slots begin. Empty unless it is intact, retained and below `bytes_max`.
    async fn read_small_last_pack(&self, root: &Root, bytes_max: u64) -> Result<Vec<u8>> {
        if bytes_max == 0 || root.packed <= root.retained {
            return Ok(Vec::new());
        }
        let listed = self.list(&root.folder(PACKS), Some(&after_packs_until(root.packed - 1)), 1).await?;
        let fits = |pack: &Range<u64>| {
            pack.end == root.packed && pack.start >= root.retained && pack.end - pack.start < bytes_max
        };
        let Some(pack) = listed.first().and_then(|object| parse_pack(&object.name)).filter(fits) else {
            return Ok(Vec::new());
        };
        match self.get(&root.object(PACKS, &pack_name(&pack))).await {
            Err(Error::Corrupt(_)) => Ok(Vec::new()),
            bytes => Ok(bytes?.filter(|bytes| bytes.len() as u64 == pack.end - pack.start).unwrap_or_default()),
        }
    }

    async fn put_pack(&self, root: &Root, start: u64, bytes: &[u8]) -> Result<()> {
        let name = root.object(PACKS, &pack_name(&(start..start + bytes.len() as u64)));
        self.put(&name, bytes, Condition::None).await.map(drop)
    }

    /// Moves `packed` past the damaged first slot, once a snapshot makes that unnecessary for a restore.
    async fn skip_damage(&self, epoch: u64, tail: &Tail, damage: Error) -> Result<()> {
        let end = tail.next_slot_after(tail.root.packed);
        self.remember_damage(&tail.root, end);
        let skip = |root: &mut Root| {
            require_owner(root, epoch)?;
            root.packed = root.packed.max(end);
            // Of a stream without an owner, only the end is ever read.
            if epoch == 0 || root.has_snapshot_from(end) { Ok(()) } else { Err(damage.clone()) }
        };
        self.change(&tail.root, skip).await.map(drop)
    }

    /// Also deletes what an interrupted attempt or a paused writer left.
    async fn delete_slots(&self, root: &Root) -> Result<()> {
        self.sweep(root, SLOTS, |name| parse_slot(name).is_some_and(|start| start < root.packed)).await
    }

    /// Stores the end of a confirmed write in the root. Until then, the loss of the last slots looks like the end.
    pub async fn record_end(&self, written: End) -> Result<()> {
        let record = |root: &mut Root| {
            require_owner(root, written.epoch)?;
            root.end = root.end.max(written.offset);
            Ok(())
        };
        self.change(&self.known_root().await?, record).await.map(drop)
    }

    /// Deletes the bytes below `offset`, which the snapshot must cover.
    pub async fn retain(&self, epoch: u64, offset: u64) -> Result<()> {
        let tail = self.scan(&self.known_root().await?).await?;
        // Expired slots need no pack. `packed` moves past them, to the boundary of a slot.
        let boundaries = tail.slots.iter().map(|slot| if slot.end == offset { slot.end } else { slot.start });
        let boundary = boundaries.filter(|boundary| *boundary <= offset).max().unwrap_or(0);
        let advance = |root: &mut Root| {
            require_owner(root, epoch)?;
            if !root.has_snapshot_from(offset) {
                return Err(Error::SnapshotChanged);
            }
            root.retained = root.retained.max(offset);
            root.packed = root.packed.max(boundary);
            Ok(())
        };
        let root = self.change(&tail.root, advance).await?;
        self.sweep(&root, PACKS, |name| parse_pack(name).is_some_and(|pack| pack.end <= root.retained)).await?;
        self.delete_slots(&root).await
    }
}
