//! Counts what this process sends to providers, for the rate in an upload's progress.

use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) static UPLOADED_BYTES: AtomicU64 = AtomicU64::new(0);

/// The bytes of request bodies that connections have taken, including those of unfinished requests.
#[must_use]
pub fn uploaded_bytes() -> u64 {
    UPLOADED_BYTES.load(Ordering::Relaxed)
}
