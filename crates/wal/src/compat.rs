//! Keeps the old names of renamed public items, so that code written for an earlier release still compiles.

use crate::{Log, Verdict};

impl Verdict {
    #[doc(hidden)]
    #[must_use]
    pub fn is_whole(self) -> bool {
        self.is_intact()
    }
}

impl Log {
    #[doc(hidden)]
    #[must_use]
    pub fn bytes_at_once(&self) -> u64 {
        self.single_write_bytes_max()
    }
}
