//! The inputs and outputs of the shard core, the state machine that runs all partitions of a node.
//!
//! A *driver* (the production threads or a simulator) supplies the inputs and performs the outputs. A *turn* is one
//! iteration of its event loop. Each request carries a reply handle, `token`, which is returned with its reply.

use super::job::{Job, JobDone};
use super::load::Load;
use crate::api::json;
use crate::api::pds::{PdsRequest, Session};
use crate::api::snapshot::{ObjectLocated, SnapshotAnswer, SnapshotQuery};
use crate::api::{ControlAnswer, ReadAnswer, ReadRequest, Unavailable, WriteAnswer};
use crate::data_dir::clock_jump::ClockJump;
use bytes::{Buf, Bytes};
use highwater_base::codec::DecodeError;
use highwater_base::wire;
use highwater_base::{GroupId, Incarnation, Millis, Offset, OwnerId};
use highwater_cluster::PartitionId;
use highwater_cluster::version::{V3, V4, V6, V7};
use highwater_cluster::{Change, Lineage, NodeReport, Rejection, ReplicaId, Topology, topology};
use highwater_consensus::entry::ENTRY_HEADER_BYTES;
use highwater_store::{
    Checkpoint, CheckpointDone, CheckpointError, Found, LookupError, Pin, ReadError, ReadPlan, Reclaim, StoreReader,
};
use highwater_stream::fork::{Cleanup, Step};
use highwater_stream::{Command, Head, Operation, ProducerKey, StreamRejection};
use highwater_wal::{AppendError, Frame, Location};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The time of an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Monotonic milliseconds, for waits and deadlines.
    pub monotonic: u64,
    /// The system clock. The shard replaces it with the cluster's time before it calls a service.
    pub wall: Millis,
}

/// A reply handle: a channel in production, a number in the simulator.
pub trait Token {
    /// Whether the caller has gone. Its waiting read is then dropped.
    fn abandoned(&self) -> bool {
        false
    }
}

impl Token for u64 {}

/// Which group a write is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteTarget {
    /// The group of the stream at this path.
    Stream(String),
    /// The control group.
    Control,
}

/// An encoded command, preceded by space for the entry header.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Proposal {
    /// The target group.
    pub place: WriteTarget,
    /// The record.
    #[serde(with = "wire::bytes")]
    pub record: Vec<u8>,
    /// Whether it may use the WAL's reserve. True for operations that free space, such as deletes, and for key
    /// revocation.
    pub makes_room: bool,
}

impl Proposal {
    /// Encodes a write. This runs in the caller, so that the shard never copies a body.
    #[must_use]
    pub fn new(at: Millis, path: String, operation: Operation) -> Self {
        let makes_room = matches!(
            operation.inner(),
            Operation::Delete { .. }
                | Operation::DiscardParts { .. }
                | Operation::Retain { .. }
                | Operation::Expire { .. }
        ) || matches!(&operation, Operation::Fork { step, .. } if matches!(**step, Step::Resolve(..) | Step::Release(_) | Step::Forget(_)));
        let command = Command { at, path, operation };
        let record = command.encode_behind(&[0; ENTRY_HEADER_BYTES]);
        Self { place: WriteTarget::Stream(command.path), record, makes_room }
    }

    /// Encodes a change of the control plane.
    #[must_use]
    pub fn control(at: Millis, operation: highwater_control::Operation) -> Self {
        let command = highwater_control::Command { at, operation };
        let record = command.encode_behind(&[0; ENTRY_HEADER_BYTES]);
        Self { place: WriteTarget::Control, record, makes_room: true }
    }

    /// Encodes a change of the topology; its response is an [`Answer::Topology`].
    #[must_use]
    pub fn topology(change: &Change) -> Self {
        let record = wire::encode(&[&[0; ENTRY_HEADER_BYTES][..], &topology::TAG].concat(), change);
        Self { place: WriteTarget::Control, record, makes_room: true }
    }

    /// The number of the partition that orders it.
    #[must_use]
    pub fn partition(&self, groups: u32) -> u32 {
        self.partition_id(groups).number(groups)
    }

    pub(crate) fn partition_id(&self, groups: u32) -> PartitionId {
        match &self.place {
            WriteTarget::Stream(path) => PartitionId::Streams(crate::api::route::group_of(path, groups).0),
            WriteTarget::Control => PartitionId::Control,
        }
    }

