//! Identifies a partition: one replicated log, which is a stream group, the control group, a spool (of queues) or the
//! PDS.
//!
//! Packets, reports and errors name a partition by a number: stream groups come first, then the control group, then the
//! spools. The PDS has a fixed number above them all. Only this module knows that order.

use highwater_base::{GroupId, OwnerId};
use serde::{Deserialize, Serialize};

/// The number of the PDS. Between nodes, its lower 31 bits hold the replica's lineage.
const PDS: u32 = 1 << 31;

/// A replicated log with its store and its service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartitionId {
    /// A Raft group of streams.
    Streams(u32),
    /// The control group.
    Control,
    /// A spool, by its number, which starts at 1.
    Spool(u32),
    /// The Raft group of the PDS.
    Pds,
}

impl PartitionId {
    /// The partition with this number, in a cluster of `groups` stream groups.
    #[must_use]
    pub fn from_number(number: u32, groups: u32) -> Self {
        match number.checked_sub(groups) {
            _ if number == PDS => Self::Pds,
            None => Self::Streams(number),
            Some(0) => Self::Control,
            Some(spool) => Self::Spool(spool),
        }
    }

    /// Its number in a cluster of `groups` stream groups.
    #[must_use]
    pub fn number(self, groups: u32) -> u32 {
        match self {
            Self::Streams(group) => group,
            Self::Control => groups,
            Self::Spool(spool) => groups.saturating_add(spool),
            Self::Pds => PDS,
        }
    }

    /// The partitions that every cluster has: the stream groups, then the control group.
    pub fn permanent(groups: u32) -> impl DoubleEndedIterator<Item = Self> {
        (0..groups).map(Self::Streams).chain([Self::Control])
    }

    /// The partition that owns these WAL frames, if any does.
    #[must_use]
    pub fn from_owner(owner: OwnerId) -> Option<Self> {
        if owner == OwnerId::CONTROL {
            return Some(Self::Control);
        }
        if owner == OwnerId::PDS {
            return Some(Self::Pds);
        }
        let streams = owner.as_group().map(|group| Self::Streams(group.0));
        streams.or(owner.as_spool().map(Self::Spool))
    }

    /// The owner of its WAL frames and data files. Its text is the name of the partition's directory.
    #[must_use]
    pub fn owner(self) -> OwnerId {
        match self {
            Self::Streams(group) => OwnerId::group(GroupId(group)),
            Self::Control => OwnerId::CONTROL,
            Self::Spool(spool) => OwnerId::spool(spool),
            Self::Pds => OwnerId::PDS,
        }
    }

    /// The partition with this name, such as `g3`, `control` or `s1`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let id = match name.split_at_checked(1)? {
            ("g", group) => Self::Streams(group.parse().ok()?),
            ("s", spool) => Self::Spool(spool.parse().ok()?),
            ("p", _) => Self::Pds,
            _ => Self::Control,
        };
        (id.owner().to_string() == name).then_some(id)
    }

    /// Its spool number, if it is a spool.
    #[must_use]
    pub fn as_spool(self) -> Option<u32> {
        if let Self::Spool(spool) = self { Some(spool) } else { None }
    }

    /// Whether it is a spool, which is replicated by primary-copy and not by Raft.
    #[must_use]
    pub fn is_spool(self) -> bool {
        matches!(self, Self::Spool(_))
    }

    /// Whether it is a stream group.
    #[must_use]
    pub fn is_streams(self) -> bool {
        matches!(self, Self::Streams(_))
    }
}

/// One continuous history of the PDS. A restore begins another, whose replicas must never talk to those of the last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage(u32);

impl Lineage {
    /// The lineage of a PDS that has not served yet, and of a cluster that does not replicate its PDS.
    pub const NONE: Self = Self(0);

    /// A new lineage, from random bits.
    #[must_use]
    pub fn new(random: u64) -> Self {
        Self(1 + (random % u64::from(PDS - 2)) as u32)
    }

    /// The number by which nodes name the PDS partition of this lineage to each other.
    #[must_use]
    pub fn wire_number(self) -> u32 {
        PDS | self.0
    }

    /// The local number for one that a peer sent. `None` for the PDS of another lineage.
    #[must_use]
    pub fn local_number(self, wire_number: u32) -> Option<u32> {
        if wire_number < PDS {
            return Some(wire_number);
        }
        (self != Self::NONE && wire_number == self.wire_number()).then_some(PDS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_pds_of_the_same_lineage_is_heard() {
        let (own, other) = (Lineage::new(1), Lineage::new(u64::MAX));
        assert_eq!(own.local_number(own.wire_number()), Some(PartitionId::Pds.number(16)));
        assert_eq!(own.local_number(other.wire_number()), None);
        assert_eq!(Lineage::NONE.local_number(Lineage::NONE.wire_number()), None);
        assert_eq!(own.local_number(17), Some(17));
    }

    /// Numbers are on the wire and names are on disk, so neither may change.
    #[test]
    fn numbers_and_names_are_stable() {
        let known = [
            (PartitionId::Streams(0), 0, "g0"),
            (PartitionId::Streams(15), 15, "g15"),
            (PartitionId::Control, 16, "control"),
            (PartitionId::Spool(1), 17, "s1"),
            (PartitionId::Pds, 1 << 31, "pds"),
        ];
        for (id, number, name) in known {
            assert_eq!(id.number(16), number);
            assert_eq!(id.owner().to_string(), name);
            assert_eq!(PartitionId::from_number(number, 16), id);
            assert_eq!(PartitionId::from_name(name), Some(id));
            assert_eq!(PartitionId::from_owner(id.owner()), Some(id));
        }
        for name in ["", "g", "g01", "s+1", "lost+found", "control.1"] {
            assert_eq!(PartitionId::from_name(name), None, "{name}");
        }
    }
}
