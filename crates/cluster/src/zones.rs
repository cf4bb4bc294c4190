//! Failure domains. Placement keeps the replicas of a partition in different zones where it can.

use crate::rejection::Rejection;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const NAME_BYTES_MAX: usize = 64;

/// The zone of each node that has one. A node without a zone shares it with no other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zones(BTreeMap<u64, String>);

/// Checks a zone's name. An empty one means no zone.
/// # Errors
/// `Invalid`.
pub fn check_name(zone: &str) -> Result<(), Rejection> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    if zone.len() <= NAME_BYTES_MAX && zone.bytes().all(allowed) {
        return Ok(());
    }
    Err(Rejection::Invalid(format!(
        "a zone's name has at most {NAME_BYTES_MAX} letters, digits, dots, underscores and hyphens"
    )))
}

impl Zones {
    /// A node's zone.
    #[must_use]
    pub fn get(&self, node: u64) -> Option<&str> {
        self.0.get(&node).map(String::as_str)
    }

    pub(crate) fn set(&mut self, node: u64, zone: String) {
        if zone.is_empty() {
            self.0.remove(&node);
        } else {
            self.0.insert(node, zone);
        }
    }

    /// How many other nodes of `group` are in the zone of `node`.
    #[must_use]
    pub fn shared(&self, node: u64, group: &[u64]) -> usize {
        let Some(zone) = self.get(node) else { return 0 };
        group.iter().filter(|other| **other != node && self.get(**other) == Some(zone)).count()
    }

    /// Adds candidates to `chosen` until it has `count` nodes: from the least used zone first, and otherwise in order.
    pub(crate) fn fill(&self, chosen: &mut Vec<u64>, candidates: &[u64], count: usize) {
        while chosen.len() < count {
            let unused = candidates.iter().copied().filter(|node| !chosen.contains(node));
            let Some(node) = unused.min_by_key(|node| self.shared(*node, chosen)) else { return };
            chosen.push(node);
        }
    }
}
