//! The cluster simulation's PDS workload: connects the clients and checks of [`crate::pds`] to whichever node serves
//! the PDS.
//!
//! A *session* is one period in which a node serves the PDS. A *lineage* is one continuous history of the PDS; a
//! restore begins another.

use super::faults::{cut_all_power, heal};
use super::pds_process::{PdsEvent, Session};
use super::world::{Cluster, DATA, PDS, Workload};
use crate::detection::begin_final_check;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::pds::clients::Clients;
use crate::pds::convergence::{Driver, converge, settle};
use crate::pds::startup::has_unannounced_changes;
use crate::pds::swarm::Swarm;
use crate::trace::Trace;
use bytes::Bytes;
use highwater_base::Random as _;
use highwater_cluster::Lineage;
use highwater_cluster::clock::SKEW_MS_MAX;
use highwater_disk::create_directory_durably;
use highwater_host::blobs::{KeepError, Kept};
use highwater_host::{Host, OpenError};
use highwater_node::pds::{EVENTS, Link, row_object};
use highwater_node::shard::Answer;
use highwater_pds::{AccountId, State};
use std::path::Path;
use std::sync::mpsc;

/// The largest blob. It takes three log entries with the smallest WAL segments.
const BLOB_BYTES_MAX: u64 = 40 << 10;
/// The longest time that is skipped between two steps on a single node.
const PAUSE_MS_MAX: u64 = 1_200_000;

/// An acknowledged upload.
type Uploaded = (AccountId, Kept, Bytes);

/// The PDS workload: accounts, records, blobs and status changes, with firehose consumers that follow each new leader.
pub struct Pds {
    pub(super) clients: Clients,
    /// The node of the latest session, and when that began.
    pub(super) node: u64,
    began_ms: u64,
    /// Lineages that a restore has replaced. Their leaders may serve until they learn of it.
    pub(super) lost_lineages: Vec<Lineage>,
    /// Whether the clients make no requests.
    pub(super) is_paused: bool,
    pub(super) uploads: (mpsc::Sender<Uploaded>, mpsc::Receiver<Uploaded>),
}

impl Default for Pds {
    fn default() -> Self {
        let clients = Clients::new(Swarm::draw(0), 0);
        Self { clients, node: 1, began_ms: 0, lost_lineages: Vec::new(), is_paused: false, uploads: mpsc::channel() }
    }
}

impl Pds {
    /// Gives every node a PDS with these parameters.
    pub(super) fn install(&mut self, cluster: &mut Cluster, swarm: Swarm) {
        cluster.trace.note(0, format_args!("{swarm:?}"));
        let mut options = swarm.options();
        options.log.segment_bytes = cluster.config.wal_segment_bytes;
        options.log.log_bytes_max = cluster.config.wal_bytes_max;
        options.witness_beside_path = Some(Path::new(DATA).join("pds.known"));
        if let Some(outside) = options.witness_path.as_ref().and_then(|path| path.parent()) {
            create_directory_durably(&cluster.disks[&1], outside).expect("a new disk");
        }
        cluster.pds.options = Some(options);
        self.clients = Clients::new(swarm, cluster.random.next_u64());
    }

    pub(super) fn with_clients<R>(
        &mut self,
        cluster: &mut Cluster,
        act: impl FnOnce(&mut Clients, &mut Trace) -> R,
    ) -> R {
        self.clients.now = cluster.pds_time();
        cluster.with_node(self.node, |trace| act(&mut self.clients, trace))
    }

    /// Disconnects the clients until the next session starts.
    pub(super) fn disconnect(&mut self, cluster: &mut Cluster) -> Checked {
        self.poll(cluster)?;
        self.with_clients(cluster, Clients::disconnect)
    }

    fn begin_session(&mut self, cluster: &mut Cluster, node: u64, session: &Session) -> Checked {
        let is_outdated = session.began_ms < self.began_ms || self.lost_lineages.contains(&session.lineage);
        if is_outdated || cluster.disks[&node].stopped() || !cluster.with_node(node, |_| session.host.is_current()) {
            return Ok(());
        }
        if cluster.failing.contains(&node) {
            // So that the checks can read everything.
            cluster.disks[&node].clear_faults();
        }
        cluster.note(if node == self.node { "PDS session on the same node" } else { "PDS failover" }, node);
        self.node = node;
        self.began_ms = session.began_ms;
        self.with_clients(cluster, |clients, trace| clients.begin_session(&session.host, &session.boot, trace))
    }

