//! Keeps the old names of renamed public items, so that code written for an earlier release still compiles.

use highwater_pds::Caller;

use crate::auth::Access;
pub use crate::auth::Gatekeeper;
pub use crate::context::Seams;
pub use crate::fuzz as anything;

#[doc(hidden)]
impl Access {
    pub fn asker(&self) -> Caller {
        self.caller()
    }
}
