//! The status report that each node sends to the others, several times a second.
//!
//! It covers the node's replicas of Raft groups and of spools, which store queues. A spool's primary, epoch and LSN
//! correspond to Raft's leader, term and log index.

use crate::health::Health;
use crate::history::Point;
use highwater_base::codec::DecodeError;
use highwater_base::{Millis, wire};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Identifies one replica of one partition: the node in the low 16 bits, random bits above.
///
/// The replicas that a single node starts with have no random bits, so their ID is the node's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicaId(pub u64);

impl ReplicaId {
    /// The largest node ID.
    pub const NODE_MAX: u64 = 0xffff;

    /// A new ID on `node`.
    #[must_use]
    pub fn new(node: u64, random: u64) -> Self {
        Self((random | 1) << 16 | node)
    }

    /// The node that holds the replica.
    #[must_use]
    pub fn node(self) -> u64 {
        self.0 & Self::NODE_MAX
    }
}

/// The state of one replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// Which replica.
    pub id: ReplicaId,
    /// Its Raft term, or the epoch it has durably promised.
    pub term: u64,
    /// Whether it is the leader or primary of that term.
    pub leads: bool,
    /// Whether it takes requests.
    pub serves: bool,
    /// The highest index known to be committed.
    pub commit: u64,
    /// The highest index applied.
    pub applied: u64,
    /// The end of its durable WAL frames. Never decreases unless its disk is rolled back.
    pub position: u64,
    /// That position when the process opened the replica.
    pub position_at_open: u64,
    /// The voters, as it knows them.
    pub voters: Vec<ReplicaId>,
    /// Members that do not vote.
    pub learners: Vec<ReplicaId>,
    /// Whether corruption was found in its data files.
    pub corrupt: bool,
    /// A spool replica's last epoch and LSN, once its promise of `term` and its whole log are durable.
    pub sealed: Option<(u64, u64)>,
    /// The LSN that each other replica has confirmed to a primary.
    pub confirmed: BTreeMap<ReplicaId, u64>,
    /// The replica to which a primary is ready to hand over.
    pub successor: Option<ReplicaId>,
    /// On a primary: the replicas being removed that no acknowledged write depends on any more.
    pub dispensable: Vec<ReplicaId>,
    /// Fields of protocol version 3.
    #[serde(skip)]
    pub v3: ReplicaReportV3,
    /// Since protocol version 4: a primary has every acknowledged write on this many other replicas, and keeps it so
    /// for the rest of its epoch. Only while the spool has a pending `numSync`.
    #[serde(skip)]
    pub raised_sync: Option<usize>,
    /// Since protocol version 6: whether the node of a PDS replica could serve it. `None` if the PDS is disabled there.
    #[serde(skip)]
    pub hosts: Option<bool>,
}

/// What protocol version 3 adds to a [`ReplicaReport`]. The default for an older peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReportV3 {
    /// Checksums of its history, its last applied entry last.
    pub history: Vec<Point>,
    /// The replicas whose history differs from its own.
    pub conflicts: Vec<ReplicaId>,
}

impl ReplicaReport {
    /// Voters and learners.
    pub fn members(&self) -> impl Iterator<Item = ReplicaId> {
        self.voters.iter().chain(&self.learners).copied()
    }
}

/// The state of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The sender's monotonic clock, in milliseconds.
    pub clock: u64,
    /// Where peers reach it.
    pub peer_address: String,
    /// It is shutting down or impaired, and should not be given leadership.
    pub yielding: bool,
    /// Its open replicas, by partition number.
    pub replicas: BTreeMap<u32, ReplicaReport>,
    /// Replicas of other nodes that came back with less than they had: process ID, partition and replica.
    pub rolled_back: Vec<(u64, u32, ReplicaId)>,
    /// From the control leader: the latest lease renewals.
    pub grants: Grants,
    /// Fields of protocol version 3.
    #[serde(skip)]
    pub v3: NodeReportV3,
    /// Since protocol version 7: the last control entry that it applied which can take a permission away, or 0.
    #[serde(skip)]
    pub last_revocation: u64,
    /// Since protocol version 7: its problems that the rest of the report does not show.
    #[serde(skip)]
    pub problems: Vec<ReportedProblem>,
    /// Since protocol version 9: the partitions whose replicas it has on disk and is still loading after its start.
    #[serde(skip)]
    pub loading: BTreeSet<u32>,
}

/// A problem that only the affected node can see.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedProblem {
    /// Its kind.
    pub code: String,
    /// What it affects.
    pub scope: String,
    /// A description for an operator.
    pub message: String,
}

