//! Accepts PDS requests on any node, and forwards them to the node that leads the PDS.
//!
//! A write that may have been executed is never sent again. A firehose socket stays on the node that accepted it. After
//! a failover, that node subscribes at the new leader from its last cursor.

mod body;
mod leader;
mod message;

use crate::call::peer;
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::firehose::handshake;
use crate::firehose::socket::{self, Frames, Next, POLICY};
use crate::oauth::outage_response;
use crate::operator;
use crate::options::StreamOptions;
use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use highwater_base::wire;
use highwater_host::partition::{Link, PeerError};
use highwater_http::mount::{self, Routers};
use highwater_pds::cursor;
use hyper_util::rt::TokioIo;
use leader::Leader;
use message::{Call, Data, Head, Headers, Part, Reply};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// How long a request waits for a leader: longer than an election and the leader's startup work take.
const LEADER_WAIT: Duration = Duration::from_secs(5);
/// How long a leader that shuts down waits for forwarded requests. New ones wait meanwhile, so it is below [`LEADER_WAIT`].
const DRAIN_WAIT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long the leader may take for one call. A resync of every account is the slowest.
const CALL_TIMEOUT: Duration = Duration::from_secs(300);

/// How often in a row a subscription may fail without a successful poll. More failures mean that the events are
/// unreadable.
const FAILURES_MAX: u32 = 10;

const FIREHOSE: &str = "/xrpc/com.atproto.sync.subscribeRepos";
/// This route is not forwarded, because it writes to a path on the server's own machine.
const BACKUP: &str = "/v1/pds/backup";
const UPLOAD_BLOB: &str = "/xrpc/com.atproto.repo.uploadBlob";
const NO_LEADER: &str = "the PDS has no leader; see `highwater cluster status`";

#[derive(Clone)]
enum Role {
    Leading(Arc<Leader>),
    /// Not the leader. Holds the reason if this node could not serve even as the leader.
    Following(Option<String>),
}

/// The PDS's front end on one node.
pub struct Gateway {
    link: Link,
    role: watch::Sender<Role>,
    closing: watch::Sender<bool>,
    stream: StreamOptions,
}

struct ForwardedFrames(mpsc::Receiver<Next>);

impl Frames for ForwardedFrames {
    async fn next(&mut self) -> Next {
        self.0.recv().await.unwrap_or(Next::Break("the PDS has no leader"))
    }
}

impl Gateway {
    /// Creates the gateway, and starts serving calls from other nodes on the current Tokio runtime.
    #[must_use]
    pub fn start(link: Link) -> Arc<Self> {
        let role = watch::Sender::new(Role::Following(None));
        let gateway =
            Arc::new(Self { link, role, closing: watch::Sender::new(false), stream: StreamOptions::default() });
        let (weak, runtime) = (Arc::downgrade(&gateway), tokio::runtime::Handle::current());
        gateway.link.serve_peers(Some(Arc::new(move |call: Bytes| {
            let leader = weak.upgrade().and_then(|gateway| gateway.leader());
            // The node's own runtime cannot open sockets, and a handler must finish even if its caller goes away.
            let served = runtime.spawn(async move {
                match (leader, wire::decode(&call)) {
                    (Some(leader), Ok(call)) => leader.serve(call).await,
                    _ => Reply::NotServing,
                }
            });
            Box::pin(async move { Bytes::from(wire::encode(&[], &served.await.unwrap_or(Reply::Failed))) })
        })));
        gateway
    }

    /// The routers to mount.
    #[must_use]
    pub fn routers(self: &Arc<Self>) -> Routers {
        let gateway = Arc::clone(self);
        let router = Router::new().fallback(move |request: Request| Arc::clone(&gateway).respond(request));
        Routers { xrpc: router.clone(), operator: router }
    }

    /// Serves requests here from now on.
    pub fn lead(&self, context: Arc<Context>, routers: Routers) {
        self.role.send_replace(Role::Leading(Arc::new(Leader::new(context, routers))));
    }

