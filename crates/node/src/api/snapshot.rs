//! Queries about a stream's snapshot, chunks and forks, and their replies.

use highwater_base::{GroupId, Incarnation, Offset};
use highwater_store::ReadPlan;
use highwater_stream::chunk::ChunkId;
use highwater_stream::fork::{ForkId, Layer};
use highwater_stream::machine::Family;
use highwater_stream::outage::Outage;
use highwater_stream::retention::Policy;
use highwater_stream::tail::{Position, Tail};
use highwater_stream::{Outcome, SnapshotHead, SnapshotPart, SnapshotScope};
use serde::{Deserialize, Serialize};

/// A linearizable query about a stream's snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotQuery {
    /// The stream.
    pub path: String,
    /// If set, the stream must have this incarnation ID.
    pub incarnation: Option<Incarnation>,
    /// The query.
    pub about: SnapshotQueryKind,
}

/// The kinds of snapshot query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotQueryKind {
    /// Whether this snapshot may be published, or is already the latest.
    Publish(SnapshotHead),
    /// The staged parts for a snapshot.
    Parts(Vec<Incarnation>),
    /// The latest one, if it is at this offset.
    Latest(Offset),
    /// The bytes that the stream keeps for this fork.
    SourceOf(ForkId),
    /// The stream's extent. This also starts the group's change feed, if it is off.
    Tail,
    /// The stream's own chunks. Needs peer protocol version 5, as do the next two.
    Chunks,
    /// One chunk, for the stream itself or for a fork of it.
    Chunk(ChunkId, Option<ForkId>),
    /// The stream's source and forks.
    Family,
    /// The group's latest outage. Needs peer protocol version 7.
    Outage,
    /// The stream's retention policy. Needs peer protocol version 8.
    Retention,
}

/// The reply to each kind of snapshot query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotAnswer {
    /// The original outcome if it is already published; `None` if the result depends on its bytes.
    Publish(Option<Outcome>),
    /// The parts, in the order asked for.
    Parts(Vec<SnapshotPart>),
    /// The snapshot.
    Latest(SnapshotScope),
    /// The fork's source.
    SourceOf(Layer),
    /// The extent at this position, if there is a stream.
    Tail(Position, Option<Tail>),
    /// Their IDs, in order.
    Chunks(Vec<ChunkId>),
    /// The chunk if the stream stores it, and the stream.
    Chunk(Option<SnapshotPart>, Layer),
    /// The stream's source and forks.
    Family(Family),
    /// The group's latest outage, if it has had one.
    Outage(Option<Outage>),
    /// The retention policy, if the stream has ever had one.
    Retention(Option<Policy>),
}

/// The location of an object's bytes.
#[derive(Debug)]
pub struct ObjectLocated {
    /// The group that stores them.
    pub group: GroupId,
    /// The blocks to read. The plan may end early, and is empty if the object was deleted.
    pub plan: ReadPlan,
}
