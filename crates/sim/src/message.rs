//! The requests and replies that clients and SQLite processes exchange with the server in the single-server simulation.

use crate::oracle::control::OrderId;
use highwater_base::{Incarnation, Offset};
use highwater_client::{Answer, HeadAnswer, ReadResponse, WriteKind, Written};
use highwater_node::ReadRequest;
use highwater_stream::{Operation, PublishSnapshot};

/// The sender of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Party {
    /// A client of plain byte streams or of the control plane, by index.
    Client(usize),
    /// A SQLite process, by index.
    Database(usize),
}

/// A write, by its number in the oracle's register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId(pub usize);

/// A request.
#[derive(Debug, Clone)]
pub enum ClientRequest {
    /// A write.
    Write {
        /// The stream.
        path: String,
        /// What to do.
        operation: Operation,
        /// The write's ID in the oracle. Retries share it.
        write: WriteId,
    },
    /// A read of a stream's metadata.
    Head {
        /// The stream.
        path: String,
    },
    /// A range of a stream.
    Read(ReadRequest),
    /// Publishes previously uploaded parts as a snapshot. The server first reads them to check the digest.
    Commit {
        /// The stream.
        path: String,
        /// The snapshot to publish. The server checks its digest.
        publish: PublishSnapshot,
        /// Its parts.
        parts: Vec<Incarnation>,
        /// The write's ID in the oracle.
        write: WriteId,
    },
    /// A read of the snapshot at an offset.
    Snapshot {
        /// The stream.
        path: String,
        /// If set, the stream must have this incarnation ID.
        incarnation: Option<Incarnation>,
        /// Where the snapshot is.
        offset: Offset,
    },
    /// A change of the control plane.
    Control {
        /// The change.
        operation: highwater_control::Operation,
        /// The change's ID in the oracle.
        order: OrderId,
    },
}

impl ClientRequest {
    /// The kind of write, which decides what a successful response must contain.
    #[must_use]
    pub fn kind(&self) -> WriteKind {
        let Self::Write { operation, .. } = self else { return WriteKind::Delete };
        match operation.inner() {
            Operation::Create(_) => WriteKind::Create,
            Operation::Append(append) if append.producer.is_some() => WriteKind::Keyed,
            Operation::Append(_) => WriteKind::Keyless,
            _ => WriteKind::Delete,
        }
    }

    /// Whether the reply is plain text, because the SQLite extension's client has no parser for this request.
    #[must_use]
    pub fn has_text_reply(&self) -> bool {
        match self {
            Self::Commit { .. } | Self::Snapshot { .. } | Self::Control { .. } => true,
            Self::Write { operation, .. } => {
                !matches!(operation.inner(), Operation::Create(_) | Operation::Append(_) | Operation::Delete { .. })
            }
            Self::Head { .. } | Self::Read(_) => false,
        }
    }

    /// Bytes of the request's body.
    #[must_use]
    pub fn body_bytes(&self) -> u64 {
        match self {
            Self::Write { operation, .. } => operation.body().len() as u64,
            _ => 0,
        }
    }

    /// Whether a proxy may send it twice. Keyed writes are idempotent.
    #[must_use]
    pub fn repeatable(&self) -> bool {
        matches!(self.kind(), WriteKind::Keyed)
    }

    /// A summary for the trace.
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Self::Head { path } => format!("head {path}"),
            Self::Read(request) => format!("read {} {:?} {}", request.path, request.from, request.length_max),
            Self::Commit { path, parts, write, .. } => {
                format!("publish {} parts of {path}, write {}", parts.len(), write.0)
            }
            Self::Snapshot { path, offset, .. } => format!("snapshot {offset} of {path}"),
            Self::Control { operation, order } => format!("{operation:?}, order {}", order.0),
            Self::Write { path, operation, write } => {
                let what = match operation.inner() {
                    Operation::StagePart { part, body, .. } => format!("stage {} bytes as {part}", body.len()),
                    Operation::PublishSnapshot(publish) => format!("publish {}", publish.offset),
                    Operation::Create(create) => format!("create {}", create.new_incarnation),
                    Operation::Delete { incarnation } => format!("delete {incarnation:?}"),
                    Operation::Touch { .. }
                    | Operation::Expire { .. }
                    | Operation::DiscardParts { .. }
                    | Operation::Retain { .. }
                    | Operation::History { .. }
                    | Operation::Fork { .. }
                    | Operation::Chunks { .. }
                    | Operation::AsOwner { .. }
                    | Operation::Heartbeat { .. }
                    | Operation::SetRetention { .. }
                    | Operation::Lead => format!("{operation:?}"),
                    Operation::Append(append) => match &append.producer {
                        Some(key) => format!("append {}/{}/{}", key.id, key.epoch, key.seq),
                        None => format!("append, close: {}", append.close),
                    },
                };
                format!("{what} on {path}, write {}", write.0)
            }
        }
    }

    /// The result of a request that got no response.
    #[must_use]
    pub fn unanswered(&self, why: &str) -> Reply {
        match self {
            request if request.has_text_reply() => Reply::Told { done: false, words: why.to_owned() },
            Self::Write { .. } => Reply::Written(Answer::none(why.to_owned())),
            Self::Head { .. } => Reply::Head(HeadAnswer { identity: None, answer: Answer::none(why.to_owned()) }),
            _ => Reply::Read(Answer::none(why.to_owned())),
        }
    }
}

/// The result of a request, as the sender sees it.
#[derive(Debug, Clone)]
pub enum Reply {
    /// The result of a create, an append or a delete.
    Written(Answer<Written>),
    /// The result of a metadata read.
    Head(HeadAnswer),
    /// The result of a read.
    Read(Answer<ReadResponse>),
    /// A plain-text result, for requests that the SQLite extension's client never sends and so cannot parse.
    Told {
        /// Whether it succeeded.
        done: bool,
        /// A description of the result.
        words: String,
    },
}

impl Reply {
    /// A summary for the trace.
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Self::Written(answer) => format!("written {} {}", answer.status, answer.code),
            Self::Head(head) => format!("head {} {}", head.answer.status, head.answer.code),
            Self::Read(answer) => format!("read {} {}", answer.status, answer.code),
            Self::Told { words, .. } => words.clone(),
        }
    }

    /// Whether a success came back.
    #[must_use]
    pub fn succeeded(&self) -> bool {
        let status = match self {
            Self::Written(answer) => answer.status,
            Self::Head(head) => head.answer.status,
            Self::Read(answer) => answer.status,
            Self::Told { done, .. } => return *done,
        };
        (200..300).contains(&status)
    }
}
