//! Node leases: a node's time-limited right to act as the primary of a replicated spool (a store of queues).
//!
//! The leader of the control group grants them, and every status report of a node requests a renewal. The lease runs on
//! the holder's monotonic clock from the sending of that report, so it ends before the control leader thinks it does.

use crate::peers::Peers;
use crate::report::Grants;
use std::collections::BTreeMap;

/// The length of a lease, in milliseconds.
pub const LEASE_MS: u64 = 3_000;

/// What the control leader adds for clocks that run at different rates.
pub const DRIFT_MS: u64 = 200;

/// Milliseconds between two rounds of renewals. Just below the interval of reports, so that an idle leader sends each
/// round with its report.
const ROUND_MS: u64 = 290;

/// When the lease of `process` ends, or 0 if it has none. A grant counts only once its control entry is applied.
#[must_use]
pub fn lease_end(peers: &Peers, process: u64, control_applied: u64) -> u64 {
    let grants = peers.up().map(|(_, peer)| &peer.report.grants).filter(|grants| grants.index <= control_applied);
    grants.filter_map(|grants| grants.clocks.get(&process)).max().map_or(0, |clock| clock + LEASE_MS)
}

/// Renews the nodes' leases, on the control leader.
#[derive(Debug, Default)]
pub struct Granter {
    /// The renewals for the next report.
    pub grants: Grants,
    round: Option<Round>,
    next_at: u64,
}

/// Renewals that wait for a majority to confirm the leadership.
#[derive(Debug)]
struct Round {
    context: u64,
    clocks: BTreeMap<u64, u64>,
}

impl Granter {
    /// Begins a round if one is due. `confirm` asks a majority to confirm the leadership, and returns a context.
    pub fn renew(&mut self, peers: &Peers, now: u64, confirm: impl FnOnce() -> Option<u64>) {
        if self.round.is_some() || now < self.next_at {
            return;
        }
        self.next_at = now + ROUND_MS;
        if let Some(context) = confirm() {
            let clocks = peers.up().map(|(_, peer)| (peer.process, peer.report.clock)).collect();
            self.round = Some(Round { context, clocks });
        }
    }

    /// Takes a confirmation. Returns whether it ends the round.
    pub fn confirmed(&mut self, context: u64, index: u64) -> bool {
        let Some(round) = self.round.take_if(|round| round.context == context) else { return false };
        self.grants = Grants { index, clocks: round.clocks };
        true
    }
}
