//! Serves the requests that other nodes forward to the PDS leader.
//!
//! An upload, a download or a firehose subscription can take several peer calls. Between calls, its state is kept here
//! as a *transfer*, under a random ID.

use super::body::{self, IDLE_TIMEOUT};
use super::message::{Call, Data, Head, Headers, Part, Reply};
use crate::call::Peer;
use crate::context::Context;
use crate::firehose::Subscriber;
use crate::firehose::socket::Next;
use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use highwater_base::Lock as _;
use highwater_http::mount::Routers;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{RwLock, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// How long a call waits for firehose events before it returns none.
const POLL_WAIT: Duration = Duration::from_secs(2);
const DRAIN_POLL: Duration = Duration::from_millis(5);

enum Transfer {
    Upload(mpsc::Sender<Part>, JoinHandle<Response>),
    Download(Body),
    Firehose(Box<Subscriber>),
}

/// Serves forwarded requests for one period in which this node leads the PDS.
pub(super) struct Leader {
    pub context: Arc<Context>,
    pub routers: Routers,
    /// The transfers that wait for their next call, and since when. `None` once this node has stopped leading.
    transfers: Mutex<Option<BTreeMap<u64, (Transfer, Instant)>>>,
    /// Each running call holds a read lock, so that `drain` can tell when none is running.
    calls: RwLock<()>,
    takes_subscriptions: AtomicBool,
    takes_requests: AtomicBool,
}

impl Leader {
    pub fn new(context: Arc<Context>, routers: Routers) -> Self {
        Self {
            context,
            routers,
            transfers: Mutex::new(Some(BTreeMap::new())),
            calls: RwLock::new(()),
            takes_subscriptions: AtomicBool::new(true),
            takes_requests: AtomicBool::new(true),
        }
    }

    fn transfers(&self) -> MutexGuard<'_, Option<BTreeMap<u64, (Transfer, Instant)>>> {
        self.transfers.locked()
    }

    fn keep(&self, id: u64, transfer: Transfer) {
        if let Some(transfers) = self.transfers().as_mut() {
            transfers.insert(id, (transfer, Instant::now()));
        }
    }

    fn take(&self, id: u64) -> Option<Transfer> {
        self.transfers().as_mut()?.remove(&id).map(|(transfer, _)| transfer)
    }

    /// Drops the transfers whose next call is overdue.
    pub fn expire_transfers(&self) {
        if let Some(transfers) = self.transfers().as_mut() {
            transfers.retain(|_, (_, since)| since.elapsed() < 2 * IDLE_TIMEOUT);
        }
    }

    pub fn end_transfers(&self) {
        *self.transfers() = None;
    }

    /// Makes the subscribers of other nodes wait for the next leader.
    pub fn end_subscriptions(&self) {
        self.takes_subscriptions.store(false, Ordering::SeqCst);
        if let Some(transfers) = self.transfers().as_mut() {
            transfers.retain(|_, (transfer, _)| !matches!(transfer, Transfer::Firehose(_)));
        }
    }

    /// Rejects new requests, and returns once those in flight have finished.
    pub async fn drain(&self) {
        self.takes_requests.store(false, Ordering::SeqCst);
        loop {
            self.end_subscriptions();
            if let Ok(_idle) = self.calls.try_write()
                && self.transfers().as_ref().is_none_or(BTreeMap::is_empty)
            {
                return;
            }
            sleep(DRAIN_POLL).await;
        }
    }

    pub async fn serve(&self, call: Call) -> Reply {
        let _running = self.calls.read().await;
        let admission = match call {
            Call::Begin(..) => Some(&self.takes_requests),
            Call::Subscribe { .. } => Some(&self.takes_subscriptions),
            Call::Send(..) | Call::Receive(_) | Call::Close(_) => None,
        };
        if let Some(is_taken) = admission
            && !(is_taken.load(Ordering::SeqCst) && self.context.host.confirm().await)
        {
            return Reply::NotServing;
        }
        let reply = match call {
            Call::Begin(head, first) => self.begin(head, first).await,
            Call::Send(id, part) => self.send(id, part).await,
            Call::Receive(id) => self.receive(id).await,
            Call::Subscribe { client, cursor } => self.subscribe(&client, cursor).await,
            Call::Close(id) => {
                drop(self.take(id));
                Some(Reply::End(None))
            }
        };
        reply.unwrap_or(Reply::Failed)
    }

    async fn begin(&self, head: Head, first: Part) -> Option<Reply> {
        let is_complete = first.is_last;
        let (sender, body) = body::channel(first, head.length);
        let mut request = Request::builder().method(&*head.method).uri(head.uri).body(body).ok()?;
        *request.headers_mut() = head.headers.into_map();
        request.extensions_mut().insert(Peer(head.client.parse().ok()?));
        if is_complete {
            let response = self.routers.respond(request).await;
            return self.respond(response).await;
        }
        let routers = self.routers.clone();
        let id = self.context.draw();
        self.keep(id, Transfer::Upload(sender, tokio::spawn(async move { routers.respond(request).await })));
        Some(Reply::Continue(id))
    }

    async fn send(&self, id: u64, part: Part) -> Option<Reply> {
        let Transfer::Upload(sender, handler) = self.take(id)? else { return None };
        let is_last = part.is_last;
        // A handler that rejects the request drops its body.
        if sender.send(part).await.is_err() || is_last {
            let response = handler.await.ok()?;
            return self.respond(response).await;
        }
        self.keep(id, Transfer::Upload(sender, handler));
        Some(Reply::Continue(id))
    }

    async fn respond(&self, response: Response) -> Option<Reply> {
        let (head, mut body) = response.into_parts();
        let length = body.size_hint().exact();
        let Part { data: start, is_last } = body::read_part(&mut body).await?;
        let rest = (!is_last).then(|| self.context.draw());
        if let Some(id) = rest {
            self.keep(id, Transfer::Download(body));
        }
        Some(Reply::Response {
            status: head.status.as_u16(),
            headers: Headers::new(&head.headers),
            length,
            start,
            rest,
        })
    }

    async fn subscribe(&self, client: &str, cursor: Option<u64>) -> Option<Reply> {
        match Subscriber::begin(&self.context, client.parse().ok()?, cursor) {
            Ok(subscriber) => {
                let id = self.context.draw();
                let cursor = cursor.or(subscriber.cursor());
                self.keep(id, Transfer::Firehose(Box::new(subscriber)));
                Some(Reply::Subscribed { id, cursor })
            }
            Err(_) if self.context.host.ended().is_some() => Some(Reply::NotServing),
            Err(error) => self.respond(error.into_response()).await,
        }
    }

    async fn receive(&self, id: u64) -> Option<Reply> {
        match self.take(id)? {
            Transfer::Upload(..) => None,
            Transfer::Download(mut body) => {
                let part = body::read_part(&mut body).await?;
                if !part.is_last {
                    self.keep(id, Transfer::Download(body));
                }
                Some(Reply::Body(part))
            }
            Transfer::Firehose(mut subscriber) => {
                let next = tokio::select! {
                    next = timeout(POLL_WAIT, subscriber.next()) => next,
                    () = self.context.closing() => return None,
                };
                let reply = match next {
                    Err(_) => Reply::Frames(Vec::new(), None),
                    Ok(Next::Frames(frames)) => {
                        Reply::Frames(frames.into_iter().map(Data).collect(), subscriber.cursor())
                    }
                    Ok(Next::End(frame, ..)) => return Some(Reply::End(frame.map(Data))),
                    Ok(Next::Break(_)) => return None,
                };
                self.keep(id, Transfer::Firehose(subscriber));
                Some(reply)
            }
        }
    }
}