    /// Forwards requests from now on. `problem` says why this node could not serve them, if it could not.
    pub fn follow(&self, problem: Option<String>) {
        if let Role::Leading(leader) = self.role.send_replace(Role::Following(problem)) {
            leader.end_transfers();
        }
    }

    /// Drops the forwarded transfers that other nodes have abandoned. Call it every few seconds.
    pub fn expire_transfers(&self) {
        if let Some(leader) = self.leader() {
            leader.expire_transfers();
        }
    }

    /// Disconnects the firehose subscribers that are forwarded from here or to here.
    pub fn close(&self) {
        self.closing.send_replace(true);
        if let Some(leader) = self.leader() {
            leader.end_subscriptions();
        }
    }

    /// Finishes the requests that were forwarded here. New ones wait for the next leader, so that a restart fails none.
    pub async fn drain(&self) {
        if let Some(leader) = self.leader() {
            drop(timeout(DRAIN_WAIT, leader.drain()).await);
        }
    }

    fn leader(&self) -> Option<Arc<Leader>> {
        if let Role::Leading(leader) = &*self.role.borrow() { Some(Arc::clone(leader)) } else { None }
    }

    /// The other node that leads, if one does.
    #[must_use]
    pub fn remote_leader(&self) -> Option<u64> {
        self.link.leader().filter(|node| *node != self.link.node())
    }

