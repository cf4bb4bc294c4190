//! The requests that services take.

use super::input::{Answer, Proposal};
use super::partition::Failure;
use crate::api::ReadRequest;
use crate::api::pds::PdsRequest;
use crate::api::route::group_of;
use crate::api::snapshot::SnapshotQuery;
use highwater_base::{Incarnation, Millis};
use highwater_cluster::PartitionId;
use highwater_stream::ProducerKey;
use std::ops::Range;

/// A request for the service of one partition.
pub(crate) enum Request {
    Write(Proposal),
    Query(Query),
    ControlIndex,
    Locate { path: String, object: u64, range: Range<u64> },
    Queue { spool: u32, queue: String, request: highwater_queue::Request },
    Pds(PdsRequest),
}

impl Request {
    /// The partition that it is for, in a cluster of `groups` stream groups.
    pub fn partition(&self, groups: u32) -> PartitionId {
        match self {
            Self::Write(proposal) => proposal.partition_id(groups),
            Self::Query(query) => PartitionId::Streams(group_of(query.path(), groups).0),
            Self::Locate { path, .. } => PartitionId::Streams(group_of(path, groups).0),
            Self::Queue { spool, .. } => PartitionId::Spool(*spool),
            Self::ControlIndex => PartitionId::Control,
            Self::Pds(_) => PartitionId::Pds,
        }
    }

    /// Builds the failure response that its caller expects.
    pub fn failure(&self) -> Failure {
        match self {
            Self::Write(proposal) => proposal.failure(),
            Self::Query(query) => query.failure(),
            Self::Locate { .. } => |why| Answer::Located(Err(why)),
            Self::Queue { .. } => |why| Answer::Queue(Err(why)),
            Self::ControlIndex => |why| Answer::Topology(Err(why)),
            Self::Pds(_) => |why| Answer::Pds(Err(why)),
        }
    }
}

/// A read-only query of a stream.
pub(crate) enum Query {
    Head { path: String, at: Millis },
    Read(ReadRequest),
    Early { path: String, incarnation: Incarnation, key: ProducerKey },
    Snapshot(SnapshotQuery),
}

impl Query {
    /// The stream that it is about.
    pub fn path(&self) -> &str {
        match self {
            Self::Head { path, .. } | Self::Early { path, .. } => path,
            Self::Read(request) => &request.path,
            Self::Snapshot(question) => &question.path,
        }
    }

    pub fn failure(&self) -> Failure {
        match self {
            Self::Head { .. } => |why| Answer::Head(Err(why)),
            Self::Read(_) => |why| Answer::Read(Err(why)),
            Self::Early { .. } => |why| Answer::Early(Err(why)),
            Self::Snapshot(_) => |why| Answer::Snapshot(Err(why)),
        }
    }
}
