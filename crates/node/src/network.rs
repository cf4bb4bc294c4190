//! Calls between nodes, on top of the peer transport.
//!
//! A frame of the call channel is a kind byte, a call ID of eight bytes, and the encoded request or response.

use crate::api::Unavailable;
use crate::data_dir::member::Member;
use bytes::Bytes;
use highwater_base::Lock as _;
use highwater_base::planted::{Bug, active};
use highwater_base::wire;
use highwater_cluster::{NodeState, Topology};
use highwater_peer::generation::REMOVED;
use highwater_peer::{Channel, Transport};
use highwater_store::Pin;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

pub(crate) const REQUEST: u8 = 1;
pub(crate) const RESPONSE: u8 = 2;
pub(crate) const CANCEL: u8 = 3;

/// How long a checkpoint stays pinned for a node that lost its connection while copying it.
pub(crate) const EXPORT_RESUME_WAIT: Duration = Duration::from_secs(60);

/// A node and a call ID.
pub(crate) type CallId = (u64, u64);

/// Why a call has no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallError {
    /// The other node certainly did not get it.
    NotSent,
    /// It may have been executed.
    Lost,
}

/// A request to another node. Unlike `Serialize`, this is compiled once, and not in each crate that awaits a call.
pub(crate) trait Encode: Sync {
    fn encode_after(&self, header: &[u8]) -> Vec<u8>;
}

#[derive(Default)]
pub(crate) struct Calls {
    /// Calls that this node made.
    pub waiting: BTreeMap<CallId, oneshot::Sender<Bytes>>,
    /// Calls that it serves.
    pub serving: BTreeMap<CallId, AbortHandle>,
    /// Checkpoints that other nodes are copying.
    pub exports: BTreeMap<CallId, Exported>,
}

pub(crate) struct Exported {
    pub pin: Arc<Pin>,
    /// How often it was read.
    pub reads: u64,
}

pub(crate) struct Network {
    pub transport: Arc<Transport>,
    /// Runs the calls of other nodes.
    pub runtime: tokio::runtime::Handle,
    /// The member file. Held while that, or the list of accepted secrets, is written.
    pub member: Mutex<Member>,
    /// Starts at a random value, so that a response to an earlier process matches no call.
    pub next_id: AtomicU64,
    /// Set while one caller is responsible for flushing the queued calls.
    pub flush_due: AtomicBool,
    pub calls: Mutex<Calls>,
}

/// Cancels a call whose caller has gone.
struct Pending<'a>(&'a Network, CallId);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let unanswered = self.0.calls().waiting.remove(&self.1).is_some();
        if unanswered {
            self.0.cancel(self.1);
        }
    }
}

/// Flushes the queued calls on drop, so that they are sent even if the responsible caller is cancelled.
struct Flush<'a>(&'a Network);

impl Drop for Flush<'_> {
    fn drop(&mut self) {
        self.0.flush_due.store(false, Ordering::SeqCst);
        self.0.transport.flush(Channel::Calls);
    }
}

fn header(kind: u8, id: u64) -> [u8; 9] {
    let mut header = [kind; 9];
    header[1..].copy_from_slice(&id.to_le_bytes());
    header
}

