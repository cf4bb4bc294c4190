//! Takes a request to its spool's primary, and reads the messages of the response there.

use crate::api::StorageFault;
use crate::api::Unavailable;
use crate::api::queue::{QueueAnswer, QueueLocated};
use crate::handle::Handle;
use crate::handle::forward::{self, Retry};
use crate::handle::read::{FETCH_INLINE_BYTES_MAX, RELOCATIONS_MAX};
use crate::network::CallError;
use crate::read_budget::Asker;
use crate::shard::Input;
use crate::threads::Reply;
use highwater_queue::api::Settle;
use highwater_queue::{Request, Response};
use highwater_store::{ReadError, ReadPlan};
use std::time::Duration;
use tokio::sync::oneshot;

/// Releases the leases of a response that does not reach its caller.
struct Undelivered<'a> {
    handle: &'a Handle,
    spool: u32,
    queue: &'a str,
    response: oneshot::Receiver<Result<QueueLocated, Unavailable>>,
    leases: Vec<(String, Settle)>,
}

fn releases(answer: &QueueAnswer) -> Vec<(String, Settle)> {
    let Ok(Response::Messages(messages, _)) = &answer.result else { return Vec::new() };
    messages.iter().filter_map(|message| Some((message.lease.clone()?.0, Settle::Release))).collect()
}

impl Drop for Undelivered<'_> {
    fn drop(&mut self) {
        self.response.close();
        if let Ok(Ok(located)) = self.response.try_recv() {
            self.leases = releases(&located.answer);
        }
        if !self.leases.is_empty() {
            let (token, request) =
                (Reply::Queue(oneshot::channel().0), Request::Settle(std::mem::take(&mut self.leases)));
            drop(self.handle.send(Input::Queue { token, spool: self.spool, queue: self.queue.to_owned(), request }));
        }
    }
}

impl Handle {
    /// Runs a request on the primary of an active spool. A write waits up to `confirm_wait` for its confirmations.
    /// Dropping the future cancels a receive, and not a write.
    /// # Errors
    /// `OutcomeUnknown` if a write may still take effect. After any other error nothing was written.
    pub async fn spool_request(
        &self,
        spool: u32,
        queue: &str,
        request: &Request,
        confirm_wait: Duration,
    ) -> Result<QueueAnswer, Unavailable> {
        let retry = if request.is_write() { Retry { timeout: confirm_wait, ..Retry::WRITE } } else { Retry::READ };
        let remote = |node| async move {
            let call = forward::Request::Queue(spool, queue.to_owned(), request.clone());
            self.forwarding().ok_or(CallError::NotSent)?.call(node, &call).await
        };
        // Also on a single node, which elects itself after every start.
        self.at_leader(self.groups() + spool, retry, remote, || self.queue_here(spool, queue, request)).await
    }

    pub(crate) async fn queue_here(
        &self,
        spool: u32,
        queue: &str,
        request: &Request,
    ) -> Result<QueueAnswer, Unavailable> {
        let lost = || {
            if request.is_write() {
                Unavailable::OutcomeUnknown { leadership_lost: false }
            } else {
                Unavailable::GroupRestarting
            }
        };
        for _ in 0..RELOCATIONS_MAX {
            let (sender, response) = oneshot::channel();
            let mut undelivered = Undelivered { handle: self, spool, queue, response, leases: Vec::new() };
            self.send(Input::Queue {
                token: Reply::Queue(sender),
                spool,
                queue: queue.to_owned(),
                request: request.clone(),
            })?;
            let located = (&mut undelivered.response).await.map_err(|_| lost())??;
            if located.plans.is_empty() {
                return Ok(located.answer);
            }
            undelivered.leases = releases(&located.answer);
            let fetched = Box::pin(self.fetch_messages(located)).await;
            // Corrupt messages keep their leases, so that those after them are still delivered.
            if matches!(fetched, Ok(Some(_)) | Err(Unavailable::StoredBytesDamaged(_))) {
                undelivered.leases.clear();
            }
            if let Some(answer) = fetched? {
                return Ok(answer);
            }
        }
        Err(Unavailable::Internal("the messages were relocated during every read attempt; try again".to_owned()))
    }

    /// `None` if a checkpoint has moved the messages.
    async fn fetch_messages(&self, located: QueueLocated) -> Result<Option<QueueAnswer>, Unavailable> {
        let (group, reader) = (located.group, self.shared.reader(located.group));
        let cold = located.plans.iter().find(|plan| reader.as_ref().is_some_and(|reader| reader.reaches_out(plan)));
        let (permit, bytes) = (self.cold_place(cold, group).await?, located.plans.iter().map(ReadPlan::length).sum());
        let fetched = if permit.is_none() && bytes <= FETCH_INLINE_BYTES_MAX {
            located.fetch(reader.as_deref())
        } else {
            let _memory = self.shared.rooms.wait(bytes, Asker::NOBODY).await.ok_or(Unavailable::ReadBytesExhausted)?;
            let fetched = tokio::task::spawn_blocking(move || located.fetch(reader.as_deref())).await;
            fetched.map_err(|error| Unavailable::Internal(error.to_string()))?
        };
        let (file, position, what) = match fetched {
            Ok(answer) => return Ok(Some(answer)),
            Err(ReadError::Moved) => return Ok(None),
            Err(ReadError::Damaged { path, position, fault }) => (path, position, fault.to_string()),
            Err(ReadError::LogDamaged(why)) => (self.shared.data.join("wal"), 0, why),
            Err(error) => return Err(self.read_failed(&error)),
        };
        let (file, error) = (file.display().to_string(), Unavailable::StoredBytesDamaged(what.clone()));
        self.shared.storage.note(StorageFault {
            group: group.0,
            file,
            position,
            what,
            stream: None,
            snapshot: false,
            from: None,
            to: None,
        });
        Err(error)
    }
}
