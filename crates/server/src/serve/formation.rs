//! `serve --peers`: makes the node a member of its declared cluster before it serves.

use super::data;
use super::waiting::Waiting;
use crate::config::ClusterSettings;
use crate::exit::{self, Status};
use anyhow::{Context as _, Result, bail};
use highwater_cluster::Node;
use highwater_cluster::formation::{Declaration, Stage, Step};
use highwater_disk::{OsDisk, SystemRandom};
use highwater_node::data_dir::cluster_file::ClusterFile;
use highwater_node::data_dir::forming;
use highwater_node::data_dir::member::{self, Member};
use highwater_node::formation::{self, Candidate, Declared, address};
use highwater_node::{Config, Handle};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

const ROUND_INTERVAL: Duration = Duration::from_millis(250);
const REPLICAS_POLL: Duration = Duration::from_millis(50);

/// The part of the start that precedes opening the data directory.
pub(super) struct Formation<'a> {
    pub cluster: &'a ClusterSettings,
    pub cluster_id: Option<&'a str>,
    pub config: &'a Config,
    /// Whether the settings let this node serve a PDS.
    pub has_pds: bool,
    /// Fails if a new, empty server must not start with these settings.
    pub check_creation: &'a dyn Fn() -> Result<()>,
}

impl Formation<'_> {
    /// Blocks until the directory is a member's, or this node is to become the first member.
    pub fn prepare(&self, waiting: &mut Waiting) -> Result<Declared> {
        let data = &self.config.data;
        if data::in_use(data)? {
            return Err(data::open_error(data, highwater_node::OpenError::InUse(data.clone())));
        }
        if matches!(self.stage()?, Stage::Member { .. }) {
            return self.update_member();
        }
        let own = loop {
            match self.find_own_address()? {
                Some(own) => break own,
                None => waiting.report("no name in `peers` resolves to this machine. If none will, set `peer_address`"),
            }
            std::thread::sleep(ROUND_INTERVAL);
        };
        let declared = self.declared(own, None);
        let candidate = Candidate::start(&declared, self.stage()?)
            .with_context(|| format!("cannot listen for peers on {}; see `peer_listen`", declared.listen))?;
        let disk = OsDisk::private_in(data);
        loop {
            // Read again, because the operator may have run `cluster replace` on the directory.
            let stage = self.stage()?;
            if matches!(stage, Stage::Member { .. }) {
                // That command had to name another port, because this process has the right one.
                member::set_addresses(&disk, data, &declared.declaration.own, &declared.listen, &[])?;
                return Ok(declared.clone());
            }
            let has_data = stage == Stage::Single;
            let responses = candidate.round(stage);
            let reason = match declared.declaration.next_step(has_data, &responses) {
                Ok(Step::Init) => return Ok(declared.clone()),
                Ok(Step::Create) => {
                    (self.check_creation)()?;
                    formation::create(self.config, &disk, &mut SystemRandom)?;
                    continue;
                }
                Ok(Step::Join(sponsor)) => match candidate.request_admission(&sponsor) {
                    Ok(admission) => {
                        admission.store(&disk, data, &declared.listen, self.has_pds)?;
                        return Ok(declared.clone());
                    }
                    Err(refusal) => refusal,
                },
                Err(wait) => candidate.explain(&wait, &responses),
            };
            waiting.report(&reason);
            std::thread::sleep(ROUND_INTERVAL);
        }
    }

    fn stage(&self) -> Result<Stage> {
        let data = &self.config.data;
        formation::stored_stage(&OsDisk::private_in(data), data).map_err(|error| data::open_error(data, error))
    }

    fn find_own_address(&self) -> Result<Option<String>> {
        let ClusterSettings { peers, own, .. } = self.cluster;
        if own.is_some() {
            return Ok(own.clone());
        }
        let mut local = Vec::from_iter(peers.iter().filter(|peer| address::is_local(peer)).cloned());
        if local.len() > 1 {
            let message = format!("the peers {} are all on this machine. Set peer_address to one", local.join(", "));
            return Err(exit::with(Status::Wrong, message));
        }
        Ok(local.pop())
    }

    fn declared(&self, own: String, stored_listen: Option<String>) -> Declared {
        let ClusterSettings { peers, listen, credentials, .. } = self.cluster;
        let listen = listen.clone().or(stored_listen).unwrap_or_else(|| address::default_listen(&own));
        let declaration = Declaration { own, peers: peers.clone(), cluster_id: self.cluster_id.map(str::to_owned) };
        Declared { declaration, credentials: credentials.clone(), listen }
    }

    /// Applies the addresses in the settings to a member's directory. A member waits for no name and no peer.
    fn update_member(&self) -> Result<Declared> {
        let data = &self.config.data;
        let disk = OsDisk::private_in(data);
        let files = ClusterFile::read(&disk, data)?.zip(Member::read(&disk, data)?);
        let (file, member) = files.context("the member file has disappeared")?;
        let stored = member.addresses.get(&file.node.0).context("the member file lacks this node's address")?;
        let own = if self.cluster.own.is_none() && self.cluster.peers.contains(stored) {
            stored.clone()
        } else if let Some(own) = self.find_own_address()? {
            own
        } else {
            tracing::warn!(event = "cluster_settings", "`peers` lacks this member, which keeps its address {stored}");
            stored.clone()
        };
        let keeps_listener = own == *stored && member.listen != *stored;
        let declared = self.declared(own, keeps_listener.then(|| member.listen.clone()));
        if declared.declaration.own != *stored || declared.listen != member.listen {
            member::set_declared_address(&disk, data, &declared.declaration.own, &declared.listen)?;
        }
        warn_of_other_secrets(declared.clone());
        Ok(declared)
    }
}

/// Members do not need the secret file among themselves, so a wrong one would otherwise show only at a replacement.
fn warn_of_other_secrets(declared: Declared) {
    std::thread::spawn(move || {
        for peer in declared.declaration.others() {
            if let Some(error) = declared.query(peer).err().filter(|error| error.kind() == ErrorKind::PermissionDenied)
            {
                tracing::warn!(event = "cluster_settings", "{peer}: {error}");
            }
        }
    });
}

/// Makes an open node the first member unless it is one, and returns when it may serve requests.
pub(super) async fn complete(handle: &Handle, data: &Path, declared: Declared, mut waiting: Waiting) -> Result<()> {
    if !handle.is_member() {
        let node = Node { peer_address: declared.declaration.own.clone(), ..Node::default() };
        handle.init_cluster(node, Some(declared.listen.clone())).await.context("cannot create the cluster")?;
        tracing::info!(event = "cluster_initialized", "this node is the first member of a cluster");
    }
    let peers = declared.declaration.peers.clone();
    handle.declare(declared);
    let disk = OsDisk::private_in(data);
    if !forming::is_set(&disk, data)? {
        return Ok(());
    }
    while !handle.has_replicas(peers.len()).await? {
        let routes = handle.routes();
        let running = routes.topology.members().filter(|(id, _)| routes.up.contains(id));
        let mut missing = peers.clone();
        for (_, node) in running {
            missing.remove(&node.peer_address);
        }
        let mut reason = "the new cluster takes requests once every group has its replicas".to_owned();
        if !missing.is_empty() {
            reason += &format!(". Not joined or not heard: {}", Vec::from_iter(missing).join(", "));
        }
        waiting.report(&reason);
        if let Ok(failure) = tokio::time::timeout(REPLICAS_POLL, handle.failed()).await {
            bail!("stopped because {failure}; restart to recover from the WAL");
        }
    }
    Ok(forming::set(&disk, data, false)?)
}
