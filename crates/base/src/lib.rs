//! Basic types that every other Highwater crate uses.
//!
//! # Purpose
//! Identifiers, stream offsets, digests, the binary codecs, the system's limits, and the interfaces through which time
//! and entropy are injected.
//!
//! # Modules
//! - [`id`]: nodes, Raft groups and WAL owners
//! - [`offset`]: a position in a stream, and its text forms
//! - [`incarnation`]: the ID of one history of a stream
//! - [`digest`]: BLAKE3-256 digests
//! - [`wire`]: the serde encoding of peer messages and cluster metadata
//! - [`codec`]: the binary codec of stored and transmitted records
//! - [`text`]: text files with byte-order marks
//! - [`clock`], [`random`]: time and entropy, real in production and simulated in tests
//! - [`rfc3339`]: timestamps as text
//! - [`backoff`]: delays between retries
//! - [`limits`]: the limits, each with its reason
//! - [`invariant`]: how a state machine reports a broken invariant
//! - [`planted`]: deliberate bugs that the simulator must find
//!
//! # Invariants
//! Nothing here performs I/O, reads a clock or draws entropy. A decoder never allocates more than the size of its
//! input.
//!
//! # Must not depend on
//! Any other crate of the workspace.

pub mod backoff;
pub mod clock;
pub mod codec;
mod collect;
pub mod digest;
pub mod id;
pub mod incarnation;
pub mod invariant;
pub mod limits;
mod lock;
pub mod offset;
pub mod planted;
pub mod random;
pub mod rfc3339;
pub mod text;
pub mod wire;

pub use backoff::Backoff;
pub use clock::{Clock, Millis};
#[doc(hidden)]
pub use collect::CollectMap;
pub use digest::Digest;
pub use id::{GroupId, NodeId, OwnerId};
pub use incarnation::Incarnation;
pub use invariant::Broken;
pub use lock::Lock;
pub use offset::Offset;
pub use random::Random;
