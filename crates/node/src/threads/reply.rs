//! Reply handles for production, which deliver the shard's replies to a waiting caller or to the node that forwarded the
//! request.

use super::Admission;
use crate::network::{CallId, Network};
use crate::shard::{Answer, Token};
use std::sync::{Arc, mpsc};
use tokio::sync::oneshot;

/// Encodes a reply in the format of the calling node, and queues it.
pub(crate) type Respond = fn(&Network, CallId, Answer);

/// Who waits for a reply.
pub(crate) enum Reply {
    /// A task. A write keeps its body's memory reservation until the reply is sent.
    Task(oneshot::Sender<Answer>, Option<Admission>),
    /// A blocked thread.
    Thread(mpsc::Sender<Answer>),
    /// A node that forwarded a write. Its response is flushed with the others of the same event-loop iteration.
    Peer(Arc<Network>, CallId, Respond),
}

impl Reply {
    /// Sends a reply, or drops it if the caller has gone.
    pub fn send(self, answer: Answer) {
        let gone = match self {
            Self::Task(sender, admission) => {
                drop(admission);
                sender.send(answer).is_err()
            }
            Self::Thread(sender) => sender.send(answer).is_err(),
            Self::Peer(network, call, respond) => return respond(&network, call, answer),
        };
        if gone {
            tracing::trace!("dropped a reply because its caller has gone");
        }
    }
}

impl Token for Reply {
    fn abandoned(&self) -> bool {
        matches!(self, Self::Task(sender, _) if sender.is_closed())
    }
}
