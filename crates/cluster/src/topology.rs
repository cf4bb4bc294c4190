//! The nodes of a cluster and the placement of its groups: a state machine of the control group.

mod invariants;

use crate::partition::{Lineage, PartitionId};
use crate::peers::Peers;
use crate::placement::{REPLICAS, rebalance};
use crate::rejection::Rejection;
use crate::report::ReplicaId;
use crate::spool::{SpoolChange, Spools};
use crate::version::{NEWEST, OLDEST, V3, V4, V6, V7};
use crate::zones::{self, Zones};
use highwater_base::codec::DecodeError;
use highwater_base::wire;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The limit on a cluster's nodes. Each node connects to every other.
pub const NODES_MAX: usize = 32;

/// The format version, with a high bit that distinguishes these records from commands about keys and accounts.
pub const TAG: [u8; 2] = 0x8001_u16.to_le_bytes();

/// The tag of a stored topology that includes [`TopologyV3`].
const TAG_V3: [u8; 2] = 0x8002_u16.to_le_bytes();

/// The tag of a stored topology that also has the lineage of the PDS.
const TAG_V6: [u8; 2] = 0x8003_u16.to_le_bytes();

/// The tag of a stored topology that also has the numbers of queues and [`TopologyV7`].
const TAG_V7: [u8; 2] = 0x8004_u16.to_le_bytes();

/// A node's part in the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It holds replicas.
    #[default]
    Active,
    /// Its replicas are moving to other nodes.
    Draining,
    /// It holds nothing and may be shut down. Its ID is never reused.
    Removed,
}

/// One node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Where peers reach it, as `host:port`.
    pub peer_address: String,
    /// Where clients reach it; may be empty.
    pub url: String,
    /// A witness votes in the control group and holds no streams or spools.
    pub witness: bool,
    /// Its part in the cluster.
    pub state: NodeState,
}

/// A change to the topology.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Makes a single node the first member of a cluster.
    Init {
        /// Its ID.
        id: u64,
        /// The node.
        node: Node,
        /// The number of stream groups.
        groups: u32,
    },
    /// Adds a node. Repeating it returns the same ID.
    Join(Node),
    /// Gives an existing ID to a new machine or an empty disk.
    Replace(u64, Node),
    /// Moves every replica off a node.
    Drain {
        /// The node.
        id: u64,
        /// Accept fewer replicas than are wanted.
        force: bool,
    },
    /// Records that a draining node holds nothing.
    Drained(u64),
    /// Changes a spool or a queue's assignment to one.
    Spool(SpoolChange),
    /// Records that every member supports this protocol version. It cannot be undone.
    RaiseVersion(u16),
    /// Sets a node's zone; an empty name removes it. A single node may set its own before `Init`.
    SetZone(u64, String),
    /// Sets after how many milliseconds the replicas of a node that is down move to other nodes. `None` is never.
    SetReplaceAfter(Option<u64>),
    /// Records that a node has been down for that long, or that it is back.
    SetAbsent(u64, bool),
    /// Lets a single node confirm writes to every spool, until the spool has enough replicas again.
    AcceptSingleCopy,
    /// Returns a draining node to service.
    CancelDrain(u64),
    /// Creates a spool or a queue, unless its account already has this many.
    SpoolWithin(SpoolChange, u64),
    /// Raises the `numReplicas` of a default spool.
    GrowSpool {
        /// The spool.
        number: u32,
        /// Its new `numReplicas`.
        replicas: usize,
        /// The nodes that are up, which get the new replicas.
        running: Vec<u64>,
    },
    /// Records that every acknowledged write of a spool is on its primary and `sync` other replicas.
    RaiseSync {
        /// The spool.
        number: u32,
        /// The epoch whose primary reported it.
        epoch: u64,
        /// Its new `numSync`.
        sync: usize,
    },
    /// Makes the cluster replicate one lineage (continuous history) of the PDS. Replicas of any other are given up.
    SetPds {
        /// The lineage.
        lineage: Lineage,
        /// The expected current lineage, so that a repeat of this change cannot undo a later one.
        replaces: Lineage,
    },
    /// As `Replace`, and locks out the machine that had the ID. The result is the node's new generation.
    Supersede(u64, Node),
    /// Sets how many replicas each group has: 3 or 5.
    SetReplicas(usize),
}