    /// Builds the failure response of this kind of write.
    pub(crate) fn failure(&self) -> fn(Unavailable) -> Answer {
        match self.place {
            WriteTarget::Stream(_) => |why| Answer::Write(Err(why)),
            WriteTarget::Control
                if self.record.get(ENTRY_HEADER_BYTES..).is_some_and(|data| data.starts_with(&topology::TAG)) =>
            {
                |why| Answer::Topology(Err(why))
            }
            WriteTarget::Control => |why| Answer::Control(Err(why)),
        }
    }
}

/// The messages from one node to another after one turn. A packet may be lost, repeated or reordered.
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
        let Some(report) = &self.report else { return bytes };
        match version() {
            Some(V7..) => report.encode_v7(&report.encode_v6(&report.encode_v4(&report.encode_v3(&bytes)))),
            Some(V6) => report.encode_v6(&report.encode_v4(&report.encode_v3(&bytes))),
            Some(V4..) => report.encode_v4(&report.encode_v3(&bytes)),
            Some(V3) => report.encode_v3(&bytes),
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
    /// For each spool that no node serves: the node of its last primary, which may still deliver messages.
    pub last_primaries: BTreeMap<u32, u64>,
    /// The nodes that are up, this one included.
    pub up: BTreeSet<u64>,
    /// The peer addresses of the other nodes.
    pub addresses: BTreeMap<u64, String>,
}

