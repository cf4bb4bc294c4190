//! Gives the roster what the shard knows.

use super::{ShardCore, Token};
use crate::roster::{Plan, Roster, View};

impl<T: Token> ShardCore<T> {
    /// The random ID of this process.
    pub(crate) fn process(&self) -> u64 {
        self.cluster.process
    }

    pub(crate) fn review_roster(&self, roster: &mut Roster, now: u64) -> Plan {
        roster.review(&View {
            addresses: self.cluster.all_addresses(),
            topology: &self.routes().topology,
            peers: self.peers(),
            is_current: self.cluster.is_control_current(self.control_number()),
            now,
        })
    }
}
