//! The end positions of streams, as subscriptions observe them.

use highwater_base::Offset;
use serde::{Deserialize, Serialize};

/// Paths with this prefix are the server's own streams. No request can name them, and no listing shows them.
pub const INTERNAL: &str = "__ds/";

/// A point in a group's log. Later points compare greater, even across a restore.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The number of restores that the group has recorded.
    pub history: u64,
    /// The index of the last applied entry.
    pub index: u64,
}

/// The extent of a live stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    /// Its object key, which changes when the path is deleted and created again.
    pub object: u64,
    /// Its first readable offset.
    pub retained: Offset,
    /// Its end.
    pub next: Offset,
    /// If it was written after a restore: the number of that restore, and the stream's end at that time.
    pub restored: Option<(u64, Offset)>,
}

/// A path and the stream that is there, if any.
pub type Change = (String, Option<Tail>);
