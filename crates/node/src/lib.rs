//! A server node: its replicated logs, their state machines and stores, and the threads that drive them.
//!
//! # Purpose
//! Takes a request from a front end to the partition that owns its data, through replication and the WAL, and returns
//! the response. [`Node`] is the production node, which drives a [`shard::ShardCore`].
//!
//! A *partition* is one replicated log with its state machine and store: a Raft group of streams, the control group
//! (API keys, accounts and topology), a *spool* (which stores queues), or the PDS. The *shard* is the event loop that
//! runs all partitions of a node on one shared WAL.
//!
//! # Modules
//! Each module imports only those above it in this list.
//! - [`api`]: requests, replies, configuration, status and error types
//! - [`problems`]: the health model, which derives the list of problems
//! - [`data_dir`]: the cluster file, the member file and the restore marker
//! - [`offload`]: the object store that takes old data files
//! - [`read_budget`]: limits the memory held by unsent read responses
//! - `network`: calls between nodes
//! - `roster`: where a member looks for the others, and which machine counts as each
//! - `replication`: Raft and primary-copy, behind one trait
//! - `runtime`: a partition's log, store, checkpoints, replay and snapshots, for every service
//! - `services`: the state machines that partitions run
//! - [`shard`]: all partitions of the node, without threads
//! - `scrub`: finds and records corruption on disk
//! - [`open`]: creates, locks and recovers a data directory
//! - [`formation`]: takes an empty or single node to a declared cluster
//! - [`disaster_recovery`]: turns a member into a single node after the loss of a majority
//! - [`divergent`]: counts and exports replicas that held writes which their group lost
//! - `offload_passes`: moves data files to the object store, and deletes unreferenced objects
//! - `threads`: the threads that drive the shard in production, and their shared state
//! - [`handle`]: what front ends call: streams, snapshots, queues, cluster administration, forwarding
//! - [`backup`]: taking, verifying and restoring backups
//! - [`offsite`]: continuous backup to a bucket
//! - [`node`]: a running node; [`threadless`]: a node that a simulator drives step by step
//! - [`pds`]: what the PDS's writer calls
//!
//! # Invariants
//! A write is acknowledged only after its entry is durable on the voters that the response counts. Memory is limited
//! for request bodies in flight, unapplied proposals, waiting readers and unsent read responses. No read's bytes are
//! fetched on the shard's thread.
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
pub mod formation;
pub mod handle;
mod network;
pub mod node;
pub mod offload;
mod offload_passes;
pub mod offsite;
pub mod open;
pub mod pds;
pub mod problems;
pub mod read_budget;
mod replication;
mod roster;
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
