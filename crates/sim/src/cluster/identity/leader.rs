//! Follows the PDS leader, runs a client's requests on it, and crashes or restores it.

use super::api::{Api, Attempt, Failed};
use super::directory::Directory;
use crate::cluster::faults::heal;
use crate::cluster::pds_process::{PdsEvent, Session};
use crate::cluster::pds_scenarios::replace_directory;
use crate::cluster::pds_workload::Pds;
use crate::cluster::world::{Cluster, Workload};
use crate::invariants::{Checked, Invariant, violated};
use crate::pds::swarm::Swarm;
use bytes::Bytes;
use highwater_base::Random as _;
use highwater_cluster::Lineage;
use highwater_host::files;
use highwater_host::layout::Paths;
use highwater_node::shard::Answer;
use std::sync::mpsc::{self, TryRecvError};
use std::sync::{Arc, OnceLock};

const POLL_MS: u64 = 5;
const POLLS_MAX: u32 = 20_000;
/// About the time that a commit takes.
const CRASH_DELAY_MS_MAX: u64 = 20;
/// Leadership can move without a fault, which fails the requests in flight.
const ATTEMPTS_MAX: u32 = 3;
const HANDOVER_MS: u64 = 1_000;

#[derive(Default)]
pub(crate) struct Leader {
    pub(super) directory: Arc<Directory>,
    public_url: &'static str,
    node: u64,
    session: Option<Box<Session>>,
    api: Arc<OnceLock<Api>>,
    lost_lineages: Vec<Lineage>,
}

impl Leader {
    /// Restarts the routes with this setting.
    pub(super) fn set_public_url(&mut self, url: &'static str) {
        self.public_url = url;
        self.api = Arc::default();
    }

    fn wait_for_session(&mut self, cluster: &mut Cluster) -> Checked<highwater_host::Host> {
        for _ in 0..POLLS_MAX {
            if let Some(session) = &self.session
                && cluster.with_node(self.node, |_| session.host.is_current())
            {
                return Ok(session.host.clone());
            }
            cluster.run_for(POLL_MS, self)?;
        }
        violated(Invariant::Heals, "the PDS does not serve")
    }

    /// Runs a client once. The leader loses power when the directory's fault says so.
    pub(super) fn attempt<T: Send + 'static>(
        &mut self,
        cluster: &mut Cluster,
        client: impl FnOnce(&Api) -> Attempt<T> + Send + 'static,
    ) -> Checked<Attempt<T>> {
        let host = self.wait_for_session(cluster)?;
        let (node, url, api, directory) = (self.node, self.public_url, self.api.clone(), self.directory.clone());
        let (sender, result) = mpsc::channel();
        cluster.spawn(node, move || {
            let opened = match api.get() {
                Some(api) => Ok(api),
                None => Api::open(host, url, directory).map(|opened| api.get_or_init(|| opened)),
            };
            drop(sender.send(opened.and_then(client)));
        });
        for _ in 0..POLLS_MAX {
            cluster.run_for(POLL_MS, self)?;
            if std::mem::take(&mut self.directory.contents().wants_crash) {
                let delay_ms = cluster.random.below(CRASH_DELAY_MS_MAX);
                cluster.run_for(delay_ms, self)?;
                cluster.crash(node, true, 10);
                self.session = None;
            }
            match result.try_recv() {
                Ok(outcome) => return Ok(outcome),
                Err(TryRecvError::Disconnected) => return Ok(Err(Failed("the process was killed".into()))),
                Err(TryRecvError::Empty) => {}
            }
        }
        violated(Invariant::Heals, "a request to the PDS hangs")
    }

    /// Runs a client that must succeed, unless the leader changes meanwhile.
    pub(super) fn require<T: Send + 'static>(
        &mut self,
        cluster: &mut Cluster,
        client: impl FnOnce(&Api) -> Attempt<T> + Clone + Send + 'static,
    ) -> Checked<T> {
        for _ in 0..ATTEMPTS_MAX {
            let host = self.wait_for_session(cluster)?;
            let node = self.node;
            let why = match self.attempt(cluster, client.clone())? {
                Ok(output) => return Ok(output),
                Err(Failed(why)) => why,
            };
            cluster.run_for(HANDOVER_MS, self)?;
            if cluster.with_node(node, |_| host.is_current()) {
                return violated(Invariant::IdentityResolves, why);
            }
        }
        violated(Invariant::Heals, "the PDS leader keeps changing")
    }

    pub(super) fn restore(&mut self, cluster: &mut Cluster, backup: &[(String, Bytes)]) -> Checked {
        self.wait_for_session(cluster)?;
        self.session = None;
        let lost = cluster.up[&self.node].threadless.core().routes().topology.pds;
        cluster.crash(self.node, false, 1);
        let directory = cluster.pds.options.as_ref().expect("the run has a PDS").directory.clone();
        let (disk, paths) = (&cluster.disks[&self.node], Paths::new(&directory));
        replace_directory(disk, &directory, backup).expect("a healthy disk");
        files::replace(disk, &paths.marker(), b"").expect("a healthy disk");
        if cluster.size > 1 {
            files::replace(disk, &paths.replace(), b"").expect("a healthy disk");
            self.lost_lineages.push(lost);
        } else {
            cluster.forget_terms();
        }
        heal(cluster, self)
    }
}

impl Workload for Leader {
    fn configure(&mut self, cluster: &mut Cluster) {
        let swarm = Swarm { witness: false, ..Swarm::draw(cluster.random.next_u64()) };
        Pds::default().install(cluster, swarm);
    }

    fn act(&mut self, _: &mut Cluster) -> Checked {
        Ok(())
    }

    fn response(&mut self, _: &mut Cluster, _: u64, _: u64, _: Answer) -> Checked {
        Ok(())
    }

    fn poll(&mut self, cluster: &mut Cluster) -> Checked {
        while let Some((node, event)) = cluster.pds.take_event() {
            let PdsEvent::Started(session) = event else { continue };
            let is_outdated = self.session.as_ref().is_some_and(|known| session.began_ms < known.began_ms);
            if !is_outdated && !self.lost_lineages.contains(&session.lineage) {
                cluster.note(if node == self.node { "PDS session on the same node" } else { "PDS failover" }, node);
                self.node = node;
                self.session = Some(session);
                self.api = Arc::default();
            }
        }
        Ok(())
    }

    fn is_served(&self) -> bool {
        self.session.is_some()
    }

    fn finish(&mut self, _: &mut Cluster) -> Checked {
        Ok(())
    }
}
