//! Queries about the objects that hold a stream: its snapshot, its source and its own.

use highwater_base::{GroupId, Incarnation, Offset};
use highwater_store::ReadPlan;
use highwater_stream::fork::{ForkId, Layer};
use highwater_stream::tail::{Position, Tail};
use highwater_stream::{Outcome, SnapshotHead, SnapshotPart, SnapshotScope};
use serde::{Deserialize, Serialize};

/// A question about a stream's snapshot, as of now at the earliest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotQuestion {
    /// The stream.
    pub path: String,
    /// Only of this history of it.
    pub incarnation: Option<Incarnation>,
    /// What is asked.
    pub about: SnapshotAbout,
}

/// What is asked about a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotAbout {
    /// Whether one of this name may be published, or is the latest one already.
    Publish(SnapshotHead),
    /// The staged parts that one would be made of.
    Parts(Vec<Incarnation>),
    /// The latest one, if it is at this offset.
    Latest(Offset),
    /// The bytes that the stream keeps for this fork.
    SourceOf(ForkId),
    /// The stream's extent. The group records its changes from then on.
    Tail,
}

/// The answer, each to its own question.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotAnswer {
    /// What it was answered with if it is published already; nothing if its bytes decide.
    Publish(Option<Outcome>),
    /// The parts, in the order asked for.
    Parts(Vec<SnapshotPart>),
    /// The snapshot.
    Latest(SnapshotScope),
    /// The fork's source.
    SourceOf(Layer),
    /// The extent at this position, if there is a stream.
    Tail(Position, Option<Tail>),
}

/// Where bytes of an object lie.
#[derive(Debug)]
pub struct ObjectLocated {
    /// Whose store holds them.
    pub group: GroupId,
    /// Where they lie; it may end early, and is empty if the object is gone.
    pub plan: ReadPlan,
}
