//! The problems of copies of members, and of members that are not where they are expected.

use super::kind;
use super::list::{List, node_scope};

const SEE_COPIES: &str = "see docs/operations/staging.md";

/// A disagreement about which machine is a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum IdentityFault {
    /// Another node has heard this one beside the member that it claims to be, or knows of writes that it lacks.
    IsCopy { found_by: u64, original: String },
    /// A copy of a member connects to this node, and gives this address as its own.
    CopyRejected { node: u64, address: String },
    /// A member connects from a new address, which this node has not accepted.
    MoveUnconfirmed { node: u64, address: String, is_declared: bool },
    /// A member connects, and does not respond at its address.
    Unreachable { node: u64, address: String },
    /// Another member has not accepted this node's new address.
    ExpectedElsewhere { by: u64, address: String },
    /// A member is not found at any entry of `peers`, which lacks its last known address.
    Unlisted { node: u64, address: String },
    /// A server responds at a member's address, and the handshake fails with this error.
    Mismatch { node: u64, error: String },
}

/// A fault is an outage on a node that is not ready, and a warning on one that serves in spite of it.
pub(super) fn add_problems(own: u64, faults: &[IdentityFault], is_unready: bool, list: &mut List) {
    let unaccepted = if is_unready { &kind::NODE_NOT_ACCEPTED } else { &kind::ADDRESS_UNKNOWN };
    for fault in faults {
        match fault {
            IdentityFault::IsCopy { found_by, original } => {
                let message = format!(
                    "this node is a copy of node {own}, which node {found_by} has heard at {original}. Stop it, or \
                     give it no address of the original cluster. If that node is gone for good, stop this one and run \
                     `highwater mark-restored --data` on its directory; {SEE_COPIES}"
                );
                list.add(if is_unready { unaccepted } else { &kind::IDENTITY_CONFLICT }, node_scope(own), message);
            }
            IdentityFault::CopyRejected { node, address } => {
                let message = format!(
                    "a copy of node {node} connects with the peer address {address}, and is rejected. Stop it; {SEE_COPIES}"
                );
                list.add(&kind::IDENTITY_CONFLICT, format!("copy of node {node}"), message);
            }
            IdentityFault::MoveUnconfirmed { node, address, is_declared } => {
                let remedy = if *is_declared {
                    "put that address into `peers` here, and restart".to_owned()
                } else {
                    format!(
                        "stop this node, and run `highwater cluster set-address --data` with its own `--peer-address` \
                         and `--peer {node}={address}`"
                    )
                };
                let message = format!(
                    "node {node} connects from the new address {address}, and may be a copy. If it has moved, {remedy}"
                );
                list.add(unaccepted, node_scope(*node), message);
            }
            IdentityFault::Unreachable { node, address } => {
                let message = format!("node {node} does not hear node {own}, which cannot reach it at {address}");
                list.add(&kind::LINK_BROKEN, format!("link from node {own} to node {node}"), message);
            }
            IdentityFault::ExpectedElsewhere { by, address } => {
                let message = format!(
                    "node {by} expects this node at {address}. If that lasts, give node {by} the new address, in `peers` \
                     or with `highwater cluster set-address --peer`"
                );
                list.add(unaccepted, node_scope(own), message);
            }
            IdentityFault::Mismatch { node, error } => list.add(unaccepted, format!("link to node {node}"), error),
            IdentityFault::Unlisted { node, address } => {
                let message = format!(
                    "node {node} is at none of the addresses in `peers`, which lacks its last address {address}. Start \
                     it, or correct `peers`"
                );
                list.add(unaccepted, node_scope(*node), message);
            }
        }
    }
}
