//! What goes into a shard's core and what comes out of it.

use super::job::{Job, JobDone};
use super::load::Load;
use crate::api::json;
use crate::api::snapshot::{ObjectLocated, SnapshotAnswer, SnapshotQuestion};
use crate::api::{ControlAnswer, ReadAnswer, ReadRequest, Unavailable, WriteAnswer};
use crate::data_dir::clock_jump::ClockJump;
use bytes::{Buf, Bytes};
use highwater_base::codec::DecodeError;
use highwater_base::wire;
use highwater_base::{GroupId, Incarnation, Millis, Offset, OwnerId};
use highwater_cluster::version::V3;
use highwater_cluster::{Change, NodeReport, Rejection, ReplicaId, Topology, topology};
use highwater_consensus::entry::ENTRY_HEADER_BYTES;
use highwater_store::{
    Checkpoint, CheckpointDone, CheckpointError, Found, LookupError, Pin, ReadError, ReadPlan, Reclaim, StoreReader,
};
use highwater_stream::fork::{Cleanup, Step};
use highwater_stream::{Command, Head, Operation, ProducerKey, Refusal};
use highwater_wal::{AppendError, Frame, Location};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The moment of an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Monotonic milliseconds, for waits and deadlines.
    pub monotonic: u64,
    /// The system clock for the shard, which passes the cluster's time to its services instead.
    pub wall: Millis,
}

/// Who waits for an answer: a channel in production, a number in the simulator.
pub trait Token {
    /// Whether nobody waits any more. A waiting read is then dropped.
    fn abandoned(&self) -> bool {
        false
    }
}

impl Token for u64 {}

/// Which group a write is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    /// That of the stream at a path.
    Stream(String),
    /// The control group.
    Control,
}

/// A write as it is proposed: a command, encoded behind the room for an entry's header.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Proposal {
    /// Whose it is.
    pub place: Place,
    /// The record.
    #[serde(with = "wire::bytes")]
    pub record: Vec<u8>,
    /// Whether it may use what a full log keeps back: a delete and its like, which make room, and what a key is revoked
    /// with.
    pub makes_room: bool,
}

impl Proposal {
    /// Encodes a write. Done by whoever asks, so that the shard's thread copies no body.
    #[must_use]
    pub fn new(at: Millis, path: String, operation: Operation) -> Self {
        let makes_room = matches!(
            operation,
            Operation::Delete { .. }
                | Operation::DiscardParts { .. }
                | Operation::Retain { .. }
                | Operation::Expire { .. }
        ) || matches!(&operation, Operation::Fork { step, .. } if matches!(**step, Step::Resolve(..) | Step::Release(_) | Step::Forget(_)));
        let command = Command { at, path, operation };
        let record = command.encode_behind(&[0; ENTRY_HEADER_BYTES]);
        Self { place: Place::Stream(command.path), record, makes_room }
    }

    /// Encodes a change of the control plane.
    #[must_use]
    pub fn control(at: Millis, operation: highwater_control::Operation) -> Self {
        let command = highwater_control::Command { at, operation };
        let record = command.encode_behind(&[0; ENTRY_HEADER_BYTES]);
        Self { place: Place::Control, record, makes_room: true }
    }

    /// Encodes a change of the topology; its response is an [`Answer::Topology`].
    #[must_use]
    pub fn topology(change: &Change) -> Self {
        let record = wire::encode(&[&[0; ENTRY_HEADER_BYTES][..], &topology::TAG].concat(), change);
        Self { place: Place::Control, record, makes_room: true }
    }

    /// The number of the partition that orders it.
    #[must_use]
    pub fn partition(&self, groups: u32) -> u32 {
        match &self.place {
            Place::Stream(path) => crate::api::route::group_of(path, groups).0,
            Place::Control => groups,
        }
    }

    /// Builds the failure response of this kind of write.
    pub(crate) fn failure(&self) -> fn(Unavailable) -> Answer {
        match self.place {
            Place::Stream(_) => |why| Answer::Write(Err(why)),
            Place::Control
                if self.record.get(ENTRY_HEADER_BYTES..).is_some_and(|data| data.starts_with(&topology::TAG)) =>
            {
                |why| Answer::Topology(Err(why))
            }
            Place::Control => |why| Answer::Control(Err(why)),
        }
    }
}

/// Everything that one node has for another after one turn. It may be lost, repeated or reordered.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Packet {
    /// The random ID of the sending process.
    pub(crate) process: u64,
    pub(crate) report: Option<Box<NodeReport>>,
    pub(crate) messages: Vec<Envelope>,
}

impl Packet {
    /// Encodes it for a peer. `version` gives the protocol version of the connection; only a report depends on it.
    #[must_use]
    pub fn encode(&self, version: impl FnOnce() -> Option<u16>) -> Vec<u8> {
        let bytes = wire::encode(&[], self);
        match &self.report {
            Some(report) if version() >= Some(V3) => report.encode_v3(&bytes),
            _ => bytes,
        }
    }

