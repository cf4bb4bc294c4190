//! The writes that the liveness checks follow.

use std::collections::{BTreeMap, BTreeSet};

/// A time without faults. Writes are listed by token until their response.
#[derive(Default)]
pub(super) struct FaultFree {
    /// When each was sent.
    pub(super) small: BTreeMap<u64, u64>,
    pub(super) large: BTreeSet<u64>,
}