impl Network {
    pub fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.locked()
    }

    pub fn member(&self) -> MutexGuard<'_, Member> {
        self.member.locked()
    }

    fn send(&self, kind: u8, (node, id): CallId, body: &impl Serialize) -> bool {
        self.send_frame((node, id), wire::encode(&header(kind, id), body))
    }

    /// Each call is a flow, so that a large one delays no other, and its cancellation cannot overtake it.
    fn send_frame(&self, (node, id): CallId, frame: Vec<u8>) -> bool {
        self.transport.enqueue(node, Channel::Calls, |queue, _| queue.push(id, frame.into()))
    }

    /// Splits a frame into kind, call ID and body.
    pub fn parse(frame: &Bytes) -> Option<(u8, u64, Bytes)> {
        let ([kind, id @ ..], _) = frame.split_first_chunk::<9>()?;
        Some((*kind, u64::from_le_bytes(*id), frame.slice(9..)))
    }

    /// Ends a call, or the export that it opened.
    pub fn cancel(&self, call: CallId) {
        self.send(CANCEL, call, &());
        self.transport.flush(Channel::Calls);
    }

    /// Queues a response for the next flush. If it does not fit, an empty one says that it is lost.
    pub fn respond<R: Serialize>(&self, call: CallId, response: &Result<R, Unavailable>) {
        if !self.send(RESPONSE, call, response) {
            self.send(RESPONSE, call, &());
        }
    }

    /// Calls a node, and waits until it responds or counts as down.
    pub async fn call<R: DeserializeOwned>(
        &self,
        node: u64,
        request: &impl Encode,
    ) -> Result<Result<R, Unavailable>, CallError> {
        self.call_as(self.new_call(node), request).await
    }

    pub fn new_call(&self, node: u64) -> CallId {
        (node, self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    /// As [`Self::call`], for a caller that needs the ID to cancel it.
    pub async fn call_as<R: DeserializeOwned>(
        &self,
        call: CallId,
        request: &impl Encode,
    ) -> Result<Result<R, Unavailable>, CallError> {
        self.call_encoded(call, request.encode_after(&header(REQUEST, call.1))).await
    }

    /// As [`Self::call`], but frees the request before it waits.
    pub fn call_once<R: DeserializeOwned>(
        &self,
        node: u64,
        request: impl Encode,
    ) -> impl Future<Output = Result<Result<R, Unavailable>, CallError>> {
        let call = self.new_call(node);
        self.call_encoded(call, request.encode_after(&header(REQUEST, call.1)))
    }

    async fn call_encoded<R: DeserializeOwned>(
        &self,
        call: CallId,
        frame: Vec<u8>,
    ) -> Result<Result<R, Unavailable>, CallError> {
        let (node, _) = call;
        let (sender, receiver) = oneshot::channel();
        let busy = {
            let waiting = &mut self.calls().waiting;
            waiting.insert(call, sender);
            waiting.len() > 2
        };
        let _pending = Pending(self, call);
        if !self.transport.has_inbound(node, Channel::Calls) || !self.send_frame(call, frame) {
            return Err(CallError::NotSent);
        }
        if !self.flush_due.swap(true, Ordering::SeqCst) {
            let _flush = Flush(self);
            if busy {
                // Requests that are ready now share one write.
                tokio::task::yield_now().await;
            }
        }
        receiver.await.ok().and_then(|body| wire::decode(&body).ok()).ok_or(CallError::Lost)
    }

    /// Fails this node's calls to the nodes for which `gone` holds.
    pub fn fail_calls(&self, gone: impl Fn(u64) -> bool) {
        let failed: Vec<_> = self.calls().waiting.extract_if(.., |(node, _), _| gone(*node)).collect();
        for (call, _) in failed {
            self.cancel(call);
        }
    }

    /// Ends the calls of a node whose connection closed. Its exports end only if it does not go on reading them.
    pub fn suspend_served(self: &Arc<Self>, node: u64) {
        let ids = (node, 0)..=(node, u64::MAX);
        let mut calls = self.calls();
        let tasks: Vec<_> = calls.serving.extract_if(ids.clone(), |_, _| true).collect();
        let exports = Vec::from_iter(calls.exports.range(ids).map(|(call, export)| (*call, export.reads)));
        drop(calls);
        for (_, task) in tasks {
            task.abort();
        }
        for (call, mut reads) in exports {
            let network = Arc::clone(self);
            self.runtime.spawn(async move {
                // The cancellation may have been lost, so the export is watched until it ends.
                loop {
                    tokio::time::sleep(EXPORT_RESUME_WAIT).await;
                    let latest = network.calls().exports.get(&call).map_or(reads, |export| export.reads);
                    if std::mem::replace(&mut reads, latest) == latest {
                        return network.end_served(call..=call);
                    }
                }
            });
        }
    }

    /// The checkpoint of an export, for one read.
    pub fn read_export(&self, call: CallId) -> Option<Arc<Pin>> {
        let mut calls = self.calls();
        let export = calls.exports.get_mut(&call)?;
        export.reads += 1;
        Some(Arc::clone(&export.pin))
    }

    /// Ends the calls and exports that this node serves and whose IDs are in `ended`.
    pub fn end_served(&self, ended: impl std::ops::RangeBounds<CallId> + Clone) {
        let mut calls = self.calls();
        let tasks: Vec<_> = calls.serving.extract_if(ended.clone(), |_, _| true).collect();
        // Dropping a pin may delete files, so it happens after the lock is released.
        let _pins: Vec<_> = calls.exports.extract_if(ended, |_, _| true).collect();
        drop(calls);
        for (_, task) in tasks.iter() {
            task.abort();
        }
    }
}

/// The lowest generation with which each node may connect.
pub(crate) fn required_generations(topology: &Topology) -> BTreeMap<u64, u64> {
    if active(Bug::AcceptDismissedNode) {
        return BTreeMap::new();
    }
    let mut required = topology.v7.generations.clone();
    let removed = topology.nodes.iter().filter(|(_, node)| node.state == NodeState::Removed);
    required.extend(removed.map(|(id, _)| (*id, REMOVED)));
    required
}
