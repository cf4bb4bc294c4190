//! Keeps the old names of renamed public items, so that code written for an earlier release still compiles.

use highwater_pds::Caller;

use crate::auth::Access;
pub use crate::auth::Gatekeeper;
pub use crate::context::Seams;
pub use crate::fuzz as anything;
use crate::passwords::{Cost, Hash, Memory};

#[doc(hidden)]
impl Access {
    pub fn asker(&self) -> Caller {
        self.caller()
    }
}

#[doc(hidden)]
impl Hash {
    pub fn nobodys(cost: Cost) -> Self {
        Self::dummy(cost)
    }

    pub fn fits(&self, password: &[u8], memory: &mut Memory) -> bool {
        self.matches(password, memory)
    }
}
