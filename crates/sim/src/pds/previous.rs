//! What a startup of the simulated PDS is compared with.

use highwater_host::Host;
use highwater_pds::{AccountId, Micros};
use highwater_repo::Cid;
use std::collections::BTreeMap;

/// The server's state before a restart.
pub struct StateSummary {
    /// Heads of accounts.
    pub(super) heads: BTreeMap<AccountId, Cid>,
    /// The newest record's time, and how many events there were.
    pub(super) stored: (Micros, u64),
}

impl StateSummary {
    pub(super) fn of(host: &Host) -> Self {
        host.state(|state| {
            let heads = state.accounts.values().filter_map(|row| Some((row.id, row.head?.commit))).collect();
            Self { heads, stored: (state.newest, state.events.count) }
        })
    }
}

/// How the last session ended.
pub(super) struct PreviousSession {
    pub(super) state: StateSummary,
    /// Whether it had requests with an unknown outcome.
    pub(super) had_pending: bool,
    /// Whether it may have stored a status change without its event, as on a full disk.
    pub(super) may_have_unannounced_changes: bool,
}
