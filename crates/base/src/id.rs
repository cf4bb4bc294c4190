//! Identifiers of nodes, Raft groups and WAL owners.
//!
//! A WAL frame's *owner* is the log that it belongs to: a Raft group, the control group (keys and accounts), the PDS,
//! or a spool (a replicated log that stores queues).

use std::fmt;

/// A node of a cluster; whole numbers from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

/// A Raft group of a cluster; numbered from 0, their count fixed when the cluster is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u32);

/// The owner of a WAL frame: its kind in the top byte, and its number in the rest.
///
/// The encoding is part of the WAL format (`docs/formats/wal.md`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OwnerId(pub u64);

impl OwnerId {
    const GROUP: u64 = 1 << 56;
    const SPOOL: u64 = 4 << 56;

    /// The control group.
    pub const CONTROL: Self = Self(2 << 56);

    /// The PDS, which has its own WAL and store.
    pub const PDS: Self = Self(3 << 56);

    /// The owner ID of a Raft group.
    #[must_use]
    pub fn group(group: GroupId) -> Self {
        Self(Self::GROUP | u64::from(group.0))
    }

    /// The owner ID of this node's replica of a spool.
    #[must_use]
    pub fn spool(number: u32) -> Self {
        Self(Self::SPOOL | u64::from(number))
    }

    /// The spool number, if this owner is a spool.
    #[must_use]
    pub fn as_spool(self) -> Option<u32> {
        u32::try_from(self.0 ^ Self::SPOOL).ok()
    }

    /// The group ID, if this owner is a Raft group.
    #[must_use]
    pub fn as_group(self) -> Option<GroupId> {
        (self.0 & (0xff << 56) == Self::GROUP)
            .then(|| u32::try_from(self.0 & !(0xff << 56)).ok().map(GroupId))
            .flatten()
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "g{}", self.0)
    }
}

impl fmt::Display for OwnerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.as_group() {
            Some(group) => group.fmt(f),
            None if *self == Self::CONTROL => f.write_str("control"),
            None if *self == Self::PDS => f.write_str("pds"),
            None => match self.as_spool() {
                Some(spool) => write!(f, "s{spool}"),
                None => write!(f, "owner-{:016x}", self.0),
            },
        }
    }
}
