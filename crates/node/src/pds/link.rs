//! `Link`, the handle through which the PDS proposes transactions and reads its replicated state.
//!
//! It works with a production node, an embedded one (PDS only, without threads) or a simulated one. A *lineage*
//! identifies one continuous history of the PDS; a restore starts a new one. Methods that are not `async` block.

use super::embedded::Embedded;
use super::error::LinkError;
use super::simulated::SimulatedNode;
use crate::api::config::Config;
use crate::api::pds::{PdsRequest, Session, Summary};
use crate::api::{ScrubPass, StorageFault, Unavailable};
use crate::handle::Handle;
use crate::handle::forward::{Chunk, Request, block_on};
use crate::network::CallError;
use crate::scrub::{Faults, ScrubSource, scrub_group};
use crate::shard::pds::{Membership, Phase, Replica};
use crate::shard::request::{self, Call};
use crate::shard::{Answer, Export, Input};
use crate::threads::{PeerHandler, Reply, ShardMessage};
use bytes::Bytes;
use highwater_base::{GroupId, Lock as _, Millis, Random};
use highwater_cluster::version::V6;
use highwater_cluster::{Change, Lineage, PartitionId, Topology};
use highwater_disk::Disk;
use highwater_store::{IndexSlice, Pin, ScrubCursor, ScrubSlice, StoreReader};
use highwater_wal::{Log, Metrics, Recovered};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// A handle to the PDS partition of a node.
#[derive(Clone)]
pub struct Link(Driver);

#[derive(Clone)]
enum Driver {
    Node(Handle),
    Embedded(Arc<Embedded>),
    Simulated(Arc<dyn SimulatedNode>),
}

/// Why a forwarded request has no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerError {
    /// The other node certainly did not act on it.
    NotTaken,
    /// The other node may have acted on it.
    Lost,
}

/// Evaluates an expression with the core of any driver, whose reply handles differ.
macro_rules! with_core {
    ($link:expr, |$core:ident| $body:expr) => {
        match &$link.0 {
            Driver::Node(handle) => handle.shard.inspect(|$core| $body),
            Driver::Embedded(embedded) => embedded.inspect(|$core| $body),
            Driver::Simulated(node) => node.with_node(|node| {
                let $core = node.core();
                $body
            }),
        }
    };
}

fn pds() -> u32 {
    PartitionId::Pds.number(0)
}

impl Handle {
    /// This node's PDS partition.
    #[must_use]
    pub fn pds(&self) -> Link {
        Link(Driver::Node(self.clone()))
    }

    fn call_blocking(&self, request: request::Request) -> Result<Answer, Unavailable> {
        self.check_running()?;
        let (sender, receiver) = mpsc::channel();
        self.shard.post(ShardMessage::Input(Input::request(Reply::Thread(sender), request)));
        receiver.recv().map_err(|_| Unavailable::OutcomeUnknown { leadership_lost: false })
    }
}

impl Link {
    /// Starts a node that runs only the PDS in the directory `config.data`, on a WAL of its own and without threads.
    pub fn embed(config: &Config, disk: &Arc<dyn Disk>, log: (Log, Recovered), random: &mut dyn Random) -> Self {
        Self(Driver::Embedded(Arc::new(Embedded::open(config, disk, log, random))))
    }

    /// The PDS partition of a simulated node.
    pub fn simulated(node: Arc<dyn SimulatedNode>) -> Self {
        Self(Driver::Simulated(node))
    }

    /// Whether time is virtual, so that a thread must wait with [`Self::sleep`] and nothing else.
    #[must_use]
    pub fn is_simulated(&self) -> bool {
        matches!(self.0, Driver::Simulated(_))
    }

    /// Blocks for this much of the node's time.
    pub fn sleep(&self, duration: Duration) {
        match &self.0 {
            Driver::Simulated(node) => node.sleep(duration),
            _ => std::thread::sleep(duration),
        }
    }

