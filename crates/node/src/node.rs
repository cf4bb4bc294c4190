//! A running node and its threads.

use crate::api::config::Config;
use crate::api::{GroupState, GroupStatus, Identity, Unavailable};
use crate::data_dir::clock_jump;
use crate::data_dir::copy_marker::CopyMarker;
use crate::handle::Handle;
use crate::handle::cluster::peering;
use crate::offload_passes::OffloadPasses;
use crate::open::{OpenError, Opened, open};
use crate::read_budget::ReadBudget;
use crate::roster::Roster;
use crate::scrub::Faults;
use crate::threads::{
    Commits, Offloader, Reply, ScrubOptions, Scrubber, Shard, ShardMessage, Shared, checkpointer, loaders, pool,
    rejection_code,
};
use highwater_base::{Clock, GroupId, Random};
use highwater_disk::{Disk, File};
use highwater_wal::Writer;
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock, mpsc};
use std::thread::JoinHandle;
use tokio::sync::{Semaphore, broadcast, watch};

/// The stream protocol's version, as major * 1000 + minor. Clients read it from the `Ursula-Protocol` header.
const PROTOCOL: u32 = 11;

/// A running node. Dropping it shuts it down and discards the result.
pub struct Node {
    handle: Handle,
    shared: Arc<Shared>,
    shard: Arc<Shard>,
    running: Option<Running>,
}

struct Running {
    shard: JoinHandle<()>,
    checkpointer: JoinHandle<()>,
    /// The threads for index lookups, and those that load, fetch, install and remove replicas.
    pool_threads: Vec<JoinHandle<()>>,
    scrubber: Scrubber,
    offloader: Option<Offloader>,
    writer: Writer,
    _lock: Arc<dyn File>,
}

impl Node {
    /// Opens or creates a data directory and recovers it. Blocks until the node serves.
    /// # Errors
    /// [`OpenError`].
    pub fn open(
        config: Config,
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        random: Box<dyn Random>,
    ) -> Result<Self, OpenError> {
        Self::open_declared(config, BTreeSet::new(), disk, clock, random)
    }

