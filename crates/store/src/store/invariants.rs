//! The invariants of a store's state in memory.

use super::Store;
use highwater_base::{Broken, require};

impl Store {
    /// Checks that the appends since the last checkpoint are contiguous and counted.
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Broken> {
        let mut bytes = 0;
        for (object, extents) in &self.fresh {
            let mut end = None;
            for extent in extents {
                require!(end.is_none_or(|end| end == extent.start), "object {object} after {end:?}");
                end = Some(extent.start + extent.length());
                bytes += extent.length();
            }
        }
        require!(bytes == self.fresh_bytes, "{bytes} bytes are counted as {}", self.fresh_bytes);
        Ok(())
    }
}