    /// Handles a failed PDS start. A cluster member retries by itself; a single node is repaired and restarted.
    fn handle_failure(cluster: &mut Cluster, node: u64, error: &OpenError) {
        let now = cluster.now();
        cluster.trace.note(now, format_args!("the PDS of node {node} does not start: {error}"));
        if cluster.disks[&node].stopped() {
            cluster.trace.count("start interrupted");
        } else if cluster.size == 1 {
            if matches!(error, OpenError::Restore(_)) && cluster.pds.clock_lag_ms > 0 {
                cluster.trace.cover("restore rejected for the clock");
                cluster.pds.clock_lag_ms = 0;
            }
            cluster.crash(node, false, 50);
        }
    }

    fn upload(&mut self, cluster: &mut Cluster) {
        let Some((host, account)) = self.clients.serving().zip(self.clients.pick_account()) else { return };
        let words = 1 + cluster.random.below(BLOB_BYTES_MAX / 8);
        let bytes = Bytes::from(cluster.random.next_u64().to_le_bytes().repeat(words as usize));
        let acknowledged = self.uploads.0.clone();
        cluster.spawn(self.node, move || {
            if let Ok(kept) = upload(&host, account, &bytes) {
                drop(acknowledged.send((account, kept, bytes)));
            }
        });
    }

    /// Checks that every replica has the leader's state and bytes.
    fn check_replicas(&self, cluster: &mut Cluster) -> Checked {
        let Some(host) = self.clients.serving() else {
            return violated(Invariant::Heals, "the PDS does not serve");
        };
        let expected = host.state(State::clone);
        let voters = cluster.up[&self.node].threadless.core().placement(PDS).voters;
        let mut first = None;
        for node in if cluster.size == 1 { vec![self.node] } else { voters } {
            let link = cluster.pds.running[&node].link();
            let objects = cluster.with_node(node, |_| read_replica(&link, &expected));
            let objects = objects.map_err(|why| Invariant::ReplicasAgree.violation(format!("node {node}: {why}")))?;
            let is_same = *first.get_or_insert_with(|| objects.clone()) == objects;
            hold(Invariant::ReplicasAgree, is_same, || format!("node {node} stores other bytes"))?;
            cluster.trace.count("PDS replica compared");
        }
        Ok(())
    }
}

fn upload(host: &Host, account: AccountId, bytes: &[u8]) -> Result<Kept, KeepError> {
    let mut upload = host.begin_blob(account, BLOB_BYTES_MAX)?;
    upload.write(bytes)?;
    host.keep_blob(upload, None)
}

/// The stored events, blocks and blobs of a replica, whose state must be `expected`.
fn read_replica(link: &Link, expected: &State) -> Result<Vec<Vec<u8>>, String> {
    let reader = link.reader().ok_or("it has no replica")?;
    let read = link.inspect(|replica| {
        let state = &replica.machine.state;
        let is_same = state.accounts == expected.accounts
            && state.blobs == expected.blobs
            && state.events == expected.events
            && state.sequence.ceiling() == expected.sequence.ceiling();
        if !is_same {
            return Err("its state differs from the writer's".to_owned());
        }
        let mut starts = Vec::from_iter(state.events.oldest().map(|oldest| (EVENTS, oldest.offset)));
        let with_blocks = state.accounts.values().filter(|row| row.blocks.end > row.blocks.front);
        starts.extend(with_blocks.map(|row| (row_object(row.id), row.blocks.front)));
        for (account, blobs) in &state.blobs {
            for cid in blobs.0.keys() {
                starts.push((replica.machine.blob_object(*account, cid).ok_or(format!("{cid} has no bytes"))?, 0));
            }
        }
        let read_object = |(object, start): (u64, u64)| -> Result<Vec<u8>, String> {
            let mut bytes = Vec::new();
            loop {
                let plan = replica.store.plan_read(object, start + bytes.len() as u64, u64::MAX);
                if plan.is_empty() {
                    return Ok(bytes);
                }
                bytes.extend_from_slice(&reader.read(&plan).map_err(|error| error.to_string())?);
            }
        };
        starts.into_iter().map(read_object).collect()
    });
    read.ok_or("it has no replica")?
}

