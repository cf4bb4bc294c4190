//! Reply handles for production, which deliver the shard's replies to a waiting caller or to the node that forwarded the
//! request.

use super::Admission;
use crate::api::queue::QueueAnswer;
use crate::network::{CallId, Network};
use crate::shard::request::{Call as _, Queue};
use crate::shard::{Answer, Input, Token};
use highwater_queue::api::Settle;
use highwater_queue::{Request, Response};
use std::sync::{Arc, mpsc};
use tokio::sync::oneshot;

/// Encodes a reply in the format of the calling node, and queues it.
pub(crate) type Respond = fn(&Network, CallId, Answer);

/// Who waits for a reply.
pub(crate) enum Reply {
    /// A task. A write keeps its body's memory reservation until the reply is sent.
    Task(oneshot::Sender<Answer>, Option<Admission>),
    /// A task that receives messages, with the spool and queue in which to release them if it has gone.
    Receiver(oneshot::Sender<Answer>, u32, Box<str>),
    /// A blocked thread.
    Thread(mpsc::Sender<Answer>),
    /// A node that forwarded a write. Its response is flushed with the others of the same event-loop iteration.
    Peer(Arc<Network>, CallId, Respond),
}

impl Reply {
    /// Sends a reply, or drops it if the caller has gone. Returns the request that releases a dropped reply's leases.
    #[must_use]
    pub fn send(self, answer: Answer) -> Option<Input<Self>> {
        let gone = match self {
            Self::Task(sender, admission) => {
                drop(admission);
                sender.send(answer).is_err()
            }
            Self::Receiver(sender, spool, queue) => {
                let undelivered = sender.send(answer).err()?;
                return release_request(undelivered, spool, queue.into());
            }
            Self::Thread(sender) => sender.send(answer).is_err(),
            Self::Peer(network, call, respond) => {
                respond(&network, call, answer);
                false
            }
        };
        if gone {
            tracing::trace!("dropped a reply because its caller has gone");
        }
        None
    }
}

/// The operations that release the leases of a response.
pub(crate) fn releases(answer: &QueueAnswer) -> Vec<(String, Settle)> {
    let Ok(Response::Messages(messages, _)) = &answer.result else { return Vec::new() };
    messages.iter().filter_map(|message| Some((message.lease.clone()?.0, Settle::Release))).collect()
}

fn release_request(undelivered: Answer, spool: u32, queue: String) -> Option<Input<Reply>> {
    let leases = releases(&Queue::response(undelivered).ok()?.answer);
    if leases.is_empty() {
        return None;
    }
    // No task waits for the result. If the release fails, the leases expire.
    let (sender, _) = oneshot::channel();
    let release = Queue { spool, queue, request: Request::Settle(leases) };
    Some(Input::Request { token: Reply::Task(sender, None), request: release.into() })
}

impl Token for Reply {
    fn abandoned(&self) -> bool {
        matches!(self, Self::Task(sender, _) | Self::Receiver(sender, ..) if sender.is_closed())
    }
}