    /// Why this node could not serve as the leader.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        if let Role::Following(problem) = &*self.role.borrow() { problem.clone() } else { None }
    }

    /// Why a request would fail now, if it would.
    #[must_use]
    pub fn unavailable(&self) -> Option<String> {
        let is_served = self.leader().is_some() || self.remote_leader().is_some();
        (!is_served).then(|| self.problem().unwrap_or_else(|| NO_LEADER.to_owned()))
    }

    async fn respond(self: Arc<Self>, request: Request) -> Response {
        let deadline = Instant::now() + LEADER_WAIT;
        let (mut head, mut body) = request.into_parts();
        let length = body.size_hint().exact();
        // The start of the body, once it has been read for forwarding. It is kept for the next attempt.
        let mut first: Option<Part> = None;
        while Instant::now() < deadline {
            let leader = self.leader();
            if let Some(leader) = leader.as_ref().filter(|_| first.is_none())
                && timeout_at(deadline, leader.context.host.confirm()).await == Ok(true)
            {
                return leader.routers.respond(Request::from_parts(head, body)).await;
            }
            let remote = self.remote_leader();
            match (remote.or(leader.map(|_| self.link.node())), head.uri.path()) {
                (None, path) if !self.link.is_replicated() && self.problem().is_some() => {
                    return unavailable(path, &self.problem().unwrap_or_default());
                }
                (None, _) => {}
                (Some(_), _) if remote.is_none() && first.is_none() => {}
                (Some(_), BACKUP) if remote.is_some() && head.method == Method::POST => {
                    return operator::back_up_leader(self.link.clone(), body).await.into_response();
                }
                (Some(_), FIREHOSE) if head.method == Method::GET => {
                    return self.subscribe(&mut head, deadline).await.unwrap_or_else(gateway_error);
                }
                (Some(node), _) => {
                    if first.is_none() {
                        first = body::read_part(&mut body).await;
                    }
                    let Some(part) = first.clone() else { return incomplete_body() };
                    let forwarded = Head {
                        method: head.method.to_string(),
                        uri: head.uri.to_string(),
                        headers: Headers::new(&head.headers),
                        client: peer(&head).to_string(),
                        length,
                    };
                    let is_repeatable = head.method.is_safe() && part.is_last;
                    match self.call(node, Call::Begin(forwarded, part)).await {
                        Ok(Reply::NotServing) | Err(PeerError::NotTaken) => {}
                        Err(_) if is_repeatable => {}
                        reply => {
                            let response = self.finish(node, reply.ok(), body).await;
                            return response.unwrap_or_else(|| leader_failed(&head));
                        }
                    }
                }
            }
            sleep(RETRY_PAUSE).await;
        }
        match self.problem() {
            Some(problem) => unavailable(head.uri.path(), &problem),
            None => no_leader(head.uri.path()),
        }
    }

    /// Calls the front end of a node, which may be this one.
    async fn call(&self, node: u64, call: Call) -> std::result::Result<Reply, PeerError> {
        if node == self.link.node() {
            return Ok(self.leader().ok_or(PeerError::NotTaken)?.serve(call).await);
        }
        let reply = timeout(CALL_TIMEOUT, self.link.call_peer(node, wire::encode(&[], &call).into())).await;
        wire::decode(&reply.unwrap_or(Err(PeerError::Lost))?).map_err(|_| PeerError::Lost)
    }

    /// Sends the rest of a request's body after the leader's first reply, and returns its response. `None` if the
    /// leader failed.
    async fn finish(self: &Arc<Self>, node: u64, mut reply: Option<Reply>, mut body: Body) -> Option<Response> {
        while let Some(Reply::Continue(id)) = reply {
            let Some(part) = body::read_part(&mut body).await else {
                drop(self.call(node, Call::Close(id)).await);
                return Some(incomplete_body());
            };
            reply = self.call(node, Call::Send(id, part)).await.ok();
        }
        let Reply::Response { status, headers, length, start, rest } = reply? else { return None };
        let (sender, body) = body::channel(Part { data: start, is_last: rest.is_none() }, length);
        if let Some(id) = rest {
            tokio::spawn(Arc::clone(self).download(node, id, sender));
        }
        let mut response = Response::new(body);
        *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        *response.headers_mut() = headers.into_map();
        Some(response)
    }

    async fn download(self: Arc<Self>, node: u64, id: u64, sender: mpsc::Sender<Part>) {
        while let Ok(Reply::Body(part)) = self.call(node, Call::Receive(id)).await {
            let is_last = part.is_last;
            if sender.send(part).await.is_err() {
                return drop(self.call(node, Call::Close(id)).await);
            }
            if is_last {
                return;
            }
        }
    }

    /// Subscribes at the leader, and returns its node and its reply.
    async fn subscribe_at_leader(&self, client: &str, cursor: Option<u64>, deadline: Instant) -> Option<(u64, Reply)> {
        while Instant::now() < deadline {
            let node = self.remote_leader().unwrap_or(self.link.node());
            match self.call(node, Call::Subscribe { client: client.to_owned(), cursor }).await {
                Ok(Reply::NotServing | Reply::Failed) | Err(_) => sleep(RETRY_PAUSE).await,
                Ok(reply) => return Some((node, reply)),
            }
        }
        None
    }

    async fn subscribe(self: &Arc<Self>, head: &mut Parts, deadline: Instant) -> Result {
        let query = head.uri.query().unwrap_or_default().to_owned();
        let cursor =
            form_urlencoded::parse(query.as_bytes()).find(|(name, value)| name == "cursor" && !value.is_empty());
        let cursor = cursor
            .map(|(_, value)| cursor::parse(&value))
            .transpose()
            .map_err(|error| Error::invalid(error.to_string()))?;
        let (upgrade, accepted) = handshake::accept(head)?;
        let client = peer(head).to_string();
        let lacks_cursor = cursor.is_none();
        let (node, id, cursor) = match self.subscribe_at_leader(&client, cursor, deadline).await {
            Some((node, Reply::Subscribed { id, cursor })) => (node, id, cursor),
            Some((node, rejection)) => {
                let response = self.finish(node, Some(rejection), Body::empty()).await;
                return Ok(response.unwrap_or_else(|| no_leader(FIREHOSE)));
            }
            None => return Ok(no_leader(FIREHOSE)),
        };
        let (sender, frames) = mpsc::channel(1);
        tokio::spawn(Arc::clone(self).pull_frames((node, id), client, cursor, lacks_cursor, sender));
        let gateway = Arc::clone(self);
        tokio::spawn(async move {
            let Ok(io) = upgrade.await else { return };
            let mut closing = gateway.closing.subscribe();
            let stop = async {
                drop(closing.wait_for(|closing| *closing).await);
                "the server is shutting down"
            };
            let ended = socket::serve(TokioIo::new(io), ForwardedFrames(frames), &gateway.stream, stop).await;
            tracing::info!(event = "subscriber_left", ?ended, "forwarded firehose connection closed");
        });
        Ok(accepted.into_response())
    }

    /// Makes a new leader count a subscriber that has no cursor of its own, and so may be a relay that needs a probe.
    /// The subscription itself resumes at this node's cursor, so that it misses no event.
    async fn repeat_join(&self, client: &str, deadline: Instant) {
        if let Some((node, Reply::Subscribed { id, .. })) = self.subscribe_at_leader(client, None, deadline).await {
            drop(self.call(node, Call::Close(id)).await);
        }
    }

    /// Pulls firehose frames from the leader for one socket, and subscribes again after a failure. Ends when the socket
    /// closes or no leader is found.
    async fn pull_frames(
        self: Arc<Self>,
        (mut node, mut id): (u64, u64),
        client: String,
        mut cursor: Option<u64>,
        mut lacks_cursor: bool,
        sender: mpsc::Sender<Next>,
    ) {
        let mut failures = 0;
        while !sender.is_closed() && failures < FAILURES_MAX {
            let next = match self.call(node, Call::Receive(id)).await {
                Ok(Reply::Frames(frames, _)) if frames.is_empty() => {
                    failures = 0;
                    continue;
                }
                Ok(Reply::Frames(frames, after)) => {
                    failures = 0;
                    cursor = after.or(cursor);
                    lacks_cursor = false;
                    Next::Frames(frames.into_iter().map(|Data(frame)| frame).collect())
                }
                Ok(Reply::End(Some(Data(frame)))) => {
                    return drop(sender.send(Next::End(Some(frame), POLICY, "see the error message")).await);
                }
                Ok(Reply::End(None)) => return,
                _ => {
                    failures += 1;
                    sleep(RETRY_PAUSE).await;
                    let deadline = Instant::now() + LEADER_WAIT;
                    if lacks_cursor {
                        self.repeat_join(&client, deadline).await;
                    }
                    let subscribed = self.subscribe_at_leader(&client, cursor, deadline).await;
                    let Some((leader, Reply::Subscribed { id: next_id, .. })) = subscribed else { return };
                    node = leader;
                    id = next_id;
                    continue;
                }
            };
            drop(sender.send(next).await);
        }
        drop(self.call(node, Call::Close(id)).await);
    }
}