/// An input to the shard core.
#[derive(Debug)]
pub enum Input<T> {
    /// Commit and apply a write. The reply is [`Answer::Write`], or [`Answer::Control`] for the control plane.
    Write {
        /// The reply handle.
        token: T,
        /// The write.
        proposal: Proposal,
    },
    /// Read a stream's metadata. The reply is [`Answer::Head`].
    Head {
        /// The reply handle.
        token: T,
        /// The stream.
        path: String,
        /// The time of the request.
        at: Millis,
    },
    /// Read a range of a stream. The reply is [`Answer::Read`].
    Read {
        /// The reply handle.
        token: T,
        /// What to read.
        request: ReadRequest,
    },
    /// Check a keyed write before its body is read. The reply is [`Answer::Early`].
    Early {
        /// The reply handle.
        token: T,
        /// The stream.
        path: String,
        /// The incarnation ID that the write expects.
        incarnation: Incarnation,
        /// The write's key.
        key: ProducerKey,
    },
    /// Query a snapshot. The reply is [`Answer::Snapshot`].
    Snapshot {
        /// The reply handle.
        token: T,
        /// The query.
        question: SnapshotQuery,
    },
    /// Locate bytes of a snapshot part. The reply is [`Answer::Located`].
    Locate {
        /// The reply handle.
        token: T,
        /// The stream, which decides the group.
        path: String,
        /// The part's object.
        object: u64,
        /// Which bytes of it.
        range: Range<u64>,
    },
    /// The result of the [`Output::Append`] in flight.
    Appended(Result<Vec<Location>, AppendError>),
    /// A checkpoint finished.
    Checkpointed {
        /// The group.
        group: GroupId,
        /// The result.
        result: Result<CheckpointDone, CheckpointError>,
    },
    /// Pin a fresh checkpoint of a group for copying. The reply is [`Answer::Pin`].
    Pin {
        /// The reply handle.
        token: T,
        /// The group.
        group: GroupId,
    },
    /// Confirm that this node leads a partition. The reply is [`Answer::Topology`], with the commit index.
    ConfirmLeader {
        /// The reply handle.
        token: T,
        /// The partition.
        group: GroupId,
    },
    /// An index lookup finished.
    Loaded {
        /// The group.
        group: GroupId,
        /// The result.
        result: Result<Vec<Found>, LookupError>,
        /// Microseconds that it took.
        took_us: u64,
    },
    /// The file space left in the WAL, if the disk cannot hold another segment.
    LogRoom(Option<u64>),
    /// An essential thread has ended. No more writes can be acknowledged.
    Failed(String),
    /// A tenth of a second has passed.
    Tick,
    /// A queue request. The reply is [`Answer::Queue`].
    Queue {
        /// The reply handle.
        token: T,
        /// The spool's number.
        spool: u32,
        /// The queue's name.
        queue: String,
        /// The request.
        request: highwater_queue::Request,
    },
    /// On the control leader: confirm the commit index with a majority. The reply is [`Answer::Topology`].
    ControlIndex {
        /// The reply handle.
        token: T,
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
        /// The reply handle.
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
    /// The problems that this node reports to the others have changed.
    Problems(Vec<highwater_cluster::report::ReportedProblem>),
    /// A request to the PDS. The reply is [`Answer::Pds`].
    Pds {
        /// The reply handle.
        token: T,
        /// The request.
        request: PdsRequest,
    },
    /// Make the contents of the PDS directory the only replica of a new group, which has this lineage.
    AdoptPds(Lineage),
    /// Whether this node has what it takes to serve the PDS. If not, it lets another replica lead.
    HostsPds(bool),
    /// The PDS directory does not replace the cluster's PDS after all, and may be rebuilt from it.
    CancelPdsReplacement,
}

impl<T> Input<T> {
    /// Whether it adds to the next WAL batch, and so can wait for the one in flight.
    pub(crate) fn is_write(&self) -> bool {
        match self {
            Self::Queue { request, .. } => request.is_write(),
            Self::Pds { request, .. } => matches!(request, PdsRequest::Commit { .. }),
            other => matches!(other, Self::Write { .. }),
        }
    }
}

/// An action that the shard core's driver must perform.
pub enum Output<T> {
    /// Send a reply.
    Answer(T, Answer),
    /// Make these frames durable as one batch, then report [`Input::Appended`]. At most one is in flight.
    Append(Vec<Frame>),
    /// Publish the control plane's state to the front ends, before any reply of the same turn.
    Publish(Arc<highwater_control::View>),
    /// Run a checkpoint, away from the shard's thread. One at a time.
    Checkpoint(GroupId, Checkpoint),
    /// Run an index lookup off the shard's thread, then report [`Input::Loaded`]. At most one per group is in flight.
    Load(GroupId, Load),
    /// Delete unreferenced data files, by dropping this on an I/O thread.
    Reclaim(Reclaim),
    /// Release an owner's WAL frames below a position.
    Release(OwnerId, u64),
    /// Notify the WAL that an owner will release nothing more, so that it does not block the others.
    Abandon(OwnerId),
    /// Every group has recorded its new history. Remove the restore marker, off the shard's thread.
    HistoryRecorded,
    /// The log or a thread failed: nothing will be acknowledged any more. Stop the node.
    Failed(String),
    /// Send a packet to a node.
    Send(u64, Packet),
    /// Publish the routes to the front ends, before any reply of the same turn.
    Routes(Arc<Routes>),
    /// Withdraw the published control plane state, because its API keys may be outdated.
    Unpublish,
    /// Replace a partition's store reader, or remove it.
    Reader(GroupId, Option<StoreReader>),
    /// Run a job away from the shard's thread, and report it with [`Input::JobDone`].
    Job(Job),
    /// Send these fork cleanup steps, and any follow-up steps in their results. Dropped ones are issued again.
    Cleanup(Vec<Cleanup>),
    /// Record a jump of the system clock in the data directory, or that there is none.
    ClockJump(Option<ClockJump>),
}

/// The reply to a request.
#[derive(Debug)]
pub enum Answer {
    /// To a write.
    Write(Result<WriteAnswer, Unavailable>),
    /// To a change of the control plane.
    Control(Result<ControlAnswer, Unavailable>),
    /// To a head.
    Head(Result<Result<Head, StreamRejection>, Unavailable>),
    /// To a read: where the bytes are.
    Read(Result<Result<ReadLocated, StreamRejection>, Unavailable>),
    /// To a snapshot query.
    Snapshot(Result<Result<SnapshotAnswer, StreamRejection>, Unavailable>),
    /// The location of a snapshot part's bytes.
    Located(Result<ObjectLocated, Unavailable>),
    /// To the early check of a keyed write.
    Early(Result<Option<WriteAnswer>, Unavailable>),
    /// To a pin request: the pinned checkpoint.
    Pin(Result<Pin, Unavailable>),
    /// To a request about a queue.
    Queue(Result<crate::api::queue::QueueLocated, Unavailable>),
    /// To a change of the topology.
    Topology(Result<Result<u64, Rejection>, Unavailable>),
    /// To a request to the PDS.
    Pds(Result<Session, Unavailable>),
}

/// A read whose bytes are located and not yet fetched.
#[derive(Debug)]
pub struct ReadLocated {
    /// The group that stores the bytes.
    pub group: GroupId,
    /// The blocks to read; `None` if there are none.
    pub plan: Option<ReadPlan>,
    /// Where the read begins.
    pub start: Offset,
    /// Where it ends.
    pub next: Offset,
    /// The stream's incarnation ID.
    pub incarnation: Incarnation,
    /// Its content type.
    pub content_type: String,
    /// Whether `next` is the stream's end.
    pub up_to_date: bool,
    /// Whether `next` is the end of a closed stream.
    pub closed: bool,
    /// Whether the read waited and no data arrived.
    pub timed_out: bool,
    /// Whether the plan includes the byte before `start`, which shows whether `start` is a message boundary.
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
