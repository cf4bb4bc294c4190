//! The inputs and outputs of the shard core, the state machine that runs all partitions of a node.
//!
//! A *driver* (the production threads or a simulator) supplies the inputs and performs the outputs. A *turn* is one
//! iteration of its event loop. Each request carries a reply handle, `token`, which is returned with its reply.

use super::answer::Answer;
use super::job::{Job, JobDone};
use super::load::Load;
use super::proposal::Proposal;
use super::request::Request;
use crate::api::ReadRequest;
use crate::api::pds::PdsRequest;
use crate::api::snapshot::SnapshotQuery;
use crate::data_dir::clock_jump::ClockJump;
use bytes::Bytes;
use highwater_base::codec::DecodeError;
use highwater_base::wire;
use highwater_base::{GroupId, Incarnation, Millis, OwnerId};
use highwater_cluster::version::{V3, V4, V6, V7, V9};
use highwater_cluster::{Lineage, NodeReport, ReplicaId, Topology};
use highwater_peer::SendQueue;
use highwater_store::{Checkpoint, CheckpointDone, CheckpointError, Found, LookupError, Reclaim, StoreReader};
use highwater_stream::ProducerKey;
use highwater_stream::fork::Cleanup;
use highwater_wal::{AppendError, Frame, Location};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// Smaller messages are copied out of their frame.
const SHARED_BYTES_MIN: usize = 1 << 20;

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

/// The messages from one node to another after one turn. A packet may be lost, repeated or reordered.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Packet {
    /// The random ID of the sending process.
    pub(crate) process: u64,
    pub(crate) report: Option<Box<NodeReport>>,
    pub(crate) messages: Vec<Envelope>,
    /// On the sender: the node is not writing, so the packet probably resembles earlier ones.
    #[serde(skip)]
    pub(crate) is_routine: bool,
}

impl Packet {
    /// Encodes it for a peer. `version` gives the protocol version of the connection; only a report depends on it.
    #[must_use]
    pub fn encode(&self, version: impl FnOnce() -> Option<u16>) -> Vec<u8> {
        let mut bytes = wire::encode_exact(self);
        let Some(report) = &self.report else { return bytes };
        let Some(version) = version() else { return bytes };
        // Each version appends its fields to those of the earlier ones.
        if version >= V3 {
            bytes = report.encode_v3(&bytes);
        }
        if version >= V4 {
            bytes = report.encode_v4(&bytes);
        }
        if version >= V6 {
            bytes = report.encode_v6(&bytes);
        }
        if version >= V7 {
            bytes = report.encode_v7(&bytes);
        }
        if version >= V9 {
            bytes = report.encode_v9(bytes);
        }
        bytes
    }

    /// Queues it for a peer of this protocol version, and returns whether all of it fit.
    ///
    /// Messages that would delay the rest become packets of their own, in their flows.
    pub fn enqueue(mut self, queue: &mut SendQueue, version: u16) -> bool {
        let mut urgent_bytes = 0;
        let mut deferred: Vec<(u64, Envelope)> = Vec::new();
        self.messages.retain(|envelope| {
            let bytes = urgent_bytes + envelope.message.len();
            if let Some(flow) = envelope.flow
                && (deferred.iter().any(|(earlier, _)| *earlier == flow) || !queue.may_hurry(flow, bytes))
            {
                deferred.push((flow, envelope.clone()));
                return false;
            }
            urgent_bytes = bytes;
            true
        });
        let is_empty = self.report.is_none() && self.messages.is_empty();
        // The compressed size of users' data would tell an observer about its contents.
        let compresses = self.is_routine && self.messages.iter().all(|envelope| !envelope.has_data);
        let push = if compresses { SendQueue::push_repetitive } else { SendQueue::push_urgent };
        let mut is_queued = is_empty || push(queue, self.encode(|| Some(version)).into());
        for (flow, Envelope { partition, from, to, message, .. }) in deferred {
            // A packet with no report and one message, up to that message's bytes.
            let head = wire::encode(&[], &(self.process, None::<()>, 1_usize, partition, from, to, message.len()));
            is_queued &= queue.push_parts(flow, head.into(), message);
        }
        is_queued
    }