impl Change {
    /// The protocol version that every node must support before this is proposed.
    #[must_use]
    pub fn version(&self) -> u16 {
        match self {
            Self::Spool(SpoolChange::Assign { .. }) | Self::SpoolWithin(SpoolChange::Assign { .. }, _) => V7,
            Self::Init { .. }
            | Self::Join(_)
            | Self::Replace(..)
            | Self::Drain { .. }
            | Self::Drained(_)
            | Self::Spool(_) => OLDEST,
            Self::SpoolWithin(..) | Self::GrowSpool { .. } | Self::RaiseSync { .. } => V4,
            Self::SetPds { .. } => V6,
            Self::Supersede(..) | Self::SetReplicas(_) => V7,
            _ => V3,
        }
    }
}

/// The nodes that should hold a partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Placement {
    /// Voters; the first is the preferred leader.
    pub voters: Vec<u64>,
    /// Nodes that only receive the log.
    pub learners: Vec<u64>,
}

impl Placement {
    /// Voters and learners.
    pub fn nodes(&self) -> impl Iterator<Item = u64> {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// Whether a node should hold a replica.
    #[must_use]
    pub fn contains(&self, node: u64) -> bool {
        self.nodes().any(|other| other == node)
    }

    /// Whether these are exactly the voters and learners, one on each node. A voter that has yet to leave raises the
    /// quorum, so the partition may not survive the failures that its placement allows.
    #[must_use]
    pub fn is_met_by(&self, voters: &[ReplicaId], learners: &[ReplicaId]) -> bool {
        let fills = |nodes: &[u64], replicas: &[ReplicaId]| {
            replicas.len() == nodes.len() && nodes.iter().all(|node| replicas.iter().any(|id| id.node() == *node))
        };
        fills(&self.voters, voters) && fills(&self.learners, learners)
    }
}

/// The replicated cluster metadata. A single node has no entry in `nodes`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// Every node that ever joined.
    pub nodes: BTreeMap<u64, Node>,
    /// The nodes of each stream group.
    pub groups: Vec<Vec<u64>>,
    /// The node that creates the PDS, and holds its only replica until [`Self::pds`] is set.
    pub pds_node: u64,
    /// Spools and their queues.
    pub spools: Spools,
    /// Fields of protocol version 3.
    #[serde(skip)]
    pub v3: TopologyV3,
    /// The lineage of the replicated PDS. Since protocol version 6.
    #[serde(skip)]
    pub pds: Lineage,
    /// Fields of protocol version 7.
    #[serde(skip)]
    pub v7: TopologyV7,
}

/// What protocol version 7 adds to the [`Topology`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologyV7 {
    /// The replicas of each group; 0 for the default.
    pub replicas: usize,
    /// How often each node ID was given to another machine or disk.
    pub generations: BTreeMap<u64, u64>,
}

/// What protocol version 3 adds to the [`Topology`]. It stays at its default until every node supports that version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologyV3 {
    /// The protocol version that every member supports; 0 until it is first raised.
    pub version: u16,
    /// The nodes' zones.
    pub zones: Zones,
    /// Milliseconds for which a node may be down before its replicas move.
    pub replace_after_ms: Option<u64>,
    /// Nodes that have been down for longer. They take no replicas until they return.
    pub absent: BTreeSet<u64>,
    /// The `numSync` that a spool gets once enough replicas hold its writes: after growth, or after it accepted a
    /// single replica.
    pub suspended_sync: BTreeMap<u32, usize>,
}

/// Decodes a [`Topology`] or a [`Change`] that was encoded after [`TAG`].
/// # Errors
/// `Version` for another tag, or the decoder's.
pub fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    match bytes.split_first_chunk().ok_or(DecodeError::Short)? {
        (&TAG, rest) => wire::decode(rest),
        (other, _) => Err(DecodeError::Version(u16::from_le_bytes(*other))),
    }
}

impl Topology {
    /// What a member assumes until its control replica is open.
    #[must_use]
    pub fn unknown() -> Self {
        let mut topology = Self::default();
        topology.v3.version = OLDEST;
        topology
    }

