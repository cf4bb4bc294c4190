//! The requests that a node takes. One table gives each request's fields and its response.

use super::answer::{Answer, ReadLocated};
use super::proposal::{Proposal, WriteTarget};
use crate::api::pds::{PdsRequest, Session, Space};
use crate::api::queue::QueueLocated;
use crate::api::route::group_of;
use crate::api::snapshot::{ObjectLocated, SnapshotAnswer, SnapshotQuery};
use crate::api::{ControlAnswer, ReadRequest, Unavailable, WriteAnswer};
use highwater_api::copies::{Exchange, Update};
use highwater_base::{GroupId, Incarnation, Millis};
use highwater_cluster::{PartitionId, Rejection};
use highwater_stream::{ProducerKey, StreamRejection};
use std::ops::Range;

/// Ties a request to the type of its response.
pub trait Call: Into<Request> {
    /// What an available partition responds.
    type Response;

    /// Takes the response out of the reply to this request.
    /// # Errors
    /// Why the partition was unavailable, or `Internal` for the reply to another kind of request.
    fn response(answer: Answer) -> Result<Self::Response, Unavailable>;
}

/// Builds the failure response that a caller expects.
pub(crate) type Failure = fn(Unavailable) -> Answer;

/// For each row `Name { fields } -> Variant(Response)`, defines a variant of the enum, and a struct that implements
/// `Call`. `Variant` is the `Answer` that carries the response. `includes` nests another such enum.
macro_rules! requests {
    (
        $(#[$enum_doc:meta])*
        enum $enum:ident $(includes $nested:ident)? {
            $($(#[$doc:meta])* $name:ident { $($field:ident: $type:ty),* } -> $answer:ident($response:ty);)*
        }
    ) => {
        $(#[$enum_doc])*
        #[derive(Debug)]
        #[non_exhaustive]
        #[allow(missing_docs, reason = "a row's comment covers its fields")]
        pub enum $enum {
            $($nested($nested),)?
            $($(#[$doc])* $name { $($field: $type),* },)*
        }

        impl $enum {
            pub(crate) fn failure(&self) -> Failure {
                match self {
                    $(Self::$nested(nested) => nested.failure(),)?
                    $(Self::$name { .. } => |why| Answer::$answer(Err(why)),)*
                }
            }
        }

        $(
            $(#[$doc])*
            #[derive(Debug)]
            #[allow(missing_docs, reason = "a row's comment covers its fields")]
            pub struct $name { $(pub $field: $type),* }

            impl From<$name> for Request {
                #[inline]
                fn from($name { $($field),* }: $name) -> Self {
                    $enum::$name { $($field),* }.into()
                }
            }

            impl Call for $name {
                type Response = $response;

                #[inline]
                fn response(answer: Answer) -> Result<$response, Unavailable> {
                    match answer {
                        Answer::$answer(response) => response,
                        _ => Err(mismatch(stringify!($name))),
                    }
                }
            }
        )*
    };
}

requests! {
    /// A request for one partition.
    enum Request includes Query {
        /// Commits and applies a write to a stream.
        Write { proposal: Proposal } -> Write(WriteAnswer);
        /// Commits and applies a change of keys, accounts or plans.
        ChangeControl { proposal: Proposal } -> Control(ControlAnswer);
        /// Commits and applies a change of the topology.
        ChangeTopology { proposal: Proposal } -> Topology(Result<u64, Rejection>);
        /// Confirms the control group's commit index with a majority.
        ControlIndex {} -> Topology(Result<u64, Rejection>);
        /// Locates a byte range of the snapshot part that is stored as `object`, in the group of the stream at `path`.
        Locate { path: String, object: u64, range: Range<u64> } -> Located(ObjectLocated);
        /// Records the state of database copies in one stream group, and responds with what has changed for them.
        Copies { group: GroupId, exchange: Exchange } -> Copies(Update);
        /// A request for a queue in this spool.
        Queue { spool: u32, queue: String, request: highwater_queue::Request } -> Queue(QueueLocated);
        /// A request for the PDS.
        Pds { request: PdsRequest } -> Pds(Session);
        /// Confirms that this node leads a partition, and responds with the commit index.
        ConfirmLeader { group: GroupId } -> Topology(Result<u64, Rejection>);
        /// Pins a fresh checkpoint that holds every acknowledged write, for copying.
        Pin { group: GroupId } -> Pin(highwater_store::Pin);
        /// Pins a fresh checkpoint for a replica that needs a snapshot. The partition need not have a quorum.
        Export { group: GroupId } -> Pin(highwater_store::Pin);
    }
}

requests! {
    /// A read-only request for one stream.
    enum Query {
        /// Reads a stream's metadata at the time `at`.
        Head { path: String, at: Millis } -> Head(Result<highwater_stream::Head, StreamRejection>);
        /// Locates a range of a stream.
        Read { request: ReadRequest } -> Read(Result<ReadLocated, StreamRejection>);
        /// Checks a keyed write, which expects this incarnation, before its body is read.
        Early { path: String, incarnation: Incarnation, key: ProducerKey } -> Early(Option<WriteAnswer>);
        /// Queries a snapshot.
        Snapshot { query: SnapshotQuery } -> Snapshot(Result<SnapshotAnswer, StreamRejection>);
    }
}

#[cold]
fn mismatch(request: &str) -> Unavailable {
    Unavailable::Internal(format!("a {request} request got the response to another kind of request"))
}

impl From<Query> for Request {
    fn from(query: Query) -> Self {
        Self::Query(query)
    }
}

impl From<Proposal> for Request {
    fn from(proposal: Proposal) -> Self {
        match proposal.place {
            WriteTarget::Stream(_) => Self::Write { proposal },
            WriteTarget::Control if proposal.changes_topology() => Self::ChangeTopology { proposal },
            WriteTarget::Control => Self::ChangeControl { proposal },
        }
    }
}

impl Request {
    /// The number of the partition that it is for, in a cluster of `groups` stream groups.
    pub(crate) fn partition(&self, groups: u32) -> u32 {
        match self {
            Self::Write { proposal } | Self::ChangeControl { proposal } | Self::ChangeTopology { proposal } => {
                proposal.partition(groups)
            }
            Self::Query(query) => group_of(query.path(), groups).0,
            Self::Locate { path, .. } => group_of(path, groups).0,
            Self::Copies { group, .. } => group.0,
            Self::Queue { spool, .. } => PartitionId::Spool(*spool).number(groups),
            Self::ControlIndex {} => PartitionId::Control.number(groups),
            Self::Pds { .. } => PartitionId::Pds.number(groups),
            Self::ConfirmLeader { group } | Self::Pin { group } | Self::Export { group } => group.0,
        }
    }

    /// Whether it adds to the log.
    pub(crate) fn is_write(&self) -> bool {
        match self {
            Self::Write { .. } | Self::ChangeControl { .. } | Self::ChangeTopology { .. } => true,
            Self::Queue { request, .. } => request.is_write(),
            Self::Pds { request } => matches!(request, PdsRequest::Commit { .. }),
            Self::Query(_) | Self::Locate { .. } | Self::Copies { .. } | Self::ControlIndex {} => false,
            Self::ConfirmLeader { .. } | Self::Pin { .. } | Self::Export { .. } => false,
        }
    }

    /// The bytes with which its log entry is expected to end.
    pub(crate) fn payload(&self) -> &[u8] {
        /// Covers the entry's header and the command's time, which the leader fills in.
        const STAMPED_BYTES: usize = 32;
        let record = match self {
            Self::Write { proposal } => &proposal.record,
            Self::Pds { request: PdsRequest::Commit { entries, space: Space::Leaving(_), .. } }
                if entries.len() == 1 =>
            {
                &entries[0]
            }
            Self::Queue { request: highwater_queue::Request::Send(batch), .. } => return batch.payload(),
            _ => return &[],
        };
        record.get(STAMPED_BYTES..).unwrap_or_default()
    }

    /// What its caller is told if the node stops without a reply.
    pub(crate) fn unanswered(&self) -> Unavailable {
        if self.is_write() {
            Unavailable::OutcomeUnknown { leadership_lost: false }
        } else {
            Unavailable::GroupRestarting
        }
    }
}

impl Query {
    /// The stream that it is about.
    pub(crate) fn path(&self) -> &str {
        match self {
            Self::Head { path, .. } | Self::Early { path, .. } => path,
            Self::Read { request } => &request.path,
            Self::Snapshot { query } => &query.path,
        }
    }
}
