//! Tenants, among which a standard queue shares its workers: each group, and the messages without one.

use crate::hashing::{hash, hash_words};

/// A subqueue's number is its tenant's, plus twice its priority, plus 1 for returned messages.
pub(crate) const SUBQUEUES_PER_TENANT: u64 = 32;

/// The number of a tenant's first subqueue: 59 bits of the hash of its name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tenant(pub u64);

impl Tenant {
    pub const UNGROUPED: Self = Self(0);

    pub fn named(group: &str) -> Self {
        let [word, _] = hash_words(&hash(group.as_bytes()));
        Self::of_subqueue(word)
    }

    pub fn of_subqueue(number: u64) -> Self {
        Self(number - number % SUBQUEUES_PER_TENANT)
    }
}
