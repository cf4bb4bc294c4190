//! Accounts for the memory that request bodies hold.

use super::Shared;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Bytes of a body that a request may hold in memory, until this is dropped.
pub struct Admission {
    pub(crate) shared: Arc<Shared>,
    pub(crate) bytes: u64,
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.shared.ingress_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl std::fmt::Debug for Admission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Admission").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}
