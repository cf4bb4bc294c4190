//! What the roster has to tell the operator.

use super::Roster;
use crate::problems::IdentityFault;

/// How long a claimant must keep connecting before it is reported. A start or a move takes less.
const REPORT_MS: u64 = 5_000;

impl Roster {
    pub fn faults(&self) -> Vec<IdentityFault> {
        let mut faults = Vec::new();
        if let Some(marker) = &self.marker {
            faults.push(IdentityFault::IsCopy { found_by: marker.found_by, original: marker.original.clone() });
        }
        for ((node, _), claimant) in &self.claimants {
            let (node, address) = (*node, claimant.address.clone());
            let has_lasted = claimant.last_at >= claimant.first_at + REPORT_MS;
            if claimant.has_overlapped || claimant.claim.is_copy && has_lasted {
                faults.push(IdentityFault::CopyRejected { node, address });
            } else if has_lasted && (self.addresses.get(&node) == Some(&address) || self.listed.contains(&address)) {
                faults.extend((!self.up.contains(&node)).then_some(IdentityFault::Unreachable { node, address }));
            } else if has_lasted {
                faults.push(IdentityFault::MoveUnconfirmed { node, address, is_declared: !self.listed.is_empty() });
            }
        }
        let expected =
            self.expected_elsewhere.iter().filter(|(node, _)| self.marker.is_none() && !self.up.contains(node));
        faults.extend(
            expected.map(|(by, address)| IdentityFault::ExpectedElsewhere { by: *by, address: address.clone() }),
        );
        let unlisted = self.addresses.iter().filter(|(node, _)| self.unlisted.contains(node));
        faults
            .extend(unlisted.map(|(node, address)| IdentityFault::Unlisted { node: *node, address: address.clone() }));
        faults
    }
}
