//! Node-to-node transport: length-prefixed frames over TCP with mutual TLS.
//!
//! # Purpose
//! Delivers frames to other nodes in order, or loses them and says that the connection closed. Each node opens one
//! connection per peer and [`Channel`], and only sends on it.
//!
//! # Modules
//! - [`hello`]: the greeting that names the cluster and nodes, and negotiates the version
//! - [`generation`]: keeps replaced and removed nodes out
//! - `identity`: this node's greeting and certificates
//! - `tls`: certificates derived from the cluster secret
//! - `outbound`: a reconnecting sender with a bounded buffer
//! - `inbound`: the receiver of one connection
//! - `transport`: the listener and the set of senders
//!
//! # Invariants
//! Sending never blocks. A frame that [`Transport::send`] rejects was not sent. No frame is delivered before both sides
//! have proven that they hold the cluster secret.
//!
//! # Must not depend on
//! What the frames contain.

pub mod generation;
pub mod hello;
mod identity;
mod inbound;
mod outbound;
mod tls;
mod transport;

pub use generation::Dismissal;
pub use hello::{Channel, Hello};
pub use inbound::{FRAME_BYTES_MAX, Receiver};
pub use outbound::LinkStatus;
pub use transport::Transport;
