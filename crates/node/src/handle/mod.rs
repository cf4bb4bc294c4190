//! The front ends' interface to a node.

mod capture_reports;
mod chunks;
pub mod cluster;
mod databases;
mod export;
pub(crate) mod fork;
pub(crate) mod forward;
mod inherited;
mod limits;
mod list;
mod owner;
mod position;
pub mod queues;
pub(crate) mod read;
mod retention;
pub mod snapshots;

pub use crate::threads::Admission;

use crate::api::route::group_of;
use crate::api::{ControlAnswer, Identity, Status, Unavailable, WriteAnswer};
use crate::read_budget::ReadBudget;
use crate::shard::request::{self, Call};
use crate::shard::{Answer, Input, Proposal, ShardCore};
use crate::threads::{Reply, Shard, ShardMessage, Shared, post_batched};
use forward::{Request, Retry};
use highwater_base::{GroupId, Incarnation, Lock as _, Millis};
use highwater_cluster::PartitionId;
use highwater_cluster::version::{V4, V8};
use highwater_control::View;
use highwater_store::Pin;
use highwater_stream::{Head, Operation, ProducerKey, StreamRejection};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, mpsc};
use tokio::sync::{oneshot, watch};

/// Bodies up to this size may slightly exceed the budget for all bodies.
const SMALL_BODY_BYTES: u64 = 64 << 10;

/// A cheap, cloneable handle to a node. After the node has stopped, requests fail with `GroupRestarting`.
#[derive(Clone)]
pub struct Handle {
    pub(crate) shared: Arc<Shared>,
    pub(crate) shard: Arc<Shard>,
    /// False while serving a request that another node forwarded: a request travels one hop.
    pub(crate) forwards: bool,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("identity", self.identity()).finish_non_exhaustive()
    }
}

impl Handle {
    pub(crate) fn new(shared: Arc<Shared>, shard: Arc<Shard>) -> Self {
        Self { shared, shard, forwards: true }
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Returns this handle for as long as the node exists, without keeping it alive.
    pub fn downgrade(&self) -> impl Fn() -> Option<Self> + Send + Sync + use<> {
        let (shared, shard) = (Arc::downgrade(&self.shared), Arc::downgrade(&self.shard));
        move || Some(Self::new(shared.upgrade()?, shard.upgrade()?))
    }

    /// The server's identity.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.shared.identity
    }

    /// Generates an incarnation ID for a new stream.
    #[must_use]
    pub fn issue_incarnation(&self) -> Incarnation {
        let mut random = self.shared.random.locked();
        Incarnation::issue(random.as_mut())
    }

    /// Random bits. In production they come from the operating system and are suitable for secrets.
    #[must_use]
    pub fn draw(&self) -> u64 {
        self.shared.random.locked().next_u64()
    }

    /// The cluster's time: the one that a majority of the nodes' clocks agrees on. On a single node, its system clock
    /// without jumps.
    #[must_use]
    pub fn wall(&self) -> Millis {
        Millis(self.shared.clock.monotonic().saturating_add_signed(self.shared.time_offset.load(Ordering::Relaxed)))
    }

    /// The last known API keys, or those that a member had stored when it started. They may include revoked ones.
    #[must_use]
    pub fn stale_control_view(&self) -> Option<Arc<View>> {
        self.shared.stale_control.locked().clone()
    }

    /// Watches all keys, accounts and plans. `None` until the control group is known to be current. Includes every
    /// acknowledged change.
    #[must_use]
    pub fn control_view(&self) -> watch::Receiver<Option<Arc<View>>> {
        self.shared.control.subscribe()
    }

    /// Bytes that these buckets hold together, as they were a moment ago.
    #[must_use]
    pub fn stored_bytes(&self, buckets: &[String]) -> u64 {
        let stored = self.shared.stored_bytes.read().unwrap_or_else(PoisonError::into_inner);
        let elsewhere = self.shared.usage.stored_elsewhere.read().unwrap_or_else(PoisonError::into_inner);
        let counts = elsewhere.values().chain([&*stored]);
        counts.flat_map(|count| buckets.iter().filter_map(|bucket| count.get(bucket))).sum()
    }