    /// Reads a packet of any supported version.
    /// # Errors
    /// The decoder's.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (mut packet, rest): (Self, _) = wire::decode_prefix(bytes)?;
        match &mut packet.report {
            _ if rest.is_empty() => {}
            Some(report) => report.decode_v3(rest)?,
            None => return Err(DecodeError::Trailing(rest.len())),
        }
        Ok(packet)
    }

    /// Its encoded replication messages, each with its partition.
    pub fn messages(&self) -> impl Iterator<Item = (u32, &Bytes)> {
        self.messages.iter().map(|envelope| (envelope.partition, &envelope.message))
    }
}

/// One replication message.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Envelope {
    pub partition: u32,
    pub from: ReplicaId,
    pub to: ReplicaId,
    #[serde(with = "wire::bytes")]
    pub message: Bytes,
}

/// Where requests go, as this node sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Routes {
    /// The topology in this node's control replica.
    pub topology: Arc<Topology>,
    /// The last control entry applied here.
    pub control_applied: u64,
    /// The node that serves each partition, where one does.
    pub leaders: BTreeMap<u32, u64>,
    /// The nodes that are up, this one included.
    pub up: BTreeSet<u64>,
    /// The peer addresses of the other nodes.
    pub addresses: BTreeMap<u64, String>,
}

/// What a shard's core is told.
#[derive(Debug)]
pub enum Input<T> {
    /// Order a write and apply it; answered with [`Answer::Write`], or [`Answer::Control`] for the control plane.
    Write {
        /// Who waits.
        token: T,
        /// The write.
        proposal: Proposal,
    },
    /// What is known about a stream; answered with [`Answer::Head`].
    Head {
        /// Who waits.
        token: T,
        /// The stream.
        path: String,
        /// The time for which it is asked.
        at: Millis,
    },
    /// A range of a stream; answered with [`Answer::Read`].
    Read {
        /// Who waits.
        token: T,
        /// What to read.
        request: ReadRequest,
    },
    /// A keyed write's early answer; answered with [`Answer::Early`].
    Early {
        /// Who waits.
        token: T,
        /// The stream.
        path: String,
        /// Its token, as the write states it.
        incarnation: Incarnation,
        /// The write's key.
        key: ProducerKey,
    },
    /// A question about a snapshot; answered with [`Answer::Snapshot`].
    Snapshot {
        /// Who waits.
        token: T,
        /// What is asked.
        question: SnapshotQuestion,
    },
    /// Where bytes of a snapshot's part lie; answered with [`Answer::Located`].
    Locate {
        /// Who waits.
        token: T,
        /// The stream, which decides the group.
        path: String,
        /// The part's object.
        object: u64,
        /// Which bytes of it.
        range: Range<u64>,
    },
    /// The log's word on the frames of the one [`Output::Append`] under way.
    Appended(Result<Vec<Location>, AppendError>),
    /// A checkpoint's end.
    Checkpointed {
        /// Whose it was.
        group: GroupId,
        /// What became of it.
        result: Result<CheckpointDone, CheckpointError>,
    },
    /// A checkpoint of a group, kept while it is copied; answered with [`Answer::Pin`] once there is a fresh one.
    Pin {
        /// Who waits.
        token: T,
        /// The group.
        group: GroupId,
    },
    /// What a trip to a group's index found.
    Loaded {
        /// Whose it was.
        group: GroupId,
        /// What became of it.
        result: Result<Vec<Found>, LookupError>,
        /// Microseconds that it took.
        took_us: u64,
    },
    /// Bytes of file that the log can still take, if the disk has no space for a further segment.
    LogRoom(Option<u64>),
    /// A thread that the node cannot do without is gone: nothing can be acknowledged any more.
    Failed(String),
    /// A tenth of a second has passed.
    Tick,
    /// A request about a queue; answered with [`Answer::Queue`].
    Queue {
        /// Who waits.
        token: T,
        /// The spool's number.
        spool: u32,
        /// The queue's name.
        queue: String,
        /// The request.
        request: highwater_queue::Request,
    },
    /// A packet from a node.
    Peer(u64, Packet),
    /// A connection to a node closed.
    Disconnected(u64),
    /// This node is a cluster member from now on. Holds the known peer addresses, its own included.
    Member(BTreeMap<u64, String>),
    /// The node is about to shut down: hand every leadership over.
    Leave,
    /// As [`Input::Pin`], for a replica that needs a snapshot. The group need not have a quorum.
    Export {
        /// Who waits.
        token: T,
        /// The partition.
        group: GroupId,
    },
    /// A read or a scrub found corruption in this file of a partition.
    Corrupt(GroupId, std::path::PathBuf),
    /// The result of an [`Output::Job`].
    JobDone(Box<JobDone>),
    /// An operator says that the system clock is right.
    AcceptClock,
    /// The number of replicas in `divergent/` has changed.
    DivergentCopies(u32),
}

