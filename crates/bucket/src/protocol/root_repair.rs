//! Lets the writer put back a root that the bucket has lost or corrupted.
//!
//! Invariant 10: every change of the root that a restore depends on follows the upload of a slot, a pack or a snapshot.
//! So the remembered root is still right if the bucket has no such object that it does not explain.

use super::{Log, Memory};
use crate::error::{Error, Result};
use crate::format::{PACKS, ROOT, Root, SNAPSHOTS, State, is_incarnation, parse_generation, parse_pack};
use crate::location::join;
use highwater_objects::Condition;

impl Memory {
    /// The root of a stream that this process writes, and the end of the last slot that it has created there.
    fn repairable(&self) -> Option<(Root, u64)> {
        let root = self.root.as_ref().filter(|root| root.state == State::Open)?;
        let is_writer = root.epoch == 0 || self.owned().is_some();
        is_writer.then(|| root.clone()).zip(self.created_end)
    }
}

impl Log<'_> {
    pub(super) fn may_repair_root(&self) -> bool {
        self.memory().repairable().is_some()
    }

    /// It changes nothing if there is any doubt.
    pub(super) async fn repair_root(&self) -> Result<()> {
        let Some((root, _)) = self.memory().repairable() else { return Ok(()) };
        let Some(condition) = self.condition_of_repair().await? else { return Ok(()) };
        // In the order in which a later writer's bytes move, so that one of the listings has them.
        let is_current = self.has_own_tail(&root).await?
            && self.has_known_packs(&root).await?
            && self.has_known_snapshot(&root).await?
            // The lost root may otherwise be that of a stream which has replaced this one.
&& self.count_incarnations().await? == 1;
        if is_current {
            self.put_root(&root, condition).await?;
        }
        Ok(())
    }

    /// A bucket that has lost more than the root may be the wrong one, or have been emptied on purpose.
    async fn has_own_tail(&self, root: &Root) -> Result<bool> {
        let slots = self.slot_ranges(&self.list_tail(root).await?, root.packed);
        let end = slots.iter().try_fold(root.packed, |end, slot| (slot.start == end).then_some(slot.end));
        let own_end = self.memory().repairable().filter(|(latest, _)| latest == root).map(|(_, end)| end);
        // Any process may append to a stream without an owner.
        Ok(end.zip(own_end).is_some_and(|(end, own)| end == own || (root.epoch == 0 && end > own)))
    }

    async fn has_known_packs(&self, root: &Root) -> Result<bool> {
        let packs = self.names(root, PACKS).await?;
        let end = packs.iter().filter_map(|name| parse_pack(name)).map(|pack| pack.end).max();
        match (end, root.kept.first()) {
            (Some(end), _) => Ok(end <= root.packed),
            (None, Some(run)) => Ok(!self.list_slot_objects(root, run.clone()).await?.is_empty()),
            (None, None) => Ok(root.packed <= root.retained),
        }
    }

    async fn has_known_snapshot(&self, root: &Root) -> Result<bool> {
        let names = self.names(root, SNAPSHOTS).await?;
        let has_later = names.iter().any(|name| parse_generation(name) >= Some(root.generation));
        Ok(!has_later && root.snapshot.as_ref().is_none_or(|published| names.contains(&published.name)))
    }

    pub(super) async fn count_incarnations(&self) -> Result<usize> {
        Ok(self.objects.folders(self.prefix).await?.iter().filter(|folder| is_incarnation(folder)).count())
    }

    /// The condition that replaces only a root which is still lost or corrupt. `None` if it is neither.
    pub(super) async fn condition_of_repair(&self) -> Result<Option<Condition>> {
        let Some(object) = self.objects.get(&join(self.prefix, ROOT)).await? else {
            return Ok(Some(Condition::Absent));
        };
        Ok((self.open_root(&object.bytes) == Err(Error::RootCorrupt)).then(|| self.form.condition(&object.version)))
    }
}
