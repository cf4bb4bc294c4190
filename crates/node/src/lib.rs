//! The running server: groups, their machines and stores, and the threads that drive them.
//!
//! # Purpose
//! Takes a command from a front end to the group that owns its stream, through consensus and the log, and brings the
//! answer back. [`Node`] is the production shape, [`shard::ShardCore`] what it drives.
//!
//! # Modules
//! Each module imports only those above it in this list.
//! - [`api`]: requests, replies, configuration, status and error types
//! - [`data_dir`]: the cluster file, the member file and the restore marker
//! - [`offload`]: the object store that takes old data files
//! - [`read_budget`]: limits the memory held by unsent read responses
//! - `network`: calls between nodes
//! - `replication`: Raft and primary-copy, behind one trait
//! - `runtime`: a partition's log, store, checkpoints, replay and snapshots, for every service
//! - `services`: the state machines that partitions run
//! - [`shard`]: all partitions of the node, without threads
//! - `scrub`: finds and records corruption on disk
//! - [`open`]: creates, locks and recovers a data directory
//! - [`disaster_recovery`]: turns a member into a single node after the loss of a majority
//! - [`divergent`]: counts and exports replicas that held writes which their group lost
//! - `threads`: the threads that drive the shard in production, and their shared state
//! - [`handle`]: what front ends call: streams, snapshots, queues, cluster administration, forwarding
//! - [`backup`]: taking, verifying and restoring backups
//! - [`node`]: a running node; [`threadless`]: a node that a simulator drives step by step
//! - [`pds`]: what the PDS's writer calls
//!
//! # Invariants
//! An answer to a write leaves after its entry is durable on the voters that it counts. Memory is bounded: bodies in
//! flight, proposals that are not applied, waiting readers, answers of reads until their readers took them. No read's bytes are fetched on the shard's thread.
//!
//! Whichever caller finds the shard lock free processes all queued input; the shard thread advances time and relieves
//! long-running callers. The control group publishes an immutable view before acknowledging a change, and only once it
//! is current. A backup pins each checkpoint while copying it. Response memory is reserved before data is fetched.
//!
//! # Must not depend on
//! `http`, `sqlite`, `client`: nothing here knows how a request arrived.

pub mod api;
pub mod backup;
mod compat;
pub mod data_dir;
pub mod disaster_recovery;
pub mod divergent;
pub mod handle;
mod network;
pub mod node;
pub mod offload;
pub mod open;
pub mod pds;
pub mod read_budget;
mod replication;
mod runtime;
mod scrub;
mod services;
pub mod shard;
pub mod threadless;
mod threads;

pub use api::config::Config;
pub use api::{
    ColdOptions, ColdStatus, ControlAnswer, Durability, GroupState, GroupStatus, HotStatus, Identity, ReadAnswer,
    ReadRequest, ScrubPass, ScrubStatus, Status, StorageBytes, StorageFault, Unavailable, WriteAnswer,
};
#[doc(hidden)]
pub use compat::*;
pub use data_dir::OpenError;
pub use handle::fork::InheritedSnapshot;
pub use handle::snapshots::{PartsCommit, SnapshotHasher};
pub use handle::{Admission, Handle};
pub use node::Node;
pub use threads::batch_requests;
