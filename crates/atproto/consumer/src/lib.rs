//! Firehose consumers for verifying a PDS: a strict follower, and a model of the network's relay.
//!
//! # Purpose
//! Checks each message against rules written independently of the server. The server's tests, the simulator and the
//! command that follows a firehose all use it. Errors say which rule was violated.
//!
//! # Modules
//! - [`frame`]: strict decoding of messages. This crate has no encoder
//! - [`follower`]: a consumer that implements the sync specification and keeps each repository's records
//! - [`relay`]: a model of the relay's limits, workers and reconnection, in virtual time
//! - [`violation`]: protocol violations
//!
//! # Invariants
//! Nothing is applied without verification. An invalid message is reported and its contents are not applied. The same
//! inputs give the same outputs.
//!
//! # Must not depend on
//! Code that encodes or serves messages; clocks, entropy or sockets. The caller supplies the time, keys and
//! repositories.

pub mod follower;
pub mod frame;
pub mod relay;
pub mod violation;

pub use follower::{Follower, Input, Output};
pub use frame::{Frame, FrameError};
pub use violation::Violation;