    /// The stored form, in the oldest format that holds it.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        if !self.spools.queue_numbers.is_empty() || self.v7 != TopologyV7::default() {
            wire::encode(&TAG_V7, &(self, &self.v3, self.pds, &self.spools.queue_numbers, &self.v7))
        } else if self.pds != Lineage::NONE {
            wire::encode(&TAG_V6, &(self, &self.v3, self.pds))
        } else if self.v3 == TopologyV3::default() {
            wire::encode(&TAG, self)
        } else {
            wire::encode(&TAG_V3, &(self, &self.v3))
        }
    }

    /// Reads the stored form.
    /// # Errors
    /// As [`decode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if let Some(rest) = bytes.strip_prefix(&TAG_V7) {
            let (mut topology, v3, pds, queue_numbers, v7): (Self, TopologyV3, Lineage, _, _) = wire::decode(rest)?;
            topology.spools.queue_numbers = queue_numbers;
            return Ok(Self { v3, pds, v7, ..topology });
        }
        if let Some(rest) = bytes.strip_prefix(&TAG_V6) {
            let (topology, v3, pds): (Self, TopologyV3, Lineage) = wire::decode(rest)?;
            return Ok(Self { v3, pds, ..topology });
        }
        let Some(rest) = bytes.strip_prefix(&TAG_V3) else { return decode(bytes) };
        let (topology, v3): (Self, TopologyV3) = wire::decode(rest)?;
        Ok(Self { v3, ..topology })
    }

    /// The protocol version that every node supports, whether it is up or not.
    #[must_use]
    pub fn version(&self) -> u16 {
        let single_node = self.nodes.is_empty() && self.v3.version == 0;
        if single_node { NEWEST } else { self.v3.version.max(OLDEST) }
    }

    /// Whether records and stored fields of a protocol version may be used.
    #[must_use]
    pub fn supports(&self, version: u16) -> bool {
        version <= self.version()
    }

    /// The change that ends a rolling upgrade, once every member is up and runs this release or a later one.
    #[must_use]
    pub fn upgrade(&self, peers: &Peers) -> Option<Change> {
        let due = !self.supports(NEWEST) && self.members().all(|(id, _)| peers.supports(id, NEWEST));
        due.then_some(Change::RaiseVersion(NEWEST))
    }

    /// Applies a change and returns the ID of what it changed.
    /// # Errors
    /// [`Rejection`].
    pub fn apply(&mut self, change: Change) -> Result<u64, Rejection> {
        let id = match change {
            Change::Init { id, node, groups } => {
                check_node(&node)?;
                self.nodes = [(id, node)].into();
                self.pds_node = id;
                self.groups = vec![Vec::new(); groups.min(4096) as usize];
                id
            }
            Change::Spool(change) => {
                let number = self.spools.apply(change, &self.data_nodes(), &self.v3.zones)?;
                self.v3.suspended_sync.retain(|number, _| self.spools.by_number.contains_key(number));
                if !self.v3.suspended_sync.is_empty() && self.v3.version < V4 {
                    self.spools.resume_sync(&mut self.v3.suspended_sync);
                }
                return Ok(number);
            }
            Change::SpoolWithin(change, limit) => {
                self.spools.check_account_limit(&change, limit)?;
                return self.apply(Change::Spool(change));
            }
            Change::GrowSpool { number, replicas, running } => {
                self.grow_spool(number, replicas, &running)?;
                return Ok(number.into());
            }
            Change::RaiseSync { number, epoch, sync } => {
                self.raise_sync(number, epoch, sync)?;
                return Ok(number.into());
            }
            Change::SetPds { lineage, replaces } => {
                if self.pds != replaces {
                    return Err(Rejection::Conflict("the cluster has another PDS by now".to_owned()));
                }
                self.pds = lineage;
                return Ok(0);
            }
            Change::AcceptSingleCopy => return self.accept_single_copy(),
            Change::SetReplaceAfter(milliseconds) => {
                self.v3.replace_after_ms = milliseconds;
                return Ok(0);
            }
            Change::SetZone(id, zone) => {
                zones::check_name(&zone)?;
                if self.nodes.is_empty() {
                    self.v3.zones.set(id, zone);
                    return Ok(id);
                }
                self.member(id)?;
                self.v3.zones.set(id, zone);
                id
            }
            Change::SetAbsent(id, absent) => {
                self.member(id)?;
                if absent {
                    self.v3.absent.insert(id);
                } else {
                    self.v3.absent.remove(&id);
                }
                id
            }
            Change::RaiseVersion(version) => {
                self.v3.version = self.v3.version.max(version);
                return Ok(version.into());
            }
            Change::Join(node) => self.join(node)?,
            Change::Replace(id, node) => {
                let Node { witness, state, .. } = *self.member(id)?;
                self.put(id, Node { witness, state, ..node })?
            }
            Change::Supersede(id, node) => {
                self.apply(Change::Replace(id, node))?;
                let generation = self.v7.generations.entry(id).or_default();
                *generation += 1;
                return Ok(*generation);
            }
            Change::SetReplicas(replicas) => self.set_replicas(replicas)?,
            Change::Drain { id, force } => {
                self.begin_drain(id, force)?;
                id
            }
            Change::Drained(id) => {
                let node = self.member(id)?;
                if node.state != NodeState::Draining {
                    return Err(Rejection::Conflict(format!("the drain of node {id} was cancelled")));
                }
                node.state = NodeState::Removed;
                id
            }
            Change::CancelDrain(id) => {
                self.member(id)?.state = NodeState::Active;
                id
            }
        };
        let in_service = |id: &u64| self.nodes.get(id).is_some_and(|node| node.state == NodeState::Active);
        self.v3.absent.retain(in_service);
        let nodes = self.data_nodes();
        let replicas = self.replicas();
        rebalance(&mut self.groups, &nodes, &self.v3.zones, replicas);
        self.spools.place(&nodes, &Vec::from_iter(self.v3.absent.iter().copied()), &self.v3.zones);
        Ok(id)
    }

    /// The replicas of each group, when there are enough nodes.
    #[must_use]
    pub fn replicas(&self) -> usize {
        self.v7.replicas.max(REPLICAS)
    }

    fn set_replicas(&mut self, replicas: usize) -> Result<u64, Rejection> {
        if ![3, 5].contains(&replicas) {
            return Err(Rejection::Invalid("groups have 3 or 5 replicas".to_owned()));
        }
        if self.nodes.is_empty() {
            return Err(Rejection::NotInitialized);
        }
        let nodes = self.data_nodes().len();
        if replicas > self.replicas() && nodes < replicas {
            return Err(Rejection::Conflict(format!(
                "{replicas} replicas need {replicas} data nodes, and the cluster has {nodes}. Join more nodes first"
            )));
        }
        self.v7.replicas = replicas;
        Ok(replicas as u64)
    }

    fn begin_drain(&mut self, id: u64, force: bool) -> Result<(), Rejection> {
        let replicas = self.replicas();
        let left = self.data_nodes().iter().filter(|node| **node != id).count();
        let pending_sync = |number| self.pending_sync(number).filter(|_| self.v3.version >= V4);
        self.spools.check_drain(id, left, force, pending_sync)?;
        let node = self.member(id)?;
        let loses_replicas = !node.witness && node.state == NodeState::Active && left < replicas;
        if left == 0 || loses_replicas && !force {
            return Err(Rejection::Conflict(format!(
                "draining node {id} would leave {left} data nodes, and groups need {replicas}. Join another node \
                 first, or pass --force to keep fewer replicas (at least one)"
            )));
        }
        node.state = NodeState::Draining;
        Ok(())
    }

    fn accept_single_copy(&mut self) -> Result<u64, Rejection> {
        if self.members().filter(|(_, node)| !node.witness).count() > 1 {
            return Err(Rejection::Conflict(
                "this is for a single node, and the cluster has several data nodes".to_owned(),
            ));
        }
        self.spools.suspend_sync(&mut self.v3.suspended_sync);
        Ok(self.v3.suspended_sync.len() as u64)
    }

    /// What remains on `node` alone after a restore or a recovery.
    #[must_use]
    pub fn restored(&self, node: u64) -> Self {
        let mut restored = Self { spools: self.spools.clone(), ..Self::default() };
        restored.spools.restore(node);
        restored.v3.suspended_sync.clone_from(&self.v3.suspended_sync);
        restored
    }

    fn join(&mut self, node: Node) -> Result<u64, Rejection> {
        let last = *self.nodes.keys().last().ok_or(Rejection::NotInitialized)?;
        if let Some((id, _)) = self.members().find(|(_, known)| **known == node) {
            return Ok(id);
        }
        if self.members().count() >= NODES_MAX || last >= ReplicaId::NODE_MAX {
            return Err(Rejection::Conflict(format!("a cluster has at most {NODES_MAX} nodes. Drain one first")));
        }
        self.put(last + 1, node)
    }

    fn put(&mut self, id: u64, node: Node) -> Result<u64, Rejection> {
        check_node(&node)?;
        let address = &node.peer_address;
        if let Some((other, _)) = self.members().find(|(other, known)| *other != id && known.peer_address == *address) {
            return Err(Rejection::Conflict(format!(
                "node {other} already has the peer address {address}. Choose another, or run `highwater cluster \
                 replace {other} --url MEMBER_URL --data DIR --peer-address {address}`"
            )));
        }
        self.nodes.insert(id, node);
        Ok(id)
    }

    fn member(&mut self, id: u64) -> Result<&mut Node, Rejection> {
        if self.nodes.is_empty() {
            return Err(Rejection::NotInitialized);
        }
        self.nodes.get_mut(&id).filter(|node| node.state != NodeState::Removed).ok_or(Rejection::UnknownNode(id))
    }

    /// The partitions that exist, in a cluster of `groups` stream groups. A spool exists once it has replicas.
    pub fn partitions(&self, groups: u32) -> impl Iterator<Item = PartitionId> {
        let spools = self.spools.active().map(|(spool, _)| PartitionId::Spool(spool));
        PartitionId::permanent(groups).chain(spools).chain(self.replicates_pds().then_some(PartitionId::Pds))
    }

    /// Whether the cluster replicates the PDS.
    #[must_use]
    pub fn replicates_pds(&self) -> bool {
        self.pds != Lineage::NONE
    }

    /// Whether no PDS has served in this cluster. Since protocol 6, one is replicated as soon as it starts.
    #[must_use]
    pub fn never_had_pds(&self) -> bool {
        self.supports(V6) && !self.replicates_pds()
    }

    /// The nodes that should hold a partition of a cluster.
    #[must_use]
    pub fn placement(&self, id: PartitionId) -> Placement {
        let voters = match id {
            PartitionId::Streams(group) => self.groups.get(group as usize),
            PartitionId::Control => return self.control_placement(),
            // Use the nodes of the first stream group, which is already spread over zones and follows drains.
            PartitionId::Pds if self.replicates_pds() => self.groups.first(),
            PartitionId::Pds => return Placement { voters: vec![self.pds_node], learners: Vec::new() },
            PartitionId::Spool(spool) => self.spools.by_number.get(&spool).map(|spool| &spool.nodes),
        };
        Placement { voters: voters.cloned().unwrap_or_default(), learners: Vec::new() }
    }

    /// The nodes that were not removed.
    pub fn members(&self) -> impl Iterator<Item = (u64, &Node)> {
        self.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed).map(|(id, node)| (*id, node))
    }

    fn active(&self) -> impl Iterator<Item = (u64, &Node)> {
        self.members().filter(|(id, node)| node.state == NodeState::Active && !self.v3.absent.contains(id))
    }

    /// The nodes that take streams and spools.
    #[must_use]
    pub fn data_nodes(&self) -> Vec<u64> {
        self.active().filter(|(_, node)| !node.witness).map(|(id, _)| id).collect()
    }

    /// Where the control group should be: on every member, with three or five voters.
    #[must_use]
    pub fn control_placement(&self) -> Placement {
        let zones = &self.v3.zones;
        let candidates = Vec::from_iter(self.active().map(|(id, _)| id));
        let mut voters = Vec::new();
        zones.fill(&mut voters, &candidates, if candidates.len() >= 5 { 5 } else { 3 });
        // Five voters are no gain if one zone then has a majority, unless the operator has asked for five.
        let is_spread =
            |voters: &[u64]| voters.iter().all(|node| 2 * (zones.shared(*node, voters) + 1) <= voters.len());
        if voters.len() == 5
            && self.replicas() == 3
            && self.supports(V7)
            && !is_spread(&voters)
            && is_spread(&voters[..3])
        {
            voters.truncate(3);
        }
        let learners = self.members().map(|(id, _)| id).filter(|id| !voters.contains(id)).collect();
        Placement { voters, learners }
    }
}

/// Checks a node's addresses.
/// # Errors
/// `Invalid`.
pub fn check_node(node: &Node) -> Result<(), Rejection> {
    let address = &node.peer_address;
    let plain = |text: &str| text.len() <= 255 && text.bytes().all(|byte| byte.is_ascii_graphic());
    let reachable = address.rsplit_once(':').is_some_and(|(host, port)| {
        !matches!(host, "" | "0.0.0.0" | "[::]")
            && !host.contains('/')
            && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    if !plain(address) || !reachable {
        let expected =
            "the peer address must be a host:port that the other nodes can reach, such as node1.example.com:4439";
        return Err(Rejection::Invalid(expected.to_owned()));
    }
    if plain(&node.url) {
        Ok(())
    } else {
        Err(Rejection::Invalid("a node's URL is at most 255 ASCII characters".into()))
    }
}

#[cfg(test)]
mod tests;
