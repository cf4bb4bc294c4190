//! Compacts the payload of objects that are not in memory, by a scan of the index (the *sweep*). A *victim* is a mostly
//! dead data file that compaction empties.
//!
//! Most live payload in a victim file belongs to objects that are not in memory. The checkpoint thread finds them in
//! one pass over the index, up to the compaction's byte limit. Scanning the victim files instead would read their dead
//! parts too, and need a lookup per block.
//!
//! An object that is loaded meanwhile has its old extents. [`crate::Store::finish_checkpoint`] updates them, as for any
//! resident object.

use super::payload::{Failure, WrittenPayload};
use super::{Checkpoint, NewExtents, scan_fault};
use crate::compaction::Plan;
use crate::index::Record;
use crate::runs::RunWriter;

/// The most objects in one sweep. Each takes about 200 bytes until the checkpoint ends.
const OBJECTS_MAX: usize = 32 << 10;

/// What a checkpoint looks for in the index.
pub(crate) struct Sweep {
    /// The victims, and the bytes that may still move.
    pub plan: Plan,
    /// Objects that are newer in memory, in order. They are compacted separately.
    pub except: Vec<u64>,
}

impl Checkpoint {
    /// Copies the extents that the sweep finds.
    ///
    /// # Errors
    /// A corrupt index fails the checkpoint. Otherwise the missed extents would stay, and their file would be retried
    /// forever.
    pub(crate) fn sweep(&self, writer: &mut RunWriter<'_>, moved: &mut WrittenPayload) -> Result<(), Failure> {
        let Some(Sweep { plan, except }) = self.sweep.as_deref() else { return Ok(()) };
        let mut plan = plan.clone();
        let mut objects = 0;
        for object in self.index.view.objects_from(0) {
            let (key, entry) = object.map_err(|error| (scan_fault(self.index.view.path.clone(), error), true))?;
            if except.binary_search(&key).is_ok() {
                continue;
            }
            let below_limit = plan.choose(key, &entry.extents);
            let relocations = plan.relocations(key, &entry.extents);
            if !relocations.is_empty() {
                let replaced = entry.extents[entry.extents.len() - relocations.len()..].to_vec();
                let added = self.relocate(key, &relocations, writer, moved)?;
                // Corrupt extents stay where they are.
                if added != replaced {
                    moved.records.push(Record::Object { key, state: None, start_offset: 0, added: added.clone() });
                    moved.new_extents.push(NewExtents { key, added, replaced: Some(replaced) });
                }
                objects += 1;
            }
            if !below_limit || objects == OBJECTS_MAX {
                break;
            }
        }
        Ok(())
    }
}
