//! Finds out whether another running server has this directory's generation ID (`docs/formats/cold.md`).
//!
//! A volume snapshot has the ID of its original, and may have no way to reach that. Both do reach the object store. So
//! each process writes a *claim* there and waits before it deletes anything, and one that already runs responds with a
//! *veto*.

use bytes::Bytes;
use highwater_store::{ColdError, ColdTier, GenerationId};

/// The passes that a claim must outlast. A running holder looks once in each of its own, and between two transfers.
const PROBATION_PASSES: u32 = 6;

/// The byte that follows a process's ID in a veto.
const VETO: u8 = b'!';
const ID_BYTES: usize = 8;

/// One process's hold on its generation.
pub(crate) struct Holder {
    name: String,
    id: [u8; ID_BYTES],
    /// No earlier process had the generation.
    is_new: bool,
    is_claimed: bool,
    passes: u32,
    is_displaced: bool,
}

impl Holder {
    pub fn new(generation: GenerationId, is_new: bool, id: u64) -> Self {
        let name = format!("holder-{:016x}", generation.0);
        Self { name, id: id.to_le_bytes(), is_new, is_claimed: false, passes: 0, is_displaced: false }
    }

    /// Whether this process may delete the generation's objects.
    pub fn may_delete(&self) -> bool {
        !self.is_displaced && (self.is_new || self.passes > PROBATION_PASSES)
    }

    /// Whether another server uses the generation. That is final.
    pub fn is_displaced(&self) -> bool {
        self.is_displaced
    }

    pub fn count_pass(&mut self) {
        self.passes = self.passes.saturating_add(1);
    }

    /// Claims the generation, or reacts to what another process has written.
    pub fn check(&mut self, tier: &dyn ColdTier) -> Result<(), ColdError> {
        if self.is_displaced {
            return Ok(());
        }
        if !self.is_claimed {
            // Passes also count while this fails, because a full store gets space only from deletions.
            if self.write(tier, &[]) {
                self.is_claimed = true;
                self.passes = 0;
            }
            return Ok(());
        }
        let found = match tier.read(&self.name, 0, ID_BYTES as u64 + 1) {
            Err(ColdError::Missing) => {
                self.write(tier, &[]);
                return Ok(());
            }
            found => found?,
        };
        if found.starts_with(&self.id) {
            return Ok(());
        }
        if found.get(ID_BYTES) == Some(&VETO) {
            self.is_displaced = true;
        } else if self.may_delete() {
            self.write(tier, &[VETO]);
        } else {
            // Both have just started, so either may be the original. The other gives up when it reads this claim.
            self.write(tier, &[]);
            self.is_displaced = true;
        }
        Ok(())
    }

    /// Returns whether it succeeded.
    fn write(&self, tier: &dyn ColdTier, suffix: &[u8]) -> bool {
        let mut record = Bytes::from([&self.id[..], suffix].concat());
        let written = tier.put(&self.name, record.len() as u64, &mut || Ok(std::mem::take(&mut record)));
        if let Err(error) = &written {
            tracing::debug!(%error, object = self.name, "cannot write to the object store");
        }
        written.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_disk::{Disk as _, SimDisk};
    use highwater_store::Folder;
    use std::path::Path;
    use std::sync::Arc;

    fn store() -> Folder {
        let disk = SimDisk::new(1);
        disk.create_directory(Path::new("/cold")).expect("created");
        Folder::new(Arc::new(disk), "/cold")
    }

    fn start(id: u64) -> Holder {
        Holder::new(GenerationId(7), false, id)
    }

    /// Runs a whole probation's passes on each in turn. Returns which of them could ever delete.
    fn run<const N: usize>(tier: &Folder, mut holders: [&mut Holder; N]) -> [bool; N] {
        let mut could_delete = [false; N];
        for _ in 0..=PROBATION_PASSES {
            for (holder, could_delete) in holders.iter_mut().zip(&mut could_delete) {
                holder.check(tier).expect("a working store");
                holder.count_pass();
                *could_delete |= holder.may_delete();
            }
        }
        could_delete
    }

    #[test]
    fn running_original_keeps_its_generation_and_passes_it_to_its_next_start() {
        let (tier, mut original, mut copy) = (store(), start(1), start(2));
        assert_eq!(run(&tier, [&mut original]), [true]);
        assert_eq!(run(&tier, [&mut copy, &mut original]), [false, true]);
        assert!(copy.is_displaced() && original.may_delete());
        assert_eq!(
            tier.read("holder-0000000000000007", 0, 99).expect("a veto"),
            include_bytes!("../../golden/holder-1.bin")[..]
        );
        assert_eq!(run(&tier, [&mut start(3), &mut copy]), [true, false]);
    }

    #[test]
    fn neither_deletes_if_both_start_together() {
        assert_eq!(run(&store(), [&mut start(1), &mut start(2)]), [false, false]);
    }

    #[test]
    fn late_veto_stops_a_copy() {
        let (tier, mut original, mut copy) = (store(), start(1), start(2));
        run(&tier, [&mut original]);
        run(&tier, [&mut copy]);
        assert_eq!(run(&tier, [&mut original, &mut copy]), [true, false]);
    }

    #[test]
    fn store_that_takes_no_write_does_not_block_deletions() {
        let unwritable = Folder::new(Arc::new(SimDisk::new(1)), "/absent");
        assert_eq!(run(&unwritable, [&mut start(1)]), [true]);
    }
}
