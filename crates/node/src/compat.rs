//! Keeps the old paths of moved public items, so that code written for an earlier release still compiles.

pub use crate::api::{config, json, route, usage};
pub use crate::data_dir::{cluster_file, member, restore_marker as restored};
pub use crate::handle::{queues, snapshots as snapshot};
pub use crate::{read_budget as rooms, threadless as solo};

/// Now [`crate::handle::cluster`] and [`crate::disaster_recovery`].
pub mod cluster {
    pub use crate::disaster_recovery as recover;
    pub use crate::handle::cluster::*;
}

/// Now [`crate::offload`] and [`crate::api`].
pub mod cold {
    pub use crate::api::{ColdOptions, ColdStatus, OFFLOAD_INTERVAL_MS as INTERVAL_MS};
    pub use crate::offload::probe;
}

/// Now in [`crate::api`].
pub mod storage {
    pub use crate::api::{ScrubPass, ScrubStatus, StorageFault};
}
