//! The owner's background work: packing slots, recording the end, and retention.

use super::read::Tail;
use super::{End, Log, Memory, require_owner};
use crate::error::{Error, Result};
use crate::format::{PACKS, Root, SLOTS, pack_name, parse_pack, parse_slot};
use highwater_base::planted::{Bug, active};
use highwater_objects::Condition;

/// A pack is written once either is reached, and exceeds neither unless it has one slot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PackLimits {
    pub slots: usize,
    pub bytes: u64,
}

impl Memory {
    /// The root and this process's last write, while it owns the stream as far as it knows.
    fn owned(&self) -> Option<(&Root, End)> {
        self.root.as_ref().zip(self.written).filter(|(root, written)| require_owner(root, written.epoch).is_ok())
    }

    /// The owner's epoch, if a pack is due.
    pub fn pack_due(&self, limits: PackLimits) -> Option<u64> {
        let (root, written) = self.owned()?;
        (self.slots >= limits.slots || written.offset.saturating_sub(root.packed) >= limits.bytes)
            .then_some(written.epoch)
    }

    /// Whether a restore would stop at damage. A snapshot from the owner's files repairs that.
    pub fn needs_repair(&self) -> bool {
        self.root.as_ref().zip(self.damage_end).is_some_and(|(root, end)| !root.has_snapshot_from(end))
    }

    /// The end of this process's writes, if the root does not cover it.
    pub fn unrecorded_end(&self) -> Option<End> {
        self.owned().filter(|(root, written)| root.end < written.offset).map(|(_, written)| written)
    }
}

impl Log<'_> {
    /// Joins the oldest slots into one pack, and deletes them.
    pub async fn pack(&self, epoch: u64, limits: PackLimits) -> Result<()> {
        let tail = self.scan(&self.known_root().await?).await?;
        require_owner(&tail.root, epoch)?;
        let start = tail.root.packed;
        let fitting = tail.slots.iter().take(limits.slots).take_while(|slot| slot.end - start <= limits.bytes);
        let Some(last) = fitting.last().or(tail.slots.first()) else { return Ok(()) };
        let bytes = match self.read_slots(&tail, &(start..last.end)).await {
            Err(error) if error.is_damage() => return self.skip_damage(epoch, &tail, error).await,
            bytes => bytes?.ok_or(Error::Contended)?,
        };
        let end = start + bytes.len() as u64;
        // Invariant 6: upload, change the root, and only then delete.
        self.put(&tail.root.object(PACKS, &pack_name(&(start..end))), &bytes, Condition::None).await?;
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
        self.delete_slots(&root).await
    }

    /// Moves `packed` past the damaged first slot, once a snapshot makes that unnecessary for a restore.
    async fn skip_damage(&self, epoch: u64, tail: &Tail, damage: Error) -> Result<()> {
        let end = tail.slots.iter().map(|slot| slot.start).find(|start| *start > tail.root.packed).unwrap_or(tail.end);
        self.remember_damage(&tail.root, end);
        let skip = |root: &mut Root| {
            require_owner(root, epoch)?;
            root.packed = root.packed.max(end);
            if root.has_snapshot_from(end) { Ok(()) } else { Err(damage.clone()) }
        };
        self.change(&tail.root, skip).await.map(drop)
    }

    fn remember_damage(&self, root: &Root, end: u64) {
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
        // A listing can miss a slot that is created meanwhile. Invariant 2 applies to the GET.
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