/// What protocol version 3 adds to a [`NodeReport`]. The default for an older peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReportV3 {
    /// The newest protocol version that the node supports.
    pub version: u16,
    /// Its clocks, disk and links.
    pub health: Option<Health>,
    /// How many diverged replicas it has saved in `divergent/`.
    pub divergent_copies: u32,
}

impl NodeReport {
    /// Whether it differs from an earlier report only in its clocks and lease renewals.
    #[must_use]
    pub fn repeats(&self, earlier: &Self) -> bool {
        let timeless = |report: &Self| {
            let health = report.v3.health.clone()?;
            let health = Health { system_time: Millis(0), time: health.time.and(Some(Millis(0))), ..health };
            Some((health, report.v3.version, report.yielding, report.last_revocation, report.grants.index))
        };
        self.replicas == earlier.replicas
            && self.loading == earlier.loading
            && self.peer_address == earlier.peer_address
            && self.rolled_back == earlier.rolled_back
            && timeless(self) == timeless(earlier)
    }

    /// Encodes the fields of version 3, which the report's own encoding omits, after `prefix`.
    #[must_use]
    pub fn encode_v3(&self, prefix: &[u8]) -> Vec<u8> {
        let replicas = Vec::from_iter(self.replicas.values().map(|replica| &replica.v3));
        wire::encode(prefix, &(&self.v3, replicas))
    }

    /// Encodes the fields of version 4 after `prefix`, which ends with those of version 3.
    #[must_use]
    pub fn encode_v4(&self, prefix: &[u8]) -> Vec<u8> {
        let raised = self.replicas.iter().filter_map(|(partition, replica)| Some((*partition, replica.raised_sync?)));
        wire::encode(prefix, &raised.collect::<BTreeMap<_, _>>())
    }

    fn decode_v4(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        let (raised, rest): (BTreeMap<u32, usize>, _) = wire::decode_prefix(bytes)?;
        for (partition, sync) in raised {
            let replica = self.replicas.get_mut(&partition).ok_or(DecodeError::Invalid("partition"))?;
            replica.raised_sync = Some(sync);
        }
        if rest.is_empty() { Ok(()) } else { self.decode_v6(rest) }
    }

    /// Encodes the fields of version 6 after `prefix`, which ends with those of version 4.
    #[must_use]
    pub fn encode_v6(&self, prefix: &[u8]) -> Vec<u8> {
        let hosts = self.replicas.iter().filter_map(|(partition, replica)| Some((*partition, replica.hosts?)));
        wire::encode(prefix, &hosts.collect::<BTreeMap<_, _>>())
    }

    fn decode_v6(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        let (hosts, rest): (BTreeMap<u32, bool>, _) = wire::decode_prefix(bytes)?;
        for (partition, hosts) in hosts {
            let replica = self.replicas.get_mut(&partition).ok_or(DecodeError::Invalid("partition"))?;
            replica.hosts = Some(hosts);
        }
        if rest.is_empty() { Ok(()) } else { self.decode_v7(rest) }
    }

    /// Encodes the fields of version 7 after `prefix`, which ends with those of version 6.
    #[must_use]
    pub fn encode_v7(&self, prefix: &[u8]) -> Vec<u8> {
        wire::encode(prefix, &(self.last_revocation, &self.problems))
    }

    fn decode_v7(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        let (fields, rest) = wire::decode_prefix(bytes)?;
        (self.last_revocation, self.problems) = fields;
        if !rest.is_empty() {
            self.loading = wire::decode(rest)?;
        }
        Ok(())
    }

    /// Encodes the field of version 9, unless it is empty, after `prefix`, which ends with those of version 7.
    #[must_use]
    pub fn encode_v9(&self, prefix: Vec<u8>) -> Vec<u8> {
        if self.loading.is_empty() { prefix } else { wire::encode(&prefix, &self.loading) }
    }

    /// Reads what [`Self::encode_v3`] wrote, and the fields of later versions if they follow.
    /// # Errors
    /// The decoder's, or `Invalid` if the fields belong to another report.
    pub fn decode_v3(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        let ((node, replicas), rest) = wire::decode_prefix::<(NodeReportV3, Vec<ReplicaReportV3>)>(bytes)?;
        if replicas.len() != self.replicas.len() {
            return Err(DecodeError::Invalid("replica count"));
        }
        self.v3 = node;
        for (replica, v3) in self.replicas.values_mut().zip(replicas) {
            replica.v3 = v3;
        }
        if rest.is_empty() { Ok(()) } else { self.decode_v4(rest) }
    }
}

/// Lease renewals that a majority of the control group has confirmed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grants {
    /// A node uses its renewal only after it has applied this control entry, and so knows of every election before.
    pub index: u64,
    /// For each process, the `clock` of the report from which its lease runs.
    pub clocks: BTreeMap<u64, u64>,
}
