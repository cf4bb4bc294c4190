//! Tells a node that it has missed a revocation, so that it stops accepting keys until it has caught up.
//!
//! A *revocation* here is any change in the control group that can take a permission away. Every node reports the last
//! one that it applied, so a node that is cut off from the control leader hears of it from any other.

use crate::peers::Peers;

/// How long a node may lack a revocation that it has heard of. Every follower is briefly behind its leader.
const GRACE_MS: u64 = 500;

/// The newest revocation that a node has heard of and not applied.
#[derive(Debug, Default)]
pub struct RevocationWatch {
    index: u64,
    missing_since: Option<u64>,
}

impl RevocationWatch {
    /// Whether the node's keys must not be used. `applied` is its last control entry, and `is_current` says that it has
    /// all that the control leader reports, which overrides a peer with another history.
    pub fn is_behind(&mut self, peers: &Peers, applied: u64, is_current: bool, now: u64) -> bool {
        let reported = peers.up().map(|(_, peer)| peer.report.last_revocation).max().unwrap_or(0);
        self.index = self.index.max(reported);
        if is_current || self.index <= applied {
            *self = Self::default();
            return false;
        }
        now >= *self.missing_since.get_or_insert(now) + GRACE_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::NodeReport;

    #[test]
    fn node_is_behind_from_the_end_of_the_grace_period_until_it_applies_the_revocation() {
        let mut peers = Peers::default();
        let mut watch = RevocationWatch::default();
        peers.admit(2, 1, Some(NodeReport { last_revocation: 9, ..NodeReport::default() }), 0);
        assert!(!watch.is_behind(&peers, 8, false, 0));
        assert!(watch.is_behind(&peers, 8, false, GRACE_MS));
        peers.disconnect(2);
        assert!(watch.is_behind(&peers, 8, false, 10_000), "losing the peer does not undo the revocation");
        assert!(!watch.is_behind(&peers, 9, false, 10_001));
    }
}