    /// The time that a majority of the cluster's clocks agrees on; `None` on a single node.
    #[must_use]
    pub fn cluster_time(&self) -> Option<Millis> {
        match &self.0 {
            Driver::Node(handle) => handle.is_member().then(|| handle.wall()),
            Driver::Embedded(_) => None,
            Driver::Simulated(node) => node.with_node(|node| node.core().pds_membership().map(|_| node.time()))?,
        }
    }

    /// The topology as this node knows it.
    fn topology(&self) -> Option<Arc<Topology>> {
        match &self.0 {
            Driver::Node(handle) => Some(Arc::clone(&handle.routes().topology)),
            _ => with_core!(self, |core| Arc::clone(&core.routes().topology)),
        }
    }

    fn handle(&self) -> Option<&Handle> {
        if let Driver::Node(handle) = &self.0 { Some(handle) } else { None }
    }

    /// Calls `visit` with this node's replica, if it is open. The node waits meanwhile.
    pub fn inspect<R>(&self, visit: impl FnOnce(Replica<'_>) -> R) -> Option<R> {
        with_core!(self, |core| core.pds_replica().map(visit)).flatten()
    }

    /// What this node's replica is doing.
    #[must_use]
    pub fn phase(&self) -> Phase {
        with_core!(self, |core| core.pds_phase()).unwrap_or_else(|| Phase::Failed("the node has stopped".to_owned()))
    }

    /// This node's cluster membership; `None` on a single node.
    #[must_use]
    pub fn membership(&self) -> Option<Membership> {
        with_core!(self, |core| core.pds_membership()).flatten()
    }

    /// A reader of the replica's store.
    #[must_use]
    pub fn reader(&self) -> Option<StoreReader> {
        with_core!(self, |core| core.pds_reader()).flatten()
    }

    /// Statistics of the node's WAL.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        match &self.0 {
            Driver::Node(handle) => handle.shared.writer.metrics(),
            Driver::Embedded(embedded) => embedded.metrics(),
            Driver::Simulated(node) => node.with_node(|node| node.log().metrics()).unwrap_or_default(),
        }
    }

    /// Scrubs the replica now, and returns the bytes read and the corruption found. `None` once `pace` returns false.
    pub fn scrub(&self, pace: &mut dyn FnMut(u64) -> bool) -> Option<(u64, Vec<StorageFault>)> {
        let found = Faults::new(0);
        let bytes = scrub_group(GroupId(pds()), &self.reader()?, self, pace, &found)?;
        Some((bytes, found.status().faults))
    }

    /// The last complete pass of the node's own scrub over the replica, and the corruption that the node knows of.
    #[must_use]
    pub fn scrubbed(&self) -> (Option<ScrubPass>, Vec<StorageFault>) {
        self.handle().map(|handle| handle.shared.storage.of_group(pds())).unwrap_or_default()
    }

    /// Makes a request.
    /// # Errors
    /// [`Unavailable`]. Only after `OutcomeUnknown` may something have been proposed.
    pub fn call(&self, request: PdsRequest) -> Result<Session, Unavailable> {
        self.request(request::Pds { request })
    }

    fn request<C: Call>(&self, request: C) -> Result<C::Response, Unavailable> {
        let request: request::Request = request.into();
        let answer = match &self.0 {
            Driver::Node(handle) => handle.call_blocking(request)?,
            Driver::Embedded(embedded) => embedded.call(|token| Input::Request { token, request })?,
            Driver::Simulated(node) => node.call(Box::new(|token| Input::Request { token, request }))?,
        };
        C::response(answer)
    }

    /// Whether a session is still the only one, as of some moment after this call.
    pub async fn confirm(&self, session: Session) -> bool {
        if self.is_simulated() {
            return self.call(PdsRequest::Confirm(session)).is_ok_and(|confirmed| confirmed == session);
        }
        let Some(handle) = self.handle().filter(|handle| handle.is_member()) else { return true };
        let confirmed = handle.call(request::Pds { request: PdsRequest::Confirm(session) }).await;
        confirmed.is_ok_and(|confirmed| confirmed == session)
    }

    /// Makes a checkpoint of everything that this node's replica has applied, and keeps its files.
    /// # Errors
    /// The replica is not open, or the checkpoint failed.
    pub fn pin(&self) -> Result<Pin, Unavailable> {
        self.request(request::Export { group: GroupId(pds()) })
    }

    /// The summary of the leader's replica. This node need not have one.
    /// # Errors
    /// The PDS has no leader, or the request to it failed.
    pub fn summary(&self) -> Result<Summary, LinkError> {
        let leader = self.leader().unwrap_or(self.node());
        self.summary_on(leader)?.ok_or(LinkError::NoLeader)
    }

    /// Asks every other member for the summary of its replica, if it has one.
    #[must_use]
    pub fn peer_summaries(&self) -> Vec<Result<Option<Summary>, LinkError>> {
        let Some(handle) = self.handle() else { return Vec::new() };
        let topology = Arc::clone(&handle.routes().topology);
        let others = topology.members().map(|(node, _)| node).filter(|node| *node != self.node());
        others.map(|node| self.summary_on(node)).collect()
    }

    fn summary_on(&self, node: u64) -> Result<Option<Summary>, LinkError> {
        let Some(network) = self.handle().and_then(Handle::forwarding).filter(|_| node != self.node()) else {
            return Ok(self.inspect(|replica| replica.summary()));
        };
        let caller = Arc::clone(network);
        let call = async move { caller.call(node, &Request::PdsSummary).await };
        block_on(network, node, call).map_err(LinkError::Call)
    }

    /// Cancels the plan to replace the cluster's PDS with this node's PDS directory. The node may then rebuild its
    /// replica from the cluster.
    pub fn cancel_replacement(&self) {
        if let Some(handle) = self.handle() {
            handle.shard.post(ShardMessage::Input(Input::CancelPdsReplacement));
        }
    }

    /// A checkpoint that holds every acknowledged write, from the leader.
    /// # Errors
    /// The PDS has no leader, or the request to it failed.
    pub fn export(&self) -> Result<Box<dyn Export>, LinkError> {
        let Some((handle, network)) = self.handle().and_then(|handle| Some((handle.clone(), handle.forwarding()?)))
        else {
            return Ok(Box::new(self.pin()?));
        };
        let leader = self.leader().ok_or(LinkError::NoLeader)?;
        block_on(network, leader, async move { Ok(handle.export(pds()).await) }).map_err(LinkError::Call)
    }

    /// Starts making the contents of the PDS directory the only replica of a new group. [`Self::phase`] shows the result.
    pub fn adopt(&self, lineage: Lineage) {
        match &self.0 {
            Driver::Node(handle) => {
                handle.shard.post(ShardMessage::Input(Input::AdoptPds(lineage)));
                // Returns after the shard has taken the input.
                let (sender, receiver) = mpsc::channel();
                handle.shard.post(ShardMessage::Query(Box::new(move |_| sender.send(()).unwrap_or_default())));
                receiver.recv().unwrap_or_default();
            }
            Driver::Embedded(embedded) => embedded.post(Input::AdoptPds(lineage)),
            Driver::Simulated(node) => node.post(Input::AdoptPds(lineage)),
        }
    }

    /// Makes the cluster replicate the PDS of `lineage` instead of that of `replaces`.
    /// # Errors
    /// Not every node supports that yet, the cluster has another lineage, or it has no majority.
    pub fn set_lineage(&self, lineage: Lineage, replaces: Lineage) -> Result<(), LinkError> {
        let change = Change::SetPds { lineage, replaces };
        if let Driver::Simulated(node) = &self.0 {
            return node.change_topology(change);
        }
        let handle = self.handle().ok_or(LinkError::NotACluster)?.clone();
        let network = Arc::clone(handle.forwarding().ok_or(LinkError::NotACluster)?);
        let node = handle.identity().node_id;
        let change = async move { Ok(handle.change_topology(change).await) };
        let outcome = block_on(&network, node, change).map_err(LinkError::Call)?;
        outcome.map(drop).map_err(LinkError::Rejected)
    }

    /// Whether this is a cluster in which every node can hold a replica.
    #[must_use]
    pub fn may_replicate(&self) -> bool {
        let is_member = self.handle().map_or_else(|| self.membership().is_some(), Handle::is_member);
        is_member && self.topology().is_some_and(|topology| topology.supports(V6))
    }

    /// Whether every node can serve the PDS values that peer protocol 8 adds.
    #[must_use]
    pub fn supports_v8(&self) -> bool {
        self.membership().is_none()
            || self.topology().is_some_and(|topology| topology.supports(highwater_cluster::version::V8))
    }

    /// Whether the cluster replicates the PDS, as far as this node knows.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        self.topology().is_some_and(|topology| topology.replicates_pds())
    }

    /// Whether this node is a member of a cluster in which no PDS has served.
    #[must_use]
    pub fn never_existed(&self) -> bool {
        self.handle().is_some_and(|handle| handle.is_member() && handle.routes().topology.never_had_pds())
    }

    /// Says whether this node can serve the PDS. If not, its replica lets another lead.
    pub fn set_hosting(&self, hosts: bool) {
        match &self.0 {
            Driver::Node(handle) => handle.shard.post(ShardMessage::Input(Input::HostsPds(hosts))),
            Driver::Embedded(_) => {}
            Driver::Simulated(node) => node.post(Input::HostsPds(hosts)),
        }
    }

    /// This node's ID.
    #[must_use]
    pub fn node(&self) -> u64 {
        match &self.0 {
            Driver::Node(handle) => handle.identity().node_id,
            Driver::Embedded(_) => 1,
            Driver::Simulated(node) => node.id(),
        }
    }

    /// Watches the routes, which change with any leadership. `None` unless this is a production node.
    #[must_use]
    pub fn watch_routes(&self) -> Option<tokio::sync::watch::Receiver<Arc<crate::shard::Routes>>> {
        Some(self.handle()?.shared.routes.subscribe())
    }

    /// The node that leads the PDS, as far as this one knows.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        self.handle()?.shared.routes.borrow().leaders.get(&pds()).copied()
    }

    /// Sends a request to the [`PeerHandler`] of another node.
    /// # Errors
    /// [`PeerError`].
    pub async fn call_peer(&self, node: u64, request: Bytes) -> Result<Bytes, PeerError> {
        let network = self.handle().and_then(Handle::forwarding).ok_or(PeerError::NotTaken)?;
        match network.call(node, &Request::Pds(Chunk(request))).await {
            Ok(Ok(Chunk(response))) => Ok(response),
            Ok(Err(_)) | Err(CallError::NotSent) => Err(PeerError::NotTaken),
            Err(CallError::Lost) => Err(PeerError::Lost),
        }
    }

    /// Sets what serves the requests of other nodes.
    pub fn serve_peers(&self, handler: Option<PeerHandler>) {
        if let Some(handle) = self.handle() {
            *handle.shared.pds_peer.locked() = handler;
        }
    }

    /// Whether the node has no threads, so that its owner must call [`Self::maintain`] and [`Self::close`].
    #[must_use]
    pub fn is_embedded(&self) -> bool {
        matches!(self.0, Driver::Embedded(_))
    }

    /// Runs an embedded node's timers and checkpoints.
    pub fn maintain(&self, monotonic: u64) {
        if let Driver::Embedded(embedded) = &self.0 {
            embedded.maintain(monotonic);
        }
    }

    /// Stops an embedded node. With `clean`, its WAL records a clean shutdown.
    /// # Errors
    /// The WAL had failed.
    pub fn close(&self, clean: bool) -> Result<(), LinkError> {
        if let Driver::Embedded(embedded) = &self.0 {
            embedded.close(clean).map_err(LinkError::Shutdown)
        } else {
            Ok(())
        }
    }
}

impl ScrubSource for Link {
    fn index(&self, id: GroupId) -> Option<Option<IndexSlice>> {
        with_core!(self, |core| core.scrub_index(id))
    }

    fn slice(&self, id: GroupId, from: ScrubCursor) -> Option<Option<ScrubSlice>> {
        with_core!(self, |core| core.scrub_slice(id, from))
    }

    fn streams(&self, _: GroupId, objects: Vec<Option<u64>>) -> Option<Vec<Option<(String, bool)>>> {
        Some(vec![None; objects.len()])
    }
}
