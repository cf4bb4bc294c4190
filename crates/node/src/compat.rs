//! Keeps the old names of moved and renamed public items, so that code written for an earlier release still compiles.

use crate::Unavailable;
use crate::shard::{Input, ShardCore, Token, request};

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

impl<T: Token> ShardCore<T> {
    #[doc(hidden)]
    #[must_use]
    pub fn refusals(&self) -> Vec<Option<Unavailable>> {
        self.rejections()
    }

    #[doc(hidden)]
    pub fn take_refusals_changed(&mut self) -> bool {
        self.take_rejections_changed()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn log_room(&self) -> Option<u64> {
        self.wal_free_bytes()
    }
}

impl<T> Input<T> {
    /// Rewrites a hidden variant as `Input::Request`.
    #[cold]
    pub(crate) fn into_request(self) -> Self {
        match self {
            Self::Write { token, proposal } => Self::request(token, proposal),
            Self::Snapshot { token, question } => Self::request(token, request::Snapshot { query: question }),
            Self::Head { token, path, at } => Self::request(token, request::Head { path, at }),
            Self::Read { token, request } => Self::request(token, request::Read { request }),
            Self::Early { token, path, incarnation, key } => {
                Self::request(token, request::Early { path, incarnation, key })
            }
            Self::Locate { token, path, object, range } => {
                Self::request(token, request::Locate { path, object, range })
            }
            Self::Pin { token, group } => Self::request(token, request::Pin { group }),
            Self::Export { token, group } => Self::request(token, request::Export { group }),
            Self::Queue { token, spool, queue, request } => {
                Self::request(token, request::Queue { spool, queue, request })
            }
            Self::Pds { token, request } => Self::request(token, request::Pds { request }),
            other => other,
        }
    }
}