    /// Reads a packet of any supported version.
    /// # Errors
    /// The decoder's.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        Self::decode_with(bytes, Bytes::copy_from_slice)
    }

    /// As [`Self::decode`], without copying a message that is most of the frame.
    pub(crate) fn decode_shared(frame: &Bytes) -> Result<Self, DecodeError> {
        // A small frame may be part of a much larger buffer, which a log entry would then keep alive.
        let is_large = |message: &[u8]| message.len() >= SHARED_BYTES_MIN.max(frame.len() / 2);
        Self::decode_with(
            frame,
            |bytes| if is_large(bytes) { frame.slice_ref(bytes) } else { Bytes::copy_from_slice(bytes) },
        )
    }

    fn decode_with(bytes: &[u8], keep: impl Fn(&[u8]) -> Bytes) -> Result<Self, DecodeError> {
        let ((process, report, count), mut rest): ((_, _, usize), _) = wire::decode_prefix(bytes)?;
        let mut packet = Self { process, report, messages: Vec::new(), is_routine: false };
        for _ in 0..count {
            let ((partition, from, to, length), after) = wire::decode_prefix(rest)?;
            let (message, after) = after.split_at_checked(length).ok_or(DecodeError::Short)?;
            packet.messages.push(Envelope { partition, from, to, message: keep(message), flow: None, has_data: false });
            rest = after;
        }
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
    /// On the sender: it must not overtake the earlier messages of this flow, such as its partition's appends.
    #[serde(skip)]
    pub flow: Option<u64>,
    /// On the sender: it may hold users' data.
    #[serde(skip)]
    pub has_data: bool,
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
    /// A request, which gets one [`Output::Answer`].
    Request {
        /// The reply handle.
        token: T,
        /// The request.
        request: Request,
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
    /// A packet from a node.
    Peer(u64, Packet),
    /// A connection to a node closed.
    Disconnected(u64),
    /// This node is a cluster member from now on. Holds the known peer addresses, its own included.
    Member(BTreeMap<u64, String>),
    /// The node is about to shut down: hand every leadership over.
    Leave,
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
    /// Make the contents of the PDS directory the only replica of a new group, which has this lineage.
    AdoptPds(Lineage),
    /// Whether this node has what it takes to serve the PDS. If not, it lets another replica lead.
    HostsPds(bool),
    /// The PDS directory does not replace the cluster's PDS after all, and may be rebuilt from it.
    CancelPdsReplacement,

    // Hidden variants keep the released spellings of `Request` working.
    #[doc(hidden)]
    Write { token: T, proposal: Proposal },
    #[doc(hidden)]
    Head { token: T, path: String, at: Millis },
    #[doc(hidden)]
    Read { token: T, request: ReadRequest },
    #[doc(hidden)]
    Early { token: T, path: String, incarnation: Incarnation, key: ProducerKey },
    #[doc(hidden)]
    Snapshot { token: T, question: SnapshotQuery },
    #[doc(hidden)]
    Locate { token: T, path: String, object: u64, range: Range<u64> },
    #[doc(hidden)]
    Pin { token: T, group: GroupId },
    #[doc(hidden)]
    Export { token: T, group: GroupId },
    #[doc(hidden)]
    Queue { token: T, spool: u32, queue: String, request: highwater_queue::Request },
    #[doc(hidden)]
    Pds { token: T, request: PdsRequest },
}

impl<T> Input<T> {
    /// A request with its reply handle.
    pub fn request(token: T, request: impl Into<Request>) -> Self {
        Self::Request { token, request: request.into() }
    }

    /// Whether it adds to the next WAL batch, and so can wait for the one in flight.
    pub(crate) fn is_write(&self) -> bool {
        matches!(self, Self::Request { request, .. } if request.is_write())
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