    /// As [`Self::open`], for a node that looks for the other members at `peers`, and not at its stored addresses.
    /// # Errors
    /// [`OpenError`].
    pub fn open_declared(
        config: Config,
        peers: BTreeSet<String>,
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        mut random: Box<dyn Random>,
    ) -> Result<Self, OpenError> {
        // Before the recovery, which writes to the WAL.
        let clock_set_back = clock_jump::is_set_back(&config.data, clock.wall());
        let mut opened = open::<Reply>(&config, &disk, random.as_mut())?;
        let offload_passes = OffloadPasses::new(&config, &disk, &opened, random.as_mut());
        if clock_set_back {
            opened.core.note_clock_set_back();
        }
        let Opened { cluster, lock, log, core, readers, looks_restored, cold, member } = opened;
        let listener = member
            .as_ref()
            .map(|member| peering::bind(&member.listen))
            .transpose()
            .map_err(|error| OpenError::Settings(error.to_string()))?;
        let readers = (0..).map(GroupId).zip(readers).filter_map(|(id, reader)| Some((id, Arc::new(reader?))));
        let readers = readers.chain(core.pds_reader().map(|reader| (GroupId(core.pds_number()), Arc::new(reader))));
        let log_reader = log.reader();
        let writer = Writer::spawn(log);
        let storage = Faults::new(config.scrub_bytes_per_second).on_disk(Arc::clone(&disk));
        // A corrupt marker is removed, and written again if the node is still a copy.
        let marker = CopyMarker::read(&*disk, &config.data).unwrap_or_default();
        let shared = Arc::new(Shared {
            identity: Identity { cluster_id: cluster.cluster_id, node_id: cluster.node.0, protocol: PROTOCOL },
            time_offset: AtomicI64::new(clock.wall().0.wrapping_sub(clock.monotonic()).cast_signed()),
            health: Mutex::default(),
            dismissal: Default::default(),
            service_facts: Mutex::default(),
            database_peer: Mutex::default(),
            stored_captures: (0..cluster.groups).map(|_| tokio::sync::Mutex::default()).collect(),
            problem_history: Mutex::default(),
            opened_ms: clock.monotonic(),
            clock,
            random: Mutex::new(random),
            readers: RwLock::new(readers.collect()),
            routes: Default::default(),
            network: Default::default(),
            roster: Mutex::new(Roster::new(cluster.node.0, core.process(), peers, marker)),
            review_due: Default::default(),
            needs_recovery: AtomicBool::new(false),
            peer_runtime: Default::default(),
            writer: writer.handle(),
            ingress_bytes: AtomicU64::new(0),
            ingress_bytes_max: config.ingress_bytes_max,
            upload_turns: ReadBudget::new(config.ingress_bytes_max / 2, config.read_room_wait_ms_max),
            large_writes: ReadBudget::new(config.ingress_bytes_max / 2, config.read_room_wait_ms_max),
            read_budget: ReadBudget::new(config.read_bytes_held_max, config.read_room_wait_ms_max),
            uncommitted_bytes: AtomicU64::new(0),
            uncommitted_bytes_max: config.uncommitted_bytes_effective(),
            live_reads: AtomicU64::new(0),
            commits: Commits::new(config.snapshot_commits_max),
            log_full: AtomicBool::new(false),
            wal_free_bytes: AtomicU64::new(u64::MAX),
            partitions_behind: Default::default(),
            spools_loading: core.spools_loading().into(),
            ready: AtomicBool::new(false),
            closing: AtomicBool::new(false),
            failed: watch::Sender::new(None),
            groups: Mutex::new((Vec::new(), GroupStatus::down(cluster.groups, GroupState::Starting))),
            stored_bytes: RwLock::default(),
            usage: Default::default(),
            rejections: (0..cluster.groups)
                .map(|_| AtomicU8::new(rejection_code(Some(&Unavailable::GroupRestarting))))
                .collect(),
            looks_restored,
            history_pending: AtomicBool::new(core.history_pending()),
            control: watch::Sender::new(None),
            stale_control: Mutex::new(core.stored_keys()),
            control_queries: Default::default(),
            spool_activation: Default::default(),
            storage,
            backups: Default::default(),
            cleanups: broadcast::Sender::new(64),
            cold: cold.map(|cold| cold.status),
            declared: Default::default(),
            admissions: Default::default(),
            pds_peer: Default::default(),
            cold_reads: Semaphore::new(config.cold_reads_max),
            disk,
            data: config.data.clone(),
        });
        let spawn_failed = |error: io::Error| OpenError::Io { path: config.data.clone(), error };
        let (work, queue) = mpsc::channel();
        let (loads, load_queue) = mpsc::channel();
        let (started, starts) = mpsc::channel();
        let (jobs, job_queue) = mpsc::channel();
        let shard = Shard::new(core, Arc::clone(&shared), (work, loads, jobs), started);
        let checkpointer = checkpointer(log_reader, queue, Arc::clone(&shard)).map_err(spawn_failed)?;
        let mut pool_threads = loaders(load_queue, &shard).map_err(spawn_failed)?;
        // Up to two long jobs load a spool or fetch a snapshot. The third thread stays free for other jobs.
        let rebuilders = pool("rebuilder", 3, job_queue, &shard, |shared, job| vec![peering::run_job(shared, job)])
            .map_err(spawn_failed)?;
        pool_threads.extend(rebuilders);
        let scrub =
            ScrubOptions { bytes_per_second: config.scrub_bytes_per_second, interval_ms: config.scrub_interval_ms };
        let scrubber = Scrubber::spawn(scrub, Arc::clone(&shared), Arc::clone(&shard)).map_err(spawn_failed)?;
        let offloader = offload_passes.map(|passes| Offloader::spawn(passes, Arc::clone(&shared), Arc::clone(&shard)));
        let offloader = offloader.transpose().map_err(spawn_failed)?;
        let shard_for_thread = Arc::clone(&shard);
        let thread = std::thread::Builder::new().name("shard".to_owned()).spawn(move || shard_for_thread.run());
        let running = Some(Running {
            shard: thread.map_err(spawn_failed)?,
            checkpointer,
            pool_threads,
            scrubber,
            offloader,
            writer,
            _lock: lock,
        });
        let handle = Handle::new(Arc::clone(&shared), Arc::clone(&shard));
        let node = Self { handle, shared, shard, running };
        match starts.recv() {
            Ok(Ok(())) => {
                if let Some((member, listener)) = member.zip(listener)
                    && let Ok(mut runtime) = node.shared.peer_runtime.try_lock()
                {
                    *runtime = Some(peering::start(&node.handle, member, listener).map_err(spawn_failed)?);
                }
                let identity = &node.shared.identity;
                tracing::info!(
                    event = "node_open",
                    cluster = identity.cluster_id,
                    node = identity.node_id,
                    "opened the data directory"
                );
                Ok(node)
            }
            Ok(Err(reason)) => Err(OpenError::LogFailed(reason)),
            Err(_) => Err(OpenError::LogFailed("the shard's thread ended".to_owned())),
        }
    }

    /// A handle for the front ends.
    #[must_use]
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Stops taking requests, lets what is in flight finish, and closes the log.
    /// # Errors
    /// `LogFailed` if the log or a thread had failed; what was acknowledged is safe.
    pub fn shutdown(mut self) -> Result<(), OpenError> {
        self.stop();
        match self.shared.failed.borrow().clone() {
            None => Ok(()),
            Some(reason) => Err(OpenError::LogFailed(reason)),
        }
    }

    fn stop(&mut self) {
        let Some(Running { shard, checkpointer, pool_threads, scrubber, offloader, writer, _lock }) =
            self.running.take()
        else {
            return;
        };
        peering::hand_over(&self.handle);
        drop(scrubber.stop);
        if let Some(offloader) = offloader {
            offloader.stop();
        }
        self.shared.closing.store(true, Ordering::Relaxed);
        self.shard.post(ShardMessage::Stop);
        // Join the shard first: the checkpointer ends only when the shard drops its work queue. Both use the WAL, so it
        // closes last.
        let join = |thread: JoinHandle<()>| {
            if thread.join().is_err() {
                tracing::error!(event = "thread_panicked", "a thread of the node panicked");
            }
        };
        join(shard);
        peering::stop(&self.shared);
        join(checkpointer);
        // The scrub only reads, so it need not be waited for while it is blocked on the object store.
        if self.shared.cold.is_none() || scrubber.thread.is_finished() {
            join(scrubber.thread);
        }
        for thread in pool_threads {
            join(thread);
        }
        if let Err(error) = writer.stop() {
            tracing::error!(event = "log_not_closed", %error, "cannot close the WAL");
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop();
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("handle", &self.handle).finish_non_exhaustive()
    }
}
