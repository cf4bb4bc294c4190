//! Starts and stops a cluster member's peer transport, and serves the packets and calls that other nodes send.

use super::{identity, quotas, rescue};
use crate::api::Unavailable;
use crate::api::queue::QueueAnswer;
use crate::data_dir::member::Member;
use crate::data_dir::rotation;
use crate::divergent;
use crate::handle::Handle;
use crate::handle::export::RemoteExport;
use crate::handle::forward::{Chunk, Request};
use crate::handle::snapshots::PartsCommit;
use crate::network::{CANCEL, CallId, Exported, Network, REQUEST, RESPONSE, required_generations};
use crate::read_budget::ClientId;
use crate::shard::request::{self, Call as _};
use crate::shard::{Answer, Export as _, Input, Job, Packet, ShardCore, WriteTarget};
use crate::threads::{Reply, Respond, ShardMessage, Shared};
use bytes::Bytes;
use highwater_base::{GroupId, Lock as _, wire};
use highwater_cluster::version;
use highwater_peer::claim::{Claim, Objection, Verdict};
use highwater_peer::generation::Generations;
use highwater_peer::{Channel, Dismissal, Receiver, Transport, hello};
use highwater_queue::format::{Version1, Version4, Version5, Version7};
use std::collections::BTreeMap;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// How long a shutdown waits for other nodes to take over.
const HANDOVER_WAIT: Duration = Duration::from_secs(5);

const _: () = assert!(hello::VERSION == version::NEWEST && hello::VERSION_OLDEST == version::OLDEST);

pub(crate) fn bind(address: &str) -> io::Result<TcpListener> {
    highwater_peer::address::bind(address)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot listen for peers on {address}: {error}")))
}

/// Connects this node to its peers.
pub(crate) fn start(handle: &Handle, member: Member, listener: TcpListener) -> io::Result<Runtime> {
    let identity = handle.identity();
    handle.shared.roster().set_addresses(member.addresses.clone());
    let local = Arc::new(Handle { forwards: false, ..handle.clone() });
    let inbox = Arc::new(Inbox(Arc::downgrade(&local)));
    let generations = Generations { own: member.generation, required: required_generations(&handle.routes().topology) };
    let transport =
        Transport::start_as(listener, &identity.cluster_id, identity.node_id, generations, &member.secret, inbox)?;
    transport.set_secrets(&member.secret, &rotation::load(&*handle.shared.disk, &handle.shared.data)?)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("peer-calls")
        .enable_time()
        .build()?;
    let network = handle.shared.network.get_or_init(|| {
        Arc::new(Network {
            transport,
            runtime: runtime.handle().clone(),
            member: Mutex::new(member),
            next_id: handle.draw().into(),
            flush_due: Default::default(),
            calls: Mutex::default(),
        })
    });
    runtime.spawn(quotas::share_rates(Arc::clone(&local), Arc::clone(network)));
    runtime.spawn(quotas::count_stored(Arc::clone(&local), Arc::clone(network)));
    runtime.spawn(rescue::propose_pending_keys(handle.clone()));
    runtime.spawn(watch_divergent(handle.clone()));
    runtime.spawn(identity::follow_roster(handle.clone(), Arc::clone(network)));
    runtime.spawn(follow_routes(local, Arc::clone(network)));
    Ok(runtime)
}

