//! Notices when a database leaves a stream group's copy.
//!
//! A restore to a time between two points replays the database's history in the later one. A deleted database has none
//! there, so the last point that has it must outlive the thinning of points.

use highwater_store::mirror::Changes;
use highwater_stream::is_live_database;
use std::collections::BTreeSet;

/// The databases in a mirror, by their object keys.
#[derive(Default)]
pub(super) struct Databases {
    keys: BTreeSet<u64>,
    has_deletion: bool,
}

impl Databases {
    pub fn apply(&mut self, changes: &Changes) {
        self.has_deletion |= self.keys.extract_if(.., |key| changes.removes(*key)).count() > 0;
        for (key, state) in changes.states().filter(|(_, state)| !state.is_empty()) {
            if is_live_database(key, &state) {
                self.keys.insert(key);
            } else {
                // The record of a database with branches stays after its deletion.
                self.has_deletion |= self.keys.remove(&key);
            }
        }
    }

    /// Whether one was deleted since the last call.
    pub fn take_deletion(&mut self) -> bool {
        std::mem::take(&mut self.has_deletion)
    }
}
