//! Node-to-node transport: length-prefixed frames over TCP with mutual TLS.
//!
//! # Purpose
//! Delivers the frames of each flow in order, or loses them and says that the connection closed. Each node opens one
//! connection per peer and [`Channel`], and only sends on it.
//!
//! # Modules
//! - [`address`]: where a node listens, given the name by which its peers reach it
//! - [`hello`]: the greeting that names the cluster and nodes, and negotiates the version
//! - [`generation`]: keeps replaced and removed nodes out
//! - [`claim`]: tells two machines with one node ID apart
//! - [`formation`]: single requests of nodes that are not members yet
//! - `identity`: this node's greeting and certificates
//! - `tls`: certificates derived from the cluster secret
//! - `framing`: frames and their fragments
//! - `compression`: shortens frames that repeat earlier ones
//! - `send_queue`: a bounded buffer in which small frames pass large ones
//! - `outbound`: a reconnecting sender
//! - `inbound`: the receiver of one connection
//! - `transport`: the listener and the set of senders
//!
//! # Invariants
//! Sending never blocks. A frame that [`Transport::send`] rejects was not sent. No frame is delivered before both sides
//! have proven that they hold the cluster secret.
//!
//! # Must not depend on
//! What the frames contain.

pub mod address;
pub mod claim;
mod compression;
pub mod formation;
mod framing;
pub mod generation;
pub mod hello;
mod identity;
mod inbound;
mod outbound;
mod send_queue;
mod tls;
mod transport;

pub use framing::{FRAME_BYTES_MAX, FrameReader};
pub use generation::Dismissal;
pub use hello::{Channel, Hello};
pub use inbound::Receiver;
pub use outbound::LinkStatus;
pub use send_queue::SendQueue;
pub use transport::Transport;
