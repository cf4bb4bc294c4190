//! The server of the single-server simulation: a production node on a simulated disk, driven step by step.
//!
//! A *turn* is one iteration of the node's event loop. A *token* matches a reply to its request.

use crate::detection::assert_state;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::swarm::Swarm;
use highwater_base::random::SplitMix;
use highwater_base::{Millis, Random};
use highwater_control::View;
use highwater_disk::{Disk, SimDisk};
use highwater_node::data_dir::restore_marker;
use highwater_node::shard::{Answer, Input, Proposal, ReadLocated, SnapshotQuery, request};
use highwater_node::threadless::ThreadlessNode;
use highwater_node::{Config, GroupState, ReadAnswer, ReadRequest};
use highwater_store::ReadError;
use highwater_stream::Operation;
use std::path::Path;
use std::sync::Arc;

mod probe;

/// Where the server keeps its data on its disk.
const DATA: &str = "/data";
/// Wall-clock milliseconds at the start of a run.
const EPOCH_MS: u64 = 1_800_000_000_000;

/// Milliseconds of a tick.
const TICK_MS: u64 = 100;

/// How the server goes down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashKind {
    /// The process dies; what it wrote stays in the page cache.
    Process,
    /// The machine dies; what was not synced may be gone.
    Power,
}

/// The server and its machine.
pub struct Server {
    /// Its disk.
    pub disk: SimDisk,
    /// The kind of crash to simulate when the disk stops at a chosen operation.
    pub death_at_stop: CrashKind,
    config: Config,
    random: SplitMix,
    node: Option<ThreadlessNode<u64>>,
    inbox: Vec<Input<u64>>,
    fetches: Vec<(u64, ReadRequest, ReadLocated)>,
    /// Replies to clients that were produced during the oracle's probes.
    deferred_replies: Vec<(u64, Answer)>,
    wall_offset_ms: i64,
    now_ms: u64,
    cluster_id: Option<String>,
}

impl Server {
    /// A server that was never started.
    #[must_use]
    pub fn new(swarm: &Swarm, seed: u64) -> Self {
        let segments = 8;
        let mut config = Config::new(DATA);
        config.groups = swarm.groups;
        config.wal_segment_bytes = swarm.segment_bytes;
        config.wal_bytes_max = segments * swarm.segment_bytes;
        config.checkpoint_bytes = swarm.checkpoint_bytes;
        config.uncommitted_bytes_max = 2 * swarm.segment_bytes;
        config.live_reads_max = 4;
        config.store.file_bytes_max = 128 << 10;
        config.store.index_delta_bytes_min = 4 << 10;
        // Two of three seeds use a tiny metadata cache, to force evictions.
        config.hot_metadata_bytes = [0, 4 << 10, 64 << 20][(seed % 3) as usize];
        Self {
            disk: SimDisk::new(seed),
            death_at_stop: CrashKind::Power,
            config,
            random: SplitMix::new(seed ^ 0x5e7e),
            node: None,
            inbox: Vec::new(),
            fetches: Vec::new(),
            deferred_replies: Vec::new(),
            wall_offset_ms: 0,
            now_ms: 0,
            cluster_id: None,
        }
    }