    /// Commits and applies a control plane change, timestamped with the node's clock.
    /// # Errors
    /// [`Unavailable`]. The variant says whether the change may have been applied.
    pub async fn control(&self, operation: highwater_control::Operation) -> Result<ControlAnswer, Unavailable> {
        use highwater_control::Operation::{CreateKey, RemoveExpiredKeys};
        let answer = self.propose_control(operation.clone()).await?;
        if !matches!((&operation, &answer.result), (CreateKey(_), Err(highwater_control::Rejection::Full(_)))) {
            return Ok(answer);
        }
        // Retry even if this removes nothing, because a concurrent request may have.
        if self.propose_control(RemoveExpiredKeys { by: self.wall() }).await?.result.is_ok() {
            tracing::info!(event = "keys_removed", "removed expired API keys early, because of the limit on keys");
        }
        self.propose_control(operation).await
    }

    async fn propose_control(&self, operation: highwater_control::Operation) -> Result<ControlAnswer, Unavailable> {
        let lacks = |version| !self.routes().topology.supports(version);
        if operation.needs_version_2() && lacks(V4) || operation.needs_version_3() && lacks(V8) {
            let result = Err(highwater_control::Rejection::UpgradeFirst);
            return Ok(ControlAnswer { result, durability: crate::api::Durability { synced: 0, of: 0 } });
        }
        let proposal = Proposal::control(self.wall(), operation);
        let local = || self.control_here(request::ChangeControl { proposal: proposal.clone() });
        self.routed(self.number_of(PartitionId::Control), Retry::WRITE, || Request::Control(proposal.clone()), local)
            .await
    }

    pub(crate) async fn control_here<C: Call>(&self, change: C) -> Result<C::Response, Unavailable> {
        let before = self.routes().control_applied;
        let answer = self.call(change).await?;
        self.propagate_control(before).await;
        Ok(answer)
    }

    /// Gives this node's shard a request, and waits for the response.
    pub(crate) fn call<C: Call>(&self, request: C) -> impl Future<Output = Result<C::Response, Unavailable>> {
        self.call_admitted(request, None)
    }

    async fn call_admitted<C: Call>(
        &self,
        request: C,
        admission: Option<Admission>,
    ) -> Result<C::Response, Unavailable> {
        let (receiver, unanswered) = self.submit(request.into(), admission)?;
        C::response(receiver.await.map_err(|_| unanswered)?)
    }

    /// Posts a request. Returns the channel of its reply, and the error to report if that closes.
    fn submit(
        &self,
        request: request::Request,
        admission: Option<Admission>,
    ) -> Result<(oneshot::Receiver<Answer>, Unavailable), Unavailable> {
        let unanswered = request.unanswered();
        let (sender, receiver) = oneshot::channel();
        let token = match &request {
            request::Request::Queue { spool, queue, request: highwater_queue::Request::Receive(_) } => {
                Reply::Receiver(sender, *spool, queue.as_str().into())
            }
            _ => Reply::Task(sender, admission),
        };
        self.send(Input::Request { token, request })?;
        Ok((receiver, unanswered))
    }