/// Polls `divergent/`, because the operator empties it while the server runs.
async fn watch_divergent(handle: Handle) {
    let mut reported = 0;
    loop {
        let count = tokio::task::block_in_place(|| divergent::count(&*handle.shared.disk, &handle.shared.data));
        if count != reported && handle.send(Input::DivergentCopies(count)).is_ok() {
            reported = count;
        }
        if count > 0 {
            let topology = Arc::clone(&handle.routes().topology);
            let list = || divergent::corrections(&*handle.shared.disk, &handle.shared.data, &topology);
            for correction in tokio::task::block_in_place(list) {
                // The next round repeats one that fails.
                drop(handle.change_topology(correction).await);
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Keeps the connections and the member file in line with the cluster.
async fn follow_routes(handle: Arc<Handle>, network: Arc<Network>) {
    let shared = &handle.shared;
    let mut watch = shared.routes.subscribe();
    loop {
        let routes = Arc::clone(&watch.borrow_and_update());
        network.fail_calls(|node| !routes.up.contains(&node));
        // An older node could not apply the records that are now in use.
        network.transport.require_version(routes.topology.v3.version.max(version::OLDEST));
        network.transport.require_generations(required_generations(&routes.topology));
        shared.review_due.notify_one();
        if !routes.up.is_empty()
            && let Err(error) = store_addresses(shared, &network, routes.addresses.clone())
        {
            tracing::warn!(event = "peers_not_updated", %error, "cannot update the list of peers");
        }
        if watch.changed().await.is_err() {
            return;
        }
    }
}

fn store_addresses(shared: &Shared, network: &Network, mut addresses: BTreeMap<u64, String>) -> io::Result<()> {
    let mut member = network.member();
    if let Some(own) = member.addresses.get(&shared.identity.node_id) {
        addresses.insert(shared.identity.node_id, own.clone());
    }
    if addresses == member.addresses {
        return Ok(());
    }
    member.addresses = addresses;
    tokio::task::block_in_place(|| member.write(&*shared.disk, &shared.data))
}

/// Gives this node's leaderships to others before it shuts down. Blocks.
pub(crate) fn hand_over(handle: &Handle) {
    if handle.shared.network.get().is_none() || handle.send(Input::Leave).is_err() {
        return;
    }
    let began = Instant::now();
    let own = handle.identity().node_id;
    let unfinished = move |core: &ShardCore<Reply>| {
        let willing = |node| core.peers().up().any(|(id, peer)| id == node && !peer.report.yielding);
        let mut replicas = core.peers().get(own).into_iter().flat_map(|peer| &peer.report.replicas);
        replicas.any(|(number, replica)| {
            let elsewhere = core.routes().leaders.get(number).is_some_and(|node| *node != own);
            !elsewhere && replica.voters.iter().any(|id| willing(id.node()))
        })
    };
    while began.elapsed() < HANDOVER_WAIT {
        let (sender, receiver) = mpsc::channel();
        handle.shard.post(ShardMessage::Query(Box::new(move |core| sender.send(unfinished(core)).unwrap_or_default())));
        let done = receiver.recv_timeout(HANDOVER_WAIT) != Ok(true);
        // Sleep after the last check too, so that requests already on their way here get a definite response.
        std::thread::sleep(Duration::from_millis(150));
        if done {
            return;
        }
    }
}

pub(crate) fn stop(shared: &Shared) {
    if let Some(network) = shared.network.get() {
        network.transport.stop();
        network.fail_calls(|_| true);
        network.end_served(..);
    }
    if let Some(runtime) = shared.peer_runtime.try_lock().ok().and_then(|mut runtime| runtime.take()) {
        runtime.shutdown_background();
    }
}

pub(crate) fn run_job(shared: &Shared, job: Job) -> Input<Reply> {
    let mut export = |node, GroupId(number)| {
        RemoteExport::fetch(shared.network.get().ok_or(io::ErrorKind::NotConnected)?, node, number)
    };
    Input::JobDone(job.run(&mut export, &mut |owner| {
        let (sender, receiver) = mpsc::channel();
        shared.writer.forget(owner, Box::new(move |done| sender.send(done).unwrap_or_default()));
        receiver.recv().unwrap_or(false)
    }))
}

/// Weak, because the node owns the transport that owns this.
struct Inbox(Weak<Handle>);

impl Receiver for Inbox {
    fn frames(&self, from: u64, channel: Channel, frames: Vec<Bytes>) {
        let Some(handle) = self.0.upgrade() else { return };
        let Some(network) = handle.shared.network.get() else { return };
        let input = |frame: &Bytes| match channel {
            Channel::Replication => Packet::decode_shared(frame).ok().map(|packet| Input::Peer(from, packet)),
            Channel::Calls => take_call(&handle, network, from, frame),
        };
        handle.shard.post_all(frames.iter().filter_map(input).collect());
    }

    fn closed(&self, node: u64, channel: Channel) {
        let Some(handle) = self.0.upgrade() else { return };
        match (channel, handle.shared.network.get()) {
            (Channel::Calls, Some(network)) => {
                network.fail_calls(|other| other == node);
                network.suspend_served(node);
            }
            _ => drop(handle.send(Input::Disconnected(node))),
        }
    }

    fn formation(&self, socket: &TcpStream) {
        if let Some(handle) = self.0.upgrade() {
            handle.serve_formation(socket);
        }
    }

    fn dismissed(&self, dismissal: Dismissal) {
        if let Some(handle) = self.0.upgrade() {
            handle.shared.dismissal.get_or_init(|| dismissal);
        }
    }

    fn claim(&self) -> Option<Claim> {
        // No claim would pass for an older version, which is not checked.
        Some(self.0.upgrade().map(|handle| handle.shared.roster().claim()).unwrap_or_default())
    }

    fn reach(&self, node: u64, address: &str, claim: &Claim) -> io::Result<()> {
        let handle = self.0.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        handle.shared.roster().reach(node, address, claim).map_err(io::Error::other)?;
        handle.shared.review_due.notify_one();
        Ok(())
    }

    fn judge(&self, node: u64, claim: &Claim) -> Verdict {
        let handle = self.0.upgrade().ok_or_else(|| Objection::NotReached(String::new()))?;
        let verdict = handle.shared.roster().judge(node, claim, handle.shared.clock.monotonic());
        handle.shared.review_due.notify_one();
        verdict
    }

    fn take_verdict(&self, node: u64, verdict: &Verdict) {
        if let Some(handle) = self.0.upgrade() {
            handle.shared.roster().take_verdict(node, verdict);
            handle.shared.review_due.notify_one();
        }
    }
}

/// Handles a frame of the call channel. Writes go straight to the shard, without a task.
fn take_call(handle: &Arc<Handle>, network: &Arc<Network>, from: u64, frame: &Bytes) -> Option<Input<Reply>> {
    let (kind, id, body) = Network::parse(frame)?;
    let call = (from, id);
    let reply = |respond: Respond| Reply::Peer(Arc::clone(network), call, respond);
    match kind {
        RESPONSE => {
            let caller = network.calls().waiting.remove(&call)?;
            drop(caller.send(body));
        }
        CANCEL => network.end_served(call..=call),
        REQUEST => match wire::decode(&body).ok()? {
            Request::Write(proposal) if proposal.place != WriteTarget::Control => {
                let respond: Respond = |network, call, answer| network.respond(call, &request::Write::response(answer));
                return Some(Input::request(reply(respond), request::Write { proposal }));
            }
            Request::Queue(spool, queue, request) if request.is_write() => {
                let respond: Respond = |network, call, answer| network.respond(call, &queue_answer(answer));
                return Some(Input::request(reply(respond), request::Queue { spool, queue, request }));
            }
            Request::QueueVersion1(spool, queue, Version1(request)) if request.is_write() => {
                let respond: Respond =
                    |network, call, answer| network.respond(call, &queue_answer(answer).map(Version1));
                return Some(Input::request(reply(respond), request::Queue { spool, queue, request }));
            }
            Request::QueueVersion4(spool, queue, Version4(request)) if request.is_write() => {
                let respond: Respond =
                    |network, call, answer| network.respond(call, &queue_answer(answer).map(Version4));
                return Some(Input::request(reply(respond), request::Queue { spool, queue, request }));
            }
            Request::QueueVersion5(spool, queue, Version5(request)) if request.is_write() => {
                let respond: Respond =
                    |network, call, answer| network.respond(call, &queue_answer(answer).map(Version5));
                return Some(Input::request(reply(respond), request::Queue { spool, queue, request }));
            }
            Request::QueueVersion7(spool, queue, Version7(request)) if request.is_write() => {
                let respond: Respond =
                    |network, call, answer| network.respond(call, &queue_answer(answer).map(Version7));
                return Some(Input::request(reply(respond), request::Queue { spool, queue, request }));
            }
            request => {
                let mut calls = network.calls();
                let task = network.runtime.spawn(serve(Arc::clone(handle), Arc::clone(network), call, request));
                calls.serving.insert(call, task.abort_handle());
            }
        },
        _ => {}
    }
    None
}

/// The response to a queue write, which has no messages to fetch.
fn queue_answer(answer: Answer) -> Result<QueueAnswer, Unavailable> {
    request::Queue::response(answer).map(|located| located.answer)
}

async fn serve(handle: Arc<Handle>, network: Arc<Network>, call: CallId, request: Request) {
    match request {
        Request::Write(proposal) | Request::Control(proposal) => {
            network.respond(call, &handle.control_here(request::ChangeControl { proposal }).await)
        }
        Request::Topology(change) => network.respond(call, &handle.change_topology(change).await),
        Request::ControlIndex => network.respond(call, &handle.control_index_here().await),
        Request::Position(partition) => network.respond(call, &handle.position_here(partition).await),
        Request::Reserve(bytes) => handle.serve_reservation(&network, call, bytes).await,
        Request::OffsiteFlush => network.respond(call, &Ok(handle.shared.backups.flush_offsite().await)),
        Request::OffsiteTakeOver => network.respond(call, &handle.take_over_offsite_here().await),
        Request::OffsiteStatus => {
            network.respond(call, &Ok(handle.shared.backups.offsite.status(handle.shared.clock.monotonic())));
        }
        Request::AwaitControl(index) => {
            // A node without a control replica accepts no key at all.
            if handle.shared.control.borrow().is_some() {
                handle.await_control(index).await;
            }
            network.respond(call, &Ok(()));
        }
        Request::Queue(spool, queue, request) => {
            network.respond(call, &handle.queue_here(spool, &queue, &request).await)
        }
        Request::QueueVersion1(spool, queue, Version1(request)) => {
            network.respond(call, &handle.queue_here(spool, &queue, &request).await.map(Version1))
        }
        Request::QueueVersion4(spool, queue, Version4(request)) => {
            network.respond(call, &handle.queue_here(spool, &queue, &request).await.map(Version4))
        }
        Request::QueueVersion5(spool, queue, Version5(request)) => {
            network.respond(call, &handle.queue_here(spool, &queue, &request).await.map(Version5))
        }
        Request::QueueVersion7(spool, queue, Version7(request)) => {
            network.respond(call, &handle.queue_here(spool, &queue, &request).await.map(Version7))
        }
        Request::Spent(accounts) => {
            if let Some(limiter) = handle.shared.usage.limiter.get() {
                for (account, spent) in accounts {
                    limiter.charge(&account, spent);
                }
            }
            network.respond(call, &Ok(()));
        }
        Request::StoredBytes(group, buckets) => {
            network.respond(call, &handle.query_core(move |core| core.stored_in(group, &buckets)).await)
        }
        Request::StreamCount(group, buckets) => {
            network.respond(call, &handle.query_core(move |core| core.streams_in(group, &buckets)).await)
        }
        Request::List(group, from, limit) => network.respond(call, &handle.list_here(group, from, limit).await),
        Request::Changes(group, since) => network.respond(call, &handle.changes(group, since).await),
        Request::Verify(partition) => network.respond(call, &handle.verify_here(partition).await),
        Request::Rotate(step) => network.respond(call, &tokio::task::block_in_place(|| handle.rotate_here(step))),
        Request::Pds(Chunk(request)) => {
            let handler = handle.shared.pds_peer.locked().clone();
            let response = match handler {
                Some(handler) => Ok(Chunk(handler(request).await)),
                None => Err(Unavailable::GroupRestarting),
            };
            network.respond(call, &response);
        }
        Request::PdsSummary => {
            let summary = handle.query_core(|core| core.pds_replica().map(|replica| replica.summary())).await;
            network.respond(call, &summary);
        }
        Request::Copies(group, exchange) => network.respond(call, &handle.exchange_in(group, exchange).await),
        Request::Database(path, Chunk(query)) => network.respond(call, &handle.query_database_here(path, query).await),
        Request::Head(path) => network.respond(call, &handle.head(&path).await),
        Request::Read(request, bytes) => {
            network.respond(call, &handle.read_here(request, bytes, ClientId::UNMETERED).await)
        }
        Request::Early(path, incarnation, key) => network.respond(call, &handle.early(&path, incarnation, &key).await),
        Request::Snapshot(query) => {
            network.respond(call, &handle.query_snapshot(&query.path, query.incarnation, query.about).await)
        }
        Request::ReadPart(path, object, range) => {
            network.respond(call, &handle.read_part_here(&path, object, range).await)
        }
        Request::CommitParts(path, incarnation, head, content_type, parts) => {
            network.respond(
                call,
                &handle.commit_parts(PartsCommit { path, incarnation, head, content_type, parts }).await,
            );
        }
        Request::DiscardParts(path, incarnation) => {
            network.respond(call, &handle.discard_parts(path, incarnation).await)
        }
        Request::Export { partition, backup: true } if handle.is_home_of_empty_pds(partition).await => {
            let (_, export_id) = call;
            let no_files: Vec<(String, u64)> = Vec::new();
            network.respond(call, &Ok::<_, Unavailable>((export_id, no_files)));
        }
        Request::Export { partition, backup } => {
            let export = request::Export { group: GroupId(partition) };
            let pin = if backup { handle.pin(partition).await } else { handle.call(export).await };
            let (_, export_id) = call;
            let opened = pin.as_ref().map(|pin| (export_id, pin.list())).map_err(Unavailable::clone);
            if let Ok(pin) = pin {
                let mut calls = network.calls();
                // A call that was cancelled meanwhile must not keep its checkpoint pinned.
                if calls.serving.contains_key(&call) {
                    calls.exports.insert(call, Exported { pin: Arc::new(pin), reads: 0 });
                }
            }
            network.respond(call, &opened);
        }
        Request::ReadExport { call: id, name, offset, length } => {
            let pin = network.read_export((call.0, id)).ok_or_else(|| io::Error::other("the transfer was interrupted"));
            let read = tokio::task::block_in_place(|| pin?.read(&name, offset, length.min(32 << 20)));
            let read = read.map(Chunk).map_err(|error| match error.kind() {
                io::ErrorKind::InvalidData => Unavailable::StoredBytesDamaged(error.to_string()),
                _ => Unavailable::Internal(error.to_string()),
            });
            network.respond(call, &read);
        }
    }
    network.calls().serving.remove(&call);
    network.transport.flush(Channel::Calls);
}
