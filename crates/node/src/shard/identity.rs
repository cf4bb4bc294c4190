//! What the shard knows about the other members, for the roster and the health model.

use super::{ShardCore, Token};
use crate::roster::{Plan, Roster, View};

impl<T: Token> ShardCore<T> {
    /// The random ID of this process.
    pub(crate) fn process(&self) -> u64 {
        self.cluster.process
    }

    /// Whether only `cluster recover` can give the control group a leader.
    pub(crate) fn needs_recovery(&self) -> bool {
        let control = self.control_number();
        // A node that has just joined has no replica either, and waits for those that have one.
        let has_had_replica = self.running(control).is_some() || self.retirement(control).is_some();
        self.is_member()
            && has_had_replica
            && self.peers().has_lost_majority(control, self.cluster.others().count() + 1)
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
