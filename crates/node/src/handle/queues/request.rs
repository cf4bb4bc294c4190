//! Sends a queue request to the primary of its spool (the replicated log that stores the queue). The primary reads the
//! response's message bodies from disk.

use crate::api::StorageFault;
use crate::api::Unavailable;
use crate::api::queue::{QueueAnswer, QueueLocated};
use crate::handle::Handle;
use crate::handle::forward::Retry;
use crate::handle::read::{FETCH_INLINE_BYTES_MAX, RELOCATIONS_MAX};
use crate::read_budget::ClientId;
use crate::shard::Answer;
use crate::shard::request::{Call as _, Queue};
use crate::threads::releases;
use highwater_cluster::PartitionId;
use highwater_queue::api::{Receive, Settle};
use highwater_queue::{Request, Response};
use highwater_store::{ReadError, ReadPlan};
use std::borrow::Cow;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// A receive times out this long after its wait ends, but not before `RECEIVE_TIMEOUT_MIN`, so that even a short one
/// has time to find the primary.
const RECEIVE_SLACK: Duration = Duration::from_millis(1_500);
const RECEIVE_TIMEOUT_MIN: Duration = Duration::from_secs(10);

/// A request as it is sent now: a receive waits only for what is left of its wait, to the nearest second.
fn remaining(request: &Request, began: Instant) -> Cow<'_, Request> {
    let Request::Receive(receive) = request else { return Cow::Borrowed(request) };
    let waited = (began.elapsed() + Duration::from_millis(500)).as_secs();
    if waited == 0 {
        return Cow::Borrowed(request);
    }
    Cow::Owned(Request::Receive(Receive {
        wait_seconds: receive.wait_seconds.saturating_sub(waited),
        ..receive.clone()
    }))
}

/// Releases the leases of a response that does not reach its caller. The shard releases those of a later response.
struct Undelivered<'a> {
    handle: &'a Handle,
    spool: u32,
    queue: &'a str,
    response: oneshot::Receiver<Answer>,
    leases: Vec<(String, Settle)>,
}

fn message_ids(answer: &QueueAnswer) -> Vec<u64> {
    let Ok(Response::Messages(messages, _)) = &answer.result else { return Vec::new() };
    messages.iter().map(|message| message.id).collect()
}

/// The store object that holds all of a response's messages, if one does.
fn only_object(answer: &QueueAnswer) -> Option<u64> {
    let Ok(Response::Messages(messages, _)) = &answer.result else { return None };
    let (object, _) = messages.first()?.stored;
    messages.iter().all(|message| message.stored.0 == object).then_some(object)
}

/// Names the messages of a read that failed, so that the queue's owner can delete them.
fn describe_corruption(fault: &str, ids: &[u64]) -> String {
    let listed = Vec::from_iter(ids.iter().map(u64::to_string)).join(", ");
    match ids {
        [] => fault.to_owned(),
        [_] => format!("{fault}, in message {listed}"),
        _ => format!("{fault}, in at least one of the messages {listed}"),
    }
}

impl Drop for Undelivered<'_> {
    fn drop(&mut self) {
        self.response.close();
        if let Ok(Ok(located)) = self.response.try_recv().map(Queue::response) {
            self.leases = releases(&located.answer);
        }
        if !self.leases.is_empty() {
            let request = Request::Settle(std::mem::take(&mut self.leases));
            let release = Queue { spool: self.spool, queue: self.queue.to_owned(), request };
            drop(self.handle.submit(release.into(), None));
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
        self.spool_request_since(Instant::now(), spool, queue, request, confirm_wait).await
    }

    /// The same for a request that began earlier. A receive's wait counts from then, however often it is repeated.
    pub(super) async fn spool_request_since(
        &self,
        began: Instant,
        spool: u32,
        queue: &str,
        request: &Request,
        confirm_wait: Duration,
    ) -> Result<QueueAnswer, Unavailable> {
        let bytes = if let Request::Send(batch) = request { batch.payload().len() } else { 0 };
        let _turn = if self.needs_turn(bytes) { Box::pin(self.await_turn(bytes as u64)).await? } else { None };
        let retry = if request.is_write() {
            Retry { timeout: confirm_wait, awaits_transfers: false, ..Retry::WRITE }
        } else {
            Retry::READ
        };
        // Boxed, so that the future of a local request does not carry its state.
        let remote = |node| Box::pin(self.forward_to(node, spool, queue, remaining(request, began).into_owned()));
        let local = || async move { self.queue_here(spool, queue, &remaining(request, began)).await };
        let partition = self.number_of(PartitionId::Spool(spool));
        // Also on a single node, which elects itself after every start.
        let attempts = std::pin::pin!(self.at_leader(partition, retry, remote, local));
        let Request::Receive(receive) = request else { return attempts.await };
        let limit = (Duration::from_secs(receive.wait_seconds) + RECEIVE_SLACK).max(RECEIVE_TIMEOUT_MIN);
        timeout_at(began + limit, attempts).await.unwrap_or(Err(Unavailable::NoLeader { group: partition }))
    }

    pub(crate) async fn queue_here(
        &self,
        spool: u32,
        queue: &str,
        request: &Request,
    ) -> Result<QueueAnswer, Unavailable> {
        for _ in 0..RELOCATIONS_MAX {
            let call = Queue { spool, queue: queue.to_owned(), request: request.clone() };
            let (response, unanswered) = self.submit(call.into(), None)?;
            let mut undelivered = Undelivered { handle: self, spool, queue, response, leases: Vec::new() };
            let answer = (&mut undelivered.response).await.map_err(|_| unanswered)?;
            let located = Queue::response(answer)?;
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
        let group = located.group;
        let reader = self.shared.reader(group);
        let cold =
            located.plans.iter().find(|plan| reader.as_ref().is_some_and(|reader| reader.reads_object_store(plan)));
        let permit = self.cold_read_permit(cold, group).await?;
        let bytes = located.plans.iter().map(ReadPlan::length).sum();
        let ids = message_ids(&located.answer);
        let object = only_object(&located.answer);
        let fetched = if permit.is_none() && bytes <= FETCH_INLINE_BYTES_MAX {
            located.fetch(reader.as_deref())
        } else {
            let _memory = self
                .shared
                .read_budget
                .wait(bytes, ClientId::UNMETERED)
                .await
                .ok_or(Unavailable::ReadBytesExhausted)?;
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
        let file = file.display().to_string();
        let error = Unavailable::StoredBytesDamaged(describe_corruption(&what, &ids));
        let fault =
            StorageFault { group: group.0, file, position, what, stream: None, snapshot: false, from: None, to: None };
        self.shared.storage.note_in(object, fault);
        Err(error)
    }
}
