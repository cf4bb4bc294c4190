//! The owner's background work: packing slots, recording the end, and retention.

use super::read::Tail;
use super::{End, KeepLimits, Log, Memory, require_owner};
use crate::error::{Error, Result};
use crate::format::{PACKS, Root, SLOTS, after_packs_until, pack_name, parse_pack, parse_slot, slot_name};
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
    pub keep: KeepLimits,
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
    /// Joins the oldest slots into packs, and deletes them. Runs of large ones stay.
    pub async fn pack(&self, epoch: u64, limits: PackLimits) -> Result<()> {
        let mut tail = self.scan(&self.known_root().await?).await?;
        require_owner(&tail.root, epoch)?;
        // A kept slot is not read, so the next slot or our own write must vouch for its listed size.
        let written = self.memory().written.map(|written| written.offset);
        if let Some(last) = tail.slots.pop_if(|last| limits.keep.is_large(last) && Some(last.end) != written) {
            tail.end = last.start;
        }
        let start = tail.root.packed;
        let mut end = start;
        let mut replaced = start..start;
        let mut runs = Vec::new();
        let mut packs = 0;
        while packs < limits.packs {
            if let Some(run) = limits.keep.run_from(&tail.root, &tail.slots, end) {
                end = run.end;
                runs.push(run);
            }
            let is_first = end == start;
            if !is_first && slots_from(&tail, end).count() < limits.slots && tail.end - end < limits.bytes {
                break;
            }
            let bytes = match self.read_next_pack(&tail, end, limits).await {
                // The next call begins here, and deals with the failure.
                Err(_) if !is_first => break,
                Err(error) if error.is_damage() => return self.skip_damage(epoch, &tail, error).await,
                bytes => bytes?,
            };
            if bytes.is_empty() {
                break;
            }
            let earlier =
                self.read_small_last_pack(&tail.root, if is_first { limits.extended_bytes } else { 0 }).await?;
            let pack_start = end - earlier.len() as u64;
            replaced.start = replaced.start.min(pack_start);
            end += bytes.len() as u64;
            packs += 1;
            // Invariant 6: upload, change the root, and only then delete.
            self.put_pack(&tail.root, pack_start, &[earlier, bytes].concat()).await?;
        }
        if end == start {
            return Ok(());
        }
        if active(Bug::BucketDeletesFirst) {
            self.delete_slots(&Root { packed: end, ..tail.root.clone() }, 0).await?;
        }
        let advance = |root: &mut Root| {
            require_owner(root, epoch)?;
            for run in &runs {
                root.keep(run);
            }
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
        // Listing every kept slot each time would be costly. Retention deletes any leftovers between the runs.
        self.delete_slots(&root, tail.root.kept.last().map_or(0, |run| run.end)).await
    }

    /// The bytes of the slots from `start` on that fit into one pack.
    async fn read_next_pack(&self, tail: &Tail, start: u64, limits: PackLimits) -> Result<Vec<u8>> {
        let begins_run = |slot: &Range<u64>| {
            limits.keep.is_large(slot) && limits.keep.run_from(&tail.root, &tail.slots, slot.start).is_some()
        };
        let fitting = slots_from(tail, start)
            .take(limits.slots)
            .take_while(|slot| slot.end - start <= limits.bytes && !begins_run(slot));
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
    async fn delete_slots(&self, root: &Root, from: u64) -> Result<()> {
        let is_garbage = |start| start < root.packed && root.kept_run(start).is_none();
        let after = from.checked_sub(1).map(slot_name);
        self.sweep_after(root, SLOTS, after.as_deref(), |name| parse_slot(name).is_some_and(is_garbage)).await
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
        let kept = match tail.root.kept_run(offset) {
            Some(run) => self.kept_slots(&tail.root, run, &(offset..offset + 1)).await?,
            None => Vec::new(),
        };
        let boundaries = boundaries.chain(kept.iter().map(|slot| slot.start));
        let boundary = boundaries.filter(|boundary| *boundary <= offset).max().unwrap_or(0);
        let advance = |root: &mut Root| {
            require_owner(root, epoch)?;
            if !root.has_snapshot_from(offset) {
                return Err(Error::SnapshotChanged);
            }
            root.expire(offset, boundary);
            Ok(())
        };
        let root = self.change(&tail.root, advance).await?;
        self.sweep(&root, PACKS, |name| parse_pack(name).is_some_and(|pack| pack.end <= root.retained)).await?;
        self.delete_slots(&root, 0).await
    }
}
