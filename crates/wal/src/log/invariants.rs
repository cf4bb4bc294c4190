//! The invariants of an open log.

use super::Log;
use highwater_base::{Broken, require};

impl Log {
    /// Checks the order of the segments and of the write positions. A poisoned log promises nothing.
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Broken> {
        if self.poisoned.is_some() {
            return Ok(());
        }
        let tail = &self.tail;
        require!(tail.flush_pos <= tail.write_pos && tail.record_pos <= tail.write_pos, "{tail:?}");
        require!(!tail.open || (tail.table.is_none() && !self.segments.is_empty()), "{tail:?}");
        let mut lowest = self.first_segment;
        for segment in &self.segments {
            require!(lowest <= segment.number && segment.number < self.next_number, "segment {}", segment.number);
            lowest = segment.number + 1;
        }
        Ok(())
    }
}