/// An error response with the CORS header, which the router would otherwise have added.
fn gateway_error(error: Error) -> Response {
    error.with(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*")).into_response()
}

fn unavailable(path: &str, why: &str) -> Response {
    outage_response(path, mount::unavailable(path, why))
}

fn no_leader(path: &str) -> Response {
    let mut response = unavailable(path, NO_LEADER);
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    response
}

/// The response when the leader failed during a request. A 503 invites a retry, so a write gets it only if repeating
/// that write is harmless.
fn leader_failed(head: &Parts) -> Response {
    let path = head.uri.path();
    if head.method.is_safe() || path == UPLOAD_BLOB {
        return no_leader(path);
    }
    let message = "the node that leads the PDS failed; a write may have been applied";
    outage_response(path, gateway_error(Error::new(Name::InternalServerError, message)))
}

fn incomplete_body() -> Response {
    gateway_error(Error::new(Name::RequestTimeout, "the request body is incomplete"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a browser showed JSON when the leader died during a sign-up.
    #[test]
    fn outage_is_a_page_for_people_and_json_for_programs() {
        for (path, is_page) in [("/oauth/authorize", true), ("/account", true), ("/oauth/token", false)] {
            let (head, ()) = Request::post(path).body(()).expect("a request").into_parts();
            for (response, status) in [(leader_failed(&head), 500), (no_leader(path), 503)] {
                let is_html = response.headers()[header::CONTENT_TYPE].as_bytes().starts_with(b"text/html");
                assert_eq!((response.status().as_u16(), is_html), (status, is_page), "{path}");
            }
        }
    }
}
