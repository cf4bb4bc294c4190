//! Released names of items that have been renamed.

use highwater_pds::Caller;
use highwater_repo::key::PublicKey;

use crate::auth::Access;
pub use crate::auth::Gatekeeper;
pub use crate::context::Seams;
pub use crate::fuzz as anything;
use crate::jose::{ServiceClaims, ServiceError, ServiceExpected, UnverifiedToken};

#[doc(hidden)]
impl Access {
    pub fn asker(&self) -> Caller {
        self.caller()
    }
}

#[doc(hidden)]
impl UnverifiedToken {
    pub fn judge(self, key: &PublicKey, expected: &ServiceExpected) -> Result<ServiceClaims, ServiceError> {
        self.verify(key, expected)
    }
}