    /// Looks something up in the shard. A closure is compiled in the crate that awaits this, so a query that calls a
    /// service through `dyn Service` should be a function: it would otherwise compile every service again.
    pub(crate) async fn query_core<R: Send + 'static>(
        &self,
        question: impl FnOnce(&ShardCore<Reply>) -> R + Send + 'static,
    ) -> Result<R, Unavailable> {
        let (sender, receiver) = oneshot::channel();
        self.shard.post(ShardMessage::Query(Box::new(move |core| drop(sender.send(question(core))))));
        receiver.await.map_err(|_| Unavailable::GroupRestarting)
    }

    /// The number of stream groups.
    #[must_use]
    pub fn groups(&self) -> u32 {
        self.shared.rejections.len() as u32
    }

    pub(crate) fn id_of(&self, number: u32) -> PartitionId {
        PartitionId::from_number(number, self.groups())
    }

    pub(crate) fn number_of(&self, id: PartitionId) -> u32 {
        id.number(self.groups())
    }

    /// Whether this node considers itself the leader of a stream's group.
    #[must_use]
    pub fn leads(&self, path: &str) -> bool {
        self.shared.rejection(GroupId(self.group(path))).is_none()
    }

    /// The group of a stream.
    #[must_use]
    pub fn group(&self, path: &str) -> u32 {
        group_of(path, self.groups()).0
    }

    /// Whether this node rejects writes because its disk or its WAL is full.
    #[must_use]
    pub fn disk_pressure(&self) -> bool {
        self.shared.log_full.load(Ordering::Relaxed)
    }

    /// Reserves memory for a body of `bytes` before it is read. Pass the result to [`Self::write_admitted`].
    /// # Errors
    /// The error that a write would get now: `GroupRestarting`, `WalDiskPressure`, `RaftUncommittedBackpressure` or
    /// `IngressBodyBytesLimit`.
    pub fn admit(&self, bytes: u64) -> Result<Admission, Unavailable> {
        let shared = &self.shared;
        if shared.closing.load(Ordering::Relaxed) {
            return Err(Unavailable::GroupRestarting);
        }
        // A request without a body may be a delete, which frees space. The shard checks that case.
        let full = shared.log_full.load(Ordering::Relaxed) || bytes > shared.wal_free_bytes.load(Ordering::Relaxed);
        // In a cluster the leader decides, which may be another node.
        if bytes > 0 && full && self.forwarding().is_none() {
            return Err(Unavailable::WalDiskPressure);
        }
        let uncommitted = shared.uncommitted_bytes.load(Ordering::Relaxed);
        if uncommitted > 0 && uncommitted.saturating_add(bytes) > shared.uncommitted_bytes_max {
            return Err(Unavailable::RaftUncommittedBackpressure);
        }
        let held = shared.ingress_bytes.fetch_add(bytes, Ordering::Relaxed);
        let admission = Admission { shared: Arc::clone(shared), bytes };
        // Large bodies can hold the whole budget for as long as a slow link takes.
        let reserve = if bytes <= SMALL_BODY_BYTES { shared.ingress_bytes_max / 16 } else { 0 };
        if held.saturating_add(bytes) > shared.ingress_bytes_max.saturating_add(reserve) {
            return Err(Unavailable::IngressBodyBytesLimit);
        }
        Ok(admission)
    }

    /// The budget from which a large body should reserve its remaining bytes before it is read further, if memory is
    /// getting short. Bodies then finish in turn, where they would otherwise all grow until they are rejected.
    #[must_use]
    pub fn upload_turns(&self) -> Option<&ReadBudget> {
        let shared = &self.shared;
        (shared.ingress_bytes.load(Ordering::Relaxed) > shared.ingress_bytes_max / 4).then_some(&shared.upload_turns)
    }

    /// Commits and applies a write, timestamped with the node's clock.
    /// # Errors
    /// [`Unavailable`]. The variant says whether the write may have been applied.
    pub async fn write(&self, path: String, operation: Operation) -> Result<WriteAnswer, Unavailable> {
        let admission = self.admit(operation.body().len() as u64)?;
        self.write_admitted(path, operation, admission).await
    }

    /// As [`Self::write`], for a body that was admitted before it was read.
    /// # Errors
    /// As [`Self::write`].
    pub async fn write_admitted(
        &self,
        path: String,
        operation: Operation,
        admission: Admission,
    ) -> Result<WriteAnswer, Unavailable> {
        if self.forwarding().is_none() {
            let proposal = Proposal::new(self.wall(), path, operation);
            return self.call_admitted(request::Write { proposal }, Some(admission)).await;
        }
        let bytes = operation.body().len();
        let _turn = if self.needs_turn(bytes) { Box::pin(self.await_turn(bytes as u64)).await? } else { None };
        let proposal = || Proposal::new(self.wall(), path.clone(), operation.clone());
        let local = || self.call(request::Write { proposal: proposal() });
        Box::pin(self.routed(self.group(&path), Retry::WRITE, || Request::Write(proposal()), local)).await
    }

    /// A linearizable read of a stream's metadata, for `HEAD`.
    /// # Errors
    /// `NoLeader`, or the error of a stopped group.
    pub async fn head(&self, path: &str) -> Result<Result<Head, StreamRejection>, Unavailable> {
        let local = || self.call(request::Head { path: path.to_owned(), at: self.wall() });
        self.routed(self.group(path), Retry::READ, || Request::Head(path.to_owned()), local).await
    }

    /// Checks the last published state of a stream's group. Call it before reading a body, so that the client does not
    /// upload in vain.
    /// # Errors
    /// `NoLeader`, `GroupRestarting`, `HistoryPending` or `ApplyStopped`. Nothing was proposed.
    pub fn route(&self, path: &str) -> Result<(), Unavailable> {
        self.check_running()?;
        // Hashing the path is needless while every group serves.
        if self.forwarding().is_some() || self.shared.rejections.iter().all(|code| code.load(Ordering::Relaxed) == 0) {
            return Ok(());
        }
        self.shared.rejection(GroupId(self.group(path))).map_or(Ok(()), Err)
    }

    /// Checks a write that has a producer key and an incarnation ID before its body is read. Returns its result if
    /// the headers alone determine it: a duplicate or a key conflict.
    /// # Errors
    /// `NoLeader`, or the error of a stopped group.
    pub async fn early(
        &self,
        path: &str,
        incarnation: Incarnation,
        key: &ProducerKey,
    ) -> Result<Option<WriteAnswer>, Unavailable> {
        let local = || self.call(request::Early { path: path.to_owned(), incarnation, key: key.clone() });
        let request = || Request::Early(path.to_owned(), incarnation, key.clone());
        self.routed(self.group(path), Retry::READ, request, local).await
    }

    /// Makes a checkpoint of a group that holds everything acknowledged before this call, and keeps its files until the
    /// result is dropped.
    /// # Errors
    /// That of a stopped or starting group; `Internal` if the checkpoint failed.
    pub async fn pin(&self, group: u32) -> Result<Pin, Unavailable> {
        self.call(request::Pin { group: GroupId(group) }).await
    }

    /// The node's status. Waits briefly for the shard, and falls back to its last report if it is stuck.
    #[must_use]
    pub fn status(&self) -> Status {
        let (sender, receiver) = mpsc::channel();
        self.shard.post(ShardMessage::Status(sender));
        if let Ok(groups) = receiver.recv_timeout(std::time::Duration::from_millis(500)) {
            *self.shared.groups.locked() = groups;
        }
        self.shared.status()
    }

    /// The longest step of the shard in the last one to two minutes.
    #[must_use]
    pub fn longest_step_ms(&self) -> u64 {
        self.shard.longest_step.milliseconds()
    }

    /// Whether the shard responds within `timeout`. Blocks for at most that long.
    #[must_use]
    pub fn answers(&self, timeout: std::time::Duration) -> bool {
        let (sender, receiver) = mpsc::channel();
        self.shard.post(ShardMessage::Status(sender));
        receiver.recv_timeout(timeout).is_ok()
    }

    /// Whether the node serves.
    #[must_use]
    pub fn ready(&self) -> bool {
        self.shared.is_ready()
    }

    /// Waits until the WAL or a thread fails, and returns the reason. The process should then exit: only a restart,
    /// which recovers the WAL, lets it serve again.
    pub async fn failed(&self) -> String {
        let mut failed = self.shared.failed.subscribe();
        let reason = failed.wait_for(Option::is_some).await.map(|reason| reason.clone());
        match reason {
            Ok(Some(reason)) => reason,
            _ => std::future::pending().await,
        }
    }

    pub(crate) fn send(&self, input: Input<Reply>) -> Result<(), Unavailable> {
        self.check_running().map(|()| post_batched(&self.shard, input))
    }

    pub(crate) fn check_running(&self) -> Result<(), Unavailable> {
        if self.shared.closing.load(Ordering::Relaxed) {
            return Err(Unavailable::GroupRestarting);
        }
        if self.shared.has_failed() {
            return Err(Unavailable::ApplyStopped);
        }

        Ok(())
    }
}
