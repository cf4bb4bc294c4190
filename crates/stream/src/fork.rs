//! The protocol that creates and removes a fork, whose source may be in another Raft group
//! (docs/internals/streams.md).
//!
//! A *fork* is a stream that shares its source's bytes up to an offset. It begins as pending, gets a *hold* (the
//! source's promise to keep those bytes), and is then committed. Removing the fork releases the hold.
//!
//! These types are stored in postcard form: add variants at the end, and reorder nothing.

use crate::expiry::Expiry;
use highwater_base::{Digest, Incarnation, Millis, Offset};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// The most direct forks of one stream. They are listed in its record, which each checkpoint after an append rewrites.
pub const FORKS_MAX: usize = 4_096;

/// The most ancestors of one fork. A read of the oldest bytes makes one query for each.
pub const DEPTH_MAX: u32 = 128;

/// Identifies a fork. Unlike its incarnation ID, this survives a restore.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ForkId {
    /// Its path, which decides its group.
    pub path: String,
    /// Its object key in that group.
    pub object: u64,
}

/// The settings of a new fork. Absent ones are taken from the source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The source's path.
    pub source: String,
    /// The fork offset, and a count of bytes or JSON messages after it.
    pub anchor: Option<(Offset, u64)>,
    /// Must match the source's.
    pub content_type: Option<String>,
    /// When the fork expires.
    pub expiry: Option<Expiry>,
    /// Whether it is created closed.
    pub closed: bool,
    /// Requires an existing stream with this incarnation ID.
    pub incarnation: Option<Incarnation>,
}

/// What a source has promised to keep for a fork.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// From the source's retained offset to the fork offset.
    pub range: Range<Offset>,
    /// The source's content type.
    pub content_type: String,
    /// The source's expiry.
    pub expiry: Option<Expiry>,
    /// The number of the fork's ancestors.
    pub depth: u32,
}

/// One command of the protocol. A `u64` is the fork's object key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// At the fork: records a hidden, pending fork with this incarnation ID.
    Begin(Incarnation, Request),
    /// At the source: keeps its bytes for the fork.
    Hold {
        /// The pending fork.
        fork: ForkId,
        /// The fork offset; the source's end if absent.
        offset: Option<Offset>,
        /// The incarnation of the source in which that offset was computed.
        incarnation: Option<Incarnation>,
        /// Must match the source's.
        content_type: Option<String>,
    },
    /// At the fork: makes it visible if it is still pending. The command's body follows the inherited bytes.
    Commit(u64, Request, Grant),
    /// At the fork: aborts it if it is pending. Unless it is in use, leads to a release at the source with this path.
    Resolve(u64, String),
    /// At the source: ends a hold.
    Release(ForkId),
    /// At the fork: removes the record of a fork whose hold was released.
    Forget(u64),
    /// At the source: like `Hold`, and also keeps the chunks of its snapshot. Since peer protocol 5, as are the next two.
    HoldChunks {
        /// The pending fork.
        fork: ForkId,
        /// The fork offset.
        offset: Offset,
        /// The incarnation of the source in which that offset was computed.
        incarnation: Incarnation,
        /// The digest of the snapshot that the fork's manifest was derived from.
        snapshot: Option<Digest>,
    },
    /// At the pending fork: stores the command's body as its manifest, under this random object key.
    Stage(u64, Incarnation),
    /// At the fork: like `Commit`, and the staged manifest becomes its snapshot, with this offset and digest.
    CommitStaged(u64, Request, Grant, (Offset, Digest)),
}

/// A step and the path to send it to. It may be lost, delayed or repeated.
pub type Cleanup = (String, Step);

/// The result of a step that leads to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress {
    /// The fork is pending under this object key.
    Pending(u64),
    /// The source keeps its bytes.
    Held(Grant),
    /// Done, apart from these steps.
    Cleanup(Vec<Cleanup>),
}

/// Where a fork's first bytes come from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The source's path.
    pub source: String,
    /// The first offset that the fork stores itself.
    pub offset: Offset,
    pub(crate) anchor: (Offset, u64),
    pub(crate) depth: u32,
}

/// One stream in a chain of forks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    /// Its object key.
    pub object: u64,
    /// Absent at the root.
    pub origin: Option<Origin>,
}

/// The state of a stream that is a fork or has forks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    pub phase: Phase,
    pub origin: Option<Origin>,
    pub holds: BTreeMap<ForkId, Range<Offset>>,
    /// While it waits for another group: since when, and when cleanup is tried next.
    pub waiting: Option<(Millis, Millis)>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    #[default]
    Live,
    /// Not yet committed. Its path is free.
    Pending,
    /// Deleted or expired, and kept for its forks. Its path is taken.
    Deleted,
    /// Kept only until its hold is released. Its path is free. Final.
    Dropped,
}
