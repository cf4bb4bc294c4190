//! Cluster metadata and the decisions made from it.
//!
//! # Purpose
//! Says which nodes exist, which of them hold each partition, which are alive, and what a leader does next to bring
//! its group to that placement.
//!
//! A partition is one replicated log: a Raft group of streams, the control group (cluster metadata, keys and accounts),
//! the PDS, or a spool. A spool stores queues. The control group's leader elects one of its replicas as the primary.
//! Public names such as `Spool::copies` call a spool's replica a *copy*.
//!
//! # Modules
//! - `partition`: the identity of a partition
//! - [`topology`]: the replicated list of nodes and the placement of groups
//! - [`formation`]: whether a node with a list of peers creates a cluster, joins one, replaces a member or waits
//! - `placement`: spreading replicas and leaders evenly
//! - [`report`]: each node's report on its replicas
//! - [`peers`]: liveness, leader routing and rollback detection, from those reports
//! - [`clock`]: the time that a majority of the nodes' clocks supports
//! - [`health`], [`monitor`]: whether a node can do its work, and how it finds out
//! - [`readiness`]: whether a node has caught up, so that the next may be stopped
//! - [`lag`]: which replicas are stuck
//! - [`spool`]: the replicated record of each spool, and which spool holds each queue
//! - [`election`]: how the control leader elects primaries and replaces replicas
//! - [`growth`]: more replicas for default spools when nodes arrive
//! - [`lease`]: a node's time-limited right to act as a primary
//! - [`revocation`]: whether a node has missed the revocation of a key
//! - [`membership`]: the next membership change or leadership transfer of a Raft group
//! - [`history`]: checksums of a replica's applied entries
//! - [`divergence`]: which replicas disagree about their history, and which of them is wrong
//! - [`zones`]: failure domains
//! - [`upkeep`]: changes that the control leader makes when nodes move, fail and return
//! - [`version`]: versions of the peer protocol
//!
//! # Invariants
//! A replica ID names one continuous history of votes and entries. Storage that is lost or rolled back gets a new ID.
//!
//! # Must not depend on
//! Clocks, randomness or I/O.

pub mod clock;
pub mod divergence;
pub mod election;
pub mod formation;
pub mod growth;
pub mod health;
pub mod history;
pub mod lag;
pub mod lease;
pub mod membership;
pub mod monitor;
mod partition;
pub mod peers;
mod placement;
pub mod readiness;
mod rejection;
pub mod report;
pub mod revocation;
pub mod spool;
pub mod topology;
pub mod upkeep;
pub mod version;
pub mod zones;

pub use partition::{Lineage, PartitionId};
pub use peers::Peers;
pub use rejection::Rejection;
pub use report::{NodeReport, ReplicaId, ReplicaReport};
pub use spool::{Spool, SpoolChange};
pub use topology::{Change, Node, NodeState, Placement, Topology};