impl Workload for Pds {
    fn configure(&mut self, cluster: &mut Cluster) {
        let drawn = Swarm::draw(cluster.random.next_u64());
        // A follower's witness (its high-water-mark file) lags, so a cluster cannot rely on it.
        let swarm = Swarm {
            witness: false,
            observers: drawn.observers.min(2),
            record_bytes_max: drawn.record_bytes_max.min(4 << 10),
            ..drawn
        };
        self.install(cluster, swarm);
        self.clients.clock_error_ms = SKEW_MS_MAX;
    }

    fn act(&mut self, cluster: &mut Cluster) -> Checked {
        // A cluster's runs are several times longer.
        if self.is_paused || cluster.size > 1 && cluster.chance(75) {
            return Ok(());
        }
        if cluster.size == 1 {
            let limit_ms = if cluster.chance(3) { PAUSE_MS_MAX } else { self.clients.swarm.step_ms_max };
            cluster.pds.skipped_ms += cluster.random.below(limit_ms);
        }
        if cluster.chance(if cluster.size == 1 { 4 } else { 12 }) {
            self.upload(cluster);
        }
        // A burst builds transactions on uncommitted ones.
        let steps = if cluster.chance(25) { 4 } else { 1 };
        self.with_clients(cluster, |clients, trace| (0..steps).try_for_each(|_| clients.step(trace)))?;
        cluster.wake_writer(self.node);
        Ok(())
    }

    fn response(&mut self, _: &mut Cluster, _: u64, _: u64, _: Answer) -> Checked {
        Ok(())
    }

    fn poll(&mut self, cluster: &mut Cluster) -> Checked {
        self.with_clients(cluster, Clients::collect)?;
        for (account, kept, bytes) in self.uploads.1.try_iter() {
            cluster.note("blob acknowledged", account.0);
            self.clients.blobs.acknowledge(account, kept, bytes);
        }
        while let Some((node, event)) = cluster.pds.take_event() {
            match event {
                PdsEvent::Started(session) => self.begin_session(cluster, node, &session)?,
                PdsEvent::Failed(error) => Self::handle_failure(cluster, node, &error),
            }
        }
        Ok(())
    }

    fn is_served(&self) -> bool {
        self.clients.serving().is_some()
    }

    fn finish(&mut self, cluster: &mut Cluster) -> Checked {
        begin_final_check();
        self.is_paused = true;
        settle(&mut Running(cluster, self))?;
        if self.clients.host.as_ref().is_some_and(has_unannounced_changes) {
            // A new session sends the events that did not fit on a full disk.
            cluster.crash(self.node, false, 1);
            heal(cluster, self)?;
            let has_unannounced = self.clients.host.as_ref().is_some_and(has_unannounced_changes);
            hold(Invariant::Heals, !has_unannounced, || "a start leaves changes unannounced".to_owned())?;
        }
        converge(&mut Running(cluster, self))?;
        cluster.run_for(500, self)?;
        self.clients.expects_idle_start = true;
        cut_all_power(cluster, self)?;
        settle(&mut Running(cluster, self))?;
        cluster.run_for(500, self)?;
        self.check_replicas(cluster)
    }
}

pub(super) struct Running<'a>(pub &'a mut Cluster, pub &'a mut Pds);

impl Driver for Running<'_> {
    fn with_clients<R>(&mut self, act: impl FnOnce(&mut Clients, &mut Trace) -> R) -> R {
        self.1.with_clients(self.0, act)
    }

    fn work(&mut self) -> Checked {
        self.0.wake_writer(self.1.node);
        self.0.run_for(50, self.1)
    }

    fn wait(&mut self) -> Checked {
        self.0.run_for(1_500, self.1)
    }
}