    /// Whether the process runs.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.node.is_some()
    }

    /// Whether the server is up and every Raft group accepts requests.
    #[must_use]
    pub fn serves(&self) -> bool {
        let status = self.node.as_ref().map(|node| node.core().status()).unwrap_or_default();
        !status.is_empty() && status.iter().all(|group| group.state == GroupState::Serving)
    }

    /// The deployment's identity, once it was started.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        self.cluster_id.as_deref().unwrap_or_default()
    }

    /// Starts the process. The inner error says why it did not start.
    /// # Errors
    /// `RestartAgrees` if its files fail validation or belong to another cluster.
    pub fn start(&mut self) -> Checked<Result<(), String>> {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let wall = self.wall(self.now_ms);
        let node = match ThreadlessNode::open_at(&self.config, &disk, &mut self.random, wall) {
            Ok(node) => node,
            Err(error) => return Ok(Err(error.to_string())),
        };
        let known = self.cluster_id.get_or_insert_with(|| node.cluster_id().to_owned());
        if known != node.cluster_id() {
            return violated(Invariant::RestartAgrees, format!("the cluster {known} became {}", node.cluster_id()));
        }
        self.node = Some(node);
        let checked = self.check_groups();
        if checked.is_err() && !self.disk.stopped() {
            // A failed read is not corruption: the files must pass validation once the disk works.
            self.crash(CrashKind::Process);
            self.disk.clear_faults();
            let again = ThreadlessNode::open_at(&self.config, &disk, &mut self.random, wall);
            self.node = Some(match again {
                Ok(node) => node,
                Err(error) => {
                    return violated(Invariant::RestartAgrees, format!("a second start failed: {error}"));
                }
            });
            self.check_groups()?;
        }
        Ok(Ok(()))
    }

    pub(crate) fn check_invariants(&mut self) -> Checked {
        self.node.as_mut().map_or(Ok(()), |node| assert_state(node.check_invariants()))
    }

    fn check_groups(&self) -> Checked {
        for group in self.node.as_ref().map(|node| node.core().status()).unwrap_or_default() {
            let sound = matches!(group.state, GroupState::Serving | GroupState::Starting | GroupState::HistoryPending);
            hold(Invariant::RestartAgrees, sound, || format!("group {} is {:?}", group.id, group.state))?;
        }
        Ok(())
    }

    /// Crashes the process or the machine. Requests in flight have an unknown outcome.
    pub fn crash(&mut self, crash_kind: CrashKind) {
        self.node = None;
        self.inbox.clear();
        self.fetches.clear();
        self.deferred_replies.clear();
        match crash_kind {
            CrashKind::Process => self.disk.crash_process(),
            CrashKind::Power => self.disk.power_loss(),
        }
    }

    /// Shuts the process down cleanly.
    pub fn stop(&mut self) {
        if let Some(node) = self.node.take() {
            // A failed WAL is also reported at the next start.
            drop(node.close());
        }
        self.crash(CrashKind::Process);
    }

    /// Why the process must end now, if so: the disk stopped, or the log failed.
    #[must_use]
    pub fn pending_crash(&self) -> Option<CrashKind> {
        let node = self.node.as_ref()?;
        match (self.disk.stopped(), node.failed()) {
            (true, _) => Some(self.death_at_stop),
            (false, Some(_)) => Some(CrashKind::Process),
            (false, None) => None,
        }
    }

    /// Makes the wall clock jump.
    pub fn jump_clock(&mut self, milliseconds: i64) {
        self.wall_offset_ms += milliseconds;
        self.set_time(self.now_ms);
    }

    /// Sets the virtual time, and the node's wall clock to match.
    pub fn set_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        let wall = self.wall(now_ms);
        if let Some(node) = &mut self.node {
            node.set_wall(wall);
        }
    }

    /// The wall clock.
    #[must_use]
    pub fn wall(&self, now_ms: u64) -> Millis {
        Millis((EPOCH_MS + now_ms).saturating_add_signed(self.wall_offset_ms))
    }

    /// Queues a write for the next turn.
    pub fn write(&mut self, token: u64, path: String, operation: Operation, now_ms: u64) {
        let proposal = Proposal::new(self.wall(now_ms), path, operation);
        self.inbox.push(Input::request(token, proposal));
    }

    /// Queues a control plane change.
    pub fn control(&mut self, token: u64, operation: highwater_control::Operation, now_ms: u64) {
        let proposal = Proposal::control(self.wall(now_ms), operation);
        self.inbox.push(Input::request(token, proposal));
    }

    /// Queues a snapshot query.
    pub fn snapshot(&mut self, token: u64, query: SnapshotQuery) {
        self.inbox.push(Input::request(token, request::Snapshot { query }));
    }

    /// Queues a precheck, in which the node tries to decide an append from its headers, before the body is read.
    /// Returns `false` and queues nothing unless the write has a producer key and an incarnation ID.
    pub fn precheck_write(&mut self, token: u64, path: &str, operation: &Operation) -> bool {
        let Operation::Append(append) = operation.inner() else { return false };
        let (Some(incarnation), Some(key)) = (append.incarnation, append.producer.clone()) else { return false };
        self.inbox.push(Input::request(token, request::Early { path: path.to_owned(), incarnation, key }));
        true
    }

    /// Queues a metadata read.
    pub fn head(&mut self, token: u64, path: String, now_ms: u64) {
        self.inbox.push(Input::request(token, request::Head { path, at: self.wall(now_ms) }));
    }

    /// Queues a read.
    pub fn read(&mut self, token: u64, request: ReadRequest) {
        self.inbox.push(Input::request(token, request::Read { request }));
    }

    /// Runs one turn with all queued inputs.
    pub fn turn(&mut self) {
        let inputs = std::mem::take(&mut self.inbox);
        if let Some(node) = &mut self.node {
            node.turn(inputs);
        }
    }

    /// Writes and syncs the pending WAL appends.
    pub fn sync(&mut self) {
        if let Some(node) = &mut self.node {
            node.sync();
        }
    }

    /// The latest published keys, accounts and plans. `None` while the server is down or its control plane is starting.
    #[must_use]
    pub fn view(&self) -> Option<&Arc<View>> {
        self.node.as_ref().and_then(ThreadlessNode::control)
    }

    /// A bucket's reported usage in bytes.
    #[must_use]
    pub fn stored_bytes(&self, bucket: &str) -> u64 {
        self.node.as_ref().map_or(0, |node| node.core().stored_bytes(bucket))
    }

    /// Whether replies produced during the oracle's probes are pending.
    #[must_use]
    pub fn has_deferred_replies(&self) -> bool {
        !self.deferred_replies.is_empty()
    }

    /// A copy of its current files, like a file system snapshot.
    pub fn copy(&mut self) -> SimDisk {
        self.disk.fork(self.random.next_u64())
    }

    /// Restores a backup and marks it as restored, as an operator would.
    /// # Errors
    /// `RestoreIsTold` if marking fails.
    pub fn restore(&mut self, copy: &SimDisk) -> Checked {
        self.crash(CrashKind::Process);
        self.disk = copy.fork(self.random.next_u64());
        self.disk.set_capacity(None);
        match restore_marker::mark(&self.disk, Path::new(DATA), &mut self.random) {
            Ok(_) => Ok(()),
            Err(error) => violated(Invariant::RestoreIsTold, error.to_string()),
        }
    }

    /// Whether WAL appends are waiting for `sync`.
    #[must_use]
    pub fn has_unsynced_appends(&self) -> bool {
        self.node.as_ref().is_some_and(|node| node.appends_waiting() > 0)
    }

    /// Runs the pending checkpoints, and returns how many succeeded.
    pub fn checkpoint(&mut self) -> usize {
        self.node.as_mut().map_or(0, ThreadlessNode::checkpoint)
    }

    /// Advances the node's timers by one tick.
    /// # Errors
    /// `RestartAgrees` if a group stopped.
    pub fn tick(&mut self) -> Checked {
        let wall = self.wall(self.now_ms);
        if let Some(node) = &mut self.node {
            // The tick advances the node's clock, which must not get ahead of the simulation's.
            node.set_wall(Millis(wall.0.saturating_sub(TICK_MS)));
            node.pass(TICK_MS);
        }
        if self.pending_crash().is_none() { self.check_groups() } else { Ok(()) }
    }

    /// Takes the responses that are ready. Reads have no bytes yet: see [`Server::fetch`].
    pub fn answers(&mut self) -> Vec<(u64, Answer)> {
        let mut answers = std::mem::take(&mut self.deferred_replies);
        answers.extend(self.node.as_mut().map(ThreadlessNode::answers).unwrap_or_default());
        answers
    }

    /// Stores a read whose bytes were located but not yet loaded, until [`Server::fetch`]. Other requests proceed
    /// meanwhile, as they do in production.
    pub fn defer_fetch(&mut self, token: u64, request: ReadRequest, located: ReadLocated) {
        self.fetches.push((token, request, located));
    }

    /// Fetches the bytes of a located read. Returns `Err` if it must be retried or the disk failed.
    pub fn fetch(&mut self, token: u64) -> Option<Result<ReadAnswer, ReadError>> {
        let at = self.fetches.iter().position(|(pending, _, _)| *pending == token)?;
        let (_, request, located) = self.fetches.remove(at);
        let fetched = self.node.as_ref()?.fetch(located);
        if let Err(ReadError::Moved) = fetched {
            self.inbox.push(Input::request(token, request::Read { request }));
        }
        Some(fetched)
    }
}
