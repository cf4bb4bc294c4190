//! Reply handles for production, which deliver the shard's replies to a waiting task or to the node that forwarded the
//! request.

use super::Admission;
use crate::api::{ControlAnswer, Unavailable, WriteAnswer};
use crate::network::{CallId, Network};
use crate::shard::{Answer, ObjectLocated, QueueLocated, ReadLocated, SnapshotAnswer, Token};
use highwater_cluster::Rejection;
use highwater_queue::format::{Version1, Version4};
use highwater_store::Pin;
use highwater_stream::{Head, StreamRejection};
use std::sync::Arc;
use tokio::sync::oneshot::Sender;

/// A waiting task. A write keeps its body's memory reservation until the reply is sent.
pub(crate) enum Reply {
    Write(Sender<Result<WriteAnswer, Unavailable>>, Option<Admission>),
    /// A write that another node forwarded. Its response is queued, and flushed with the others of the same event-loop
    /// iteration.
    Forwarded(Arc<Network>, CallId),
    /// The same for a queue write in format version 1.
    ForwardedVersion1(Arc<Network>, CallId),
    /// The same in format version 4.
    ForwardedVersion4(Arc<Network>, CallId),
    Queue(Sender<Result<QueueLocated, Unavailable>>),
    Topology(Sender<Result<Result<u64, Rejection>, Unavailable>>),
    Control(Sender<Result<ControlAnswer, Unavailable>>),
    Head(Sender<Result<Result<Head, StreamRejection>, Unavailable>>),
    Read(Sender<Result<Result<ReadLocated, StreamRejection>, Unavailable>>),
    Early(Sender<Result<Option<WriteAnswer>, Unavailable>>),
    Pin(Sender<Result<Pin, Unavailable>>),
    Snapshot(Sender<Result<Result<SnapshotAnswer, StreamRejection>, Unavailable>>),
    Located(Sender<Result<ObjectLocated, Unavailable>>),
    /// For callers that may be threads or tasks.
    Callback(Box<dyn FnOnce(Answer) + Send>),
}

impl Reply {
    /// Sends a reply, or drops it if the task has gone.
    pub fn send(self, answer: Answer) {
        let gone = match (self, answer) {
            (Self::Write(sender, admission), Answer::Write(answer)) => {
                drop(admission);
                sender.send(answer).is_err()
            }
            (Self::Forwarded(network, call), Answer::Write(answer)) => return network.respond(call, &answer),
            (Self::Forwarded(network, call), Answer::Queue(located)) => {
                return network.respond(call, &located.map(|located| located.answer));
            }
            (Self::ForwardedVersion1(network, call), Answer::Queue(located)) => {
                return network.respond(call, &located.map(|located| Version1(located.answer)));
            }
            (Self::ForwardedVersion4(network, call), Answer::Queue(located)) => {
                return network.respond(call, &located.map(|located| Version4(located.answer)));
            }
            (Self::Queue(sender), Answer::Queue(answer)) => sender.send(answer).is_err(),
            (Self::Topology(sender), Answer::Topology(answer)) => sender.send(answer).is_err(),
            (Self::Control(sender), Answer::Control(answer)) => sender.send(answer).is_err(),
            (Self::Head(sender), Answer::Head(answer)) => sender.send(answer).is_err(),
            (Self::Read(sender), Answer::Read(answer)) => sender.send(answer).is_err(),
            (Self::Early(sender), Answer::Early(answer)) => sender.send(answer).is_err(),
            (Self::Pin(sender), Answer::Pin(answer)) => sender.send(answer).is_err(),
            (Self::Snapshot(sender), Answer::Snapshot(answer)) => sender.send(answer).is_err(),
            (Self::Located(sender), Answer::Located(answer)) => sender.send(answer).is_err(),
            (Self::Callback(callback), answer) => return callback(answer),
            // The core always replies with the kind that matches the request.
            _ => unreachable!("an answer of another kind than its question"),
        };
        if gone {
            tracing::trace!("dropped a reply because its caller has gone");
        }
    }
}

impl Token for Reply {
    fn abandoned(&self) -> bool {
        match self {
            Self::Write(sender, _) => sender.is_closed(),
            Self::Forwarded(..) | Self::ForwardedVersion1(..) | Self::ForwardedVersion4(..) | Self::Callback(_) => {
                false
            }
            Self::Queue(sender) => sender.is_closed(),
            Self::Topology(sender) => sender.is_closed(),
            Self::Control(sender) => sender.is_closed(),
            Self::Head(sender) => sender.is_closed(),
            Self::Read(sender) => sender.is_closed(),
            Self::Early(sender) => sender.is_closed(),
            Self::Pin(sender) => sender.is_closed(),
            Self::Snapshot(sender) => sender.is_closed(),
            Self::Located(sender) => sender.is_closed(),
        }
    }
}
