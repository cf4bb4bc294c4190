//! Index lookups for state that is not in memory.

use bytes::Bytes;
use highwater_store::{Found, Lookup, LookupError};
use std::collections::BTreeSet;

/// A batch of lookups in a group's index.
#[derive(Debug)]
pub struct Load {
    pub(crate) keys: Vec<u64>,
    pub(crate) lookup: Lookup,
    /// The keys that a record refers to.
    pub(crate) links: fn(u64, &Bytes) -> Vec<u64>,
}

impl Load {
    /// Loads the keys and the records that they refer to. Blocks on the disk; may run on any thread.
    /// # Errors
    /// An I/O error, or a corrupt index.
    pub fn run(self) -> Result<Vec<Found>, LookupError> {
        let mut found = self.lookup.find(&self.keys)?;
        let led = |found: &Found| found.state().map(|state| (self.links)(found.key(), state));
        let known: BTreeSet<u64> = self.keys.iter().copied().collect();
        let led: BTreeSet<u64> = found.iter().filter_map(led).flatten().filter(|key| !known.contains(key)).collect();
        if !led.is_empty() {
            let led: Vec<u64> = led.into_iter().collect();
            found.extend(self.lookup.find(&led)?);
        }
        Ok(found)
    }
}