impl<T> Input<T> {
    /// Whether it adds to the next WAL batch, and so can wait for the one in flight.
    pub(crate) fn is_write(&self) -> bool {
        match self {
            Self::Queue { request, .. } => request.is_write(),
            other => matches!(other, Self::Write { .. }),
        }
    }
}

/// What a shard's core wants done.
pub enum Output<T> {
    /// Answer a request.
    Answer(T, Answer),
    /// Make these frames durable, as one batch, and say so with [`Input::Appended`]. One at a time.
    Append(Vec<Frame>),
    /// Tell the front ends what the control plane knows now, before any answer that comes out with this.
    Publish(Arc<highwater_control::View>),
    /// Run a checkpoint, away from the shard's thread. One at a time.
    Checkpoint(GroupId, Checkpoint),
    /// Look up what a group wants in memory, away from the shard's thread, and say so with [`Input::Loaded`]. One at a time of
    /// each group.
    Load(GroupId, Load),
    /// Delete data files that nothing names any more, by dropping this where I/O is done.
    Reclaim(Reclaim),
    /// Tell the log that an owner needs nothing below a position.
    Release(OwnerId, u64),
    /// Tell the log that an owner releases nothing any more, so that it holds nobody up for its sake.
    Abandon(OwnerId),
    /// Every group has recorded the new history of a restored directory: remove its mark, away from the shard's thread.
    HistoryRecorded,
    /// The log or a thread failed: nothing will be acknowledged any more. Stop the node.
    Failed(String),
    /// Send a packet to a node.
    Send(u64, Packet),
    /// Tell the front ends where requests go, before any answer that comes out with this.
    Routes(Arc<Routes>),
    /// The published keys are too old to use.
    Unpublish,
    /// A partition has another store, or none.
    Reader(GroupId, Option<StoreReader>),
    /// Run a job away from the shard's thread, and report it with [`Input::JobDone`].
    Job(Job),
    /// Send these fork steps, and those that their results name. Dropped ones are issued again.
    Cleanup(Vec<Cleanup>),
    /// Record a jump of the system clock in the data directory, or that there is none.
    ClockJump(Option<ClockJump>),
}

/// An answer to a request.
#[derive(Debug)]
pub enum Answer {
    /// To a write.
    Write(Result<WriteAnswer, Unavailable>),
    /// To a change of the control plane.
    Control(Result<ControlAnswer, Unavailable>),
    /// To a head.
    Head(Result<Result<Head, Refusal>, Unavailable>),
    /// To a read: where the bytes are.
    Read(Result<Result<ReadLocated, Refusal>, Unavailable>),
    /// To a question about a snapshot.
    Snapshot(Result<Result<SnapshotAnswer, Refusal>, Unavailable>),
    /// Where bytes of a part lie.
    Located(Result<ObjectLocated, Unavailable>),
    /// To an early answer.
    Early(Result<Option<WriteAnswer>, Unavailable>),
    /// To one who wants to copy a group: its checkpoint.
    Pin(Result<Pin, Unavailable>),
    /// To a request about a queue.
    Queue(Result<crate::api::queue::QueueLocated, Unavailable>),
    /// To a change of the topology.
    Topology(Result<Result<u64, Rejection>, Unavailable>),
}

/// A read whose bytes are located and not yet fetched.
#[derive(Debug)]
pub struct ReadLocated {
    /// Whose store holds them.
    pub group: GroupId,
    /// Where they lie; absent if there are none to read.
    pub plan: Option<ReadPlan>,
    /// Where the read begins.
    pub start: Offset,
    /// Where it ends.
    pub next: Offset,
    /// The stream's token.
    pub incarnation: Incarnation,
    /// Its content type.
    pub content_type: String,
    /// Whether `next` is the stream's end.
    pub up_to_date: bool,
    /// Whether `next` is the end of a closed stream.
    pub closed: bool,
    /// Whether the read waited and nothing came.
    pub timed_out: bool,
    /// Whether the plan begins with the byte in front of `start`, which tells whether that is between two messages.
    pub led: bool,
}

impl ReadLocated {
    /// Fetches the bytes; blocks on the disk.
    /// # Errors
    /// `Moved` if they must be located again, or what is wrong.
    pub fn fetch(self, reader: Option<&StoreReader>) -> Result<ReadAnswer, ReadError> {
        let mut body = match (&self.plan, reader) {
            (Some(plan), Some(reader)) => reader.read(plan)?,
            (Some(_), None) => return Err(ReadError::Log("the group's files are not open".to_owned())),
            (None, _) => Bytes::new(),
        };
        let boundary = !self.led || body.first() == Some(&json::BOUNDARY);
        if self.led {
            body.advance(1);
        }
        Ok(ReadAnswer {
            start: self.start,
            next: self.next,
            incarnation: self.incarnation,
            content_type: self.content_type,
            up_to_date: self.up_to_date,
            closed: self.closed,
            body,
            boundary,
            timed_out: self.timed_out,
        })
    }
}
