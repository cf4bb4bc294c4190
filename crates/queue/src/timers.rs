//! At most one due time for each key.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(crate) struct Timers {
    by_key: BTreeMap<u64, u64>,
    by_due: BTreeSet<(u64, u64)>,
}

impl Timers {
    pub fn get(&self, key: u64) -> Option<u64> {
        self.by_key.get(&key).copied()
    }

    /// The due time and the key of the earliest timer.
    pub fn first(&self) -> Option<(u64, u64)> {
        self.by_due.first().copied()
    }

    pub fn set(&mut self, key: u64, due: Option<u64>) {
        if self.get(key) == due {
            return;
        }
        if let Some(old) = self.by_key.remove(&key) {
            self.by_due.remove(&(old, key));
        }
        if let Some(due) = due {
            self.by_key.insert(key, due);
            self.by_due.insert((due, key));
        }
    }

    /// Removes the earliest timer if it is due, and returns its key.
    pub fn pop_due(&mut self, now: u64) -> Option<u64> {
        let (_, key) = self.first().filter(|(due, _)| *due <= now)?;
        self.set(key, None);
        Some(key)
    }
}
