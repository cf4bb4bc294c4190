//! A simulated node as the uploader's source. The cluster and its clients run while a call waits.

use super::shop::Shop;
use super::store::Store;
use crate::cluster::pds_scenarios::read_backup;
use crate::cluster::world::{Cluster, EPOCH, STREAM_GROUPS};
use crate::invariants::Checked;
use bytes::Bytes;
use highwater_base::{GroupId, Millis, Random as _};
use highwater_cluster::PartitionId;
use highwater_cluster::topology::Topology;
use highwater_node::Unavailable;
use highwater_node::offsite::{OffsiteStatus, Position, Source};
use highwater_node::shard::{Answer, Export, Input, request};
use highwater_node::threadless::ThreadlessNode;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, mpsc};

const TIMEOUT_MS: u64 = 3_000;

/// Time that passes only for the uploaders, so that a short run reaches the retention.
#[derive(Clone, Copy, Default)]
pub(super) struct Clocks {
    pub skipped_ms: u64,
    /// How far the cluster's time is ahead.
    pub error_ms: i64,
}

pub(super) struct NodeSource<'a> {
    pub cluster: &'a mut Cluster,
    pub shop: &'a mut Shop,
    pub store: &'a Store,
    pub node: u64,
    pub process: u64,
    pub clocks: Clocks,
    pub network: Option<&'static str>,
    pub host: Option<&'static str>,
    pub directory: u64,
    /// The first invariant that broke during a call.
    pub checked: Checked,
}

struct PdsFiles(BTreeMap<String, Bytes>);

impl Export for PdsFiles {
    fn list(&self) -> Vec<(String, u64)> {
        self.0.iter().map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect()
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> io::Result<Bytes> {
        let rest = self.0[name].slice(offset as usize..);
        Ok(rest.slice(..rest.len().min(length as usize)))
    }
}

impl NodeSource<'_> {
    fn pin_pds(&mut self) -> Result<Option<Box<dyn Export>>, Unavailable> {
        let Some(extras) = &self.shop.extras else { return Ok(None) };
        let group = PartitionId::Pds.number(STREAM_GROUPS);
        let node = self.leader(group)?;
        let host =
            extras.pds.clients.serving().filter(|_| extras.pds.node == node).ok_or(Unavailable::NoLeader { group })?;
        let (sender, backup) = mpsc::channel();
        self.cluster.spawn(node, move || drop(sender.send(read_backup(&host))));
        if self.checked.is_ok() {
            self.checked = self.cluster.run_for(300, self.shop);
        }
        let files = backup.try_recv().ok().flatten().ok_or(Unavailable::NoLeader { group })?;
        Ok(Some(Box::new(PdsFiles(files.into_iter().collect()))))
    }

    fn own(&self) -> Option<&ThreadlessNode<u64>> {
        self.cluster.up.get(&self.node).filter(|process| process.id == self.process).map(|process| &process.threadless)
    }

    /// The leader in this node's view, if it can be reached.
    fn leader(&self, group: u32) -> Result<u64, Unavailable> {
        let is_reachable = |node: &u64| {
            let is_blocked =
                [(self.node, *node), (*node, self.node)].iter().any(|link| self.cluster.blocked_links.contains(link));
            self.cluster.up.contains_key(node) && (*node == self.node || !is_blocked)
        };
        let leader = self.own().and_then(|own| own.core().routes().leaders.get(&group).copied());
        leader.filter(is_reachable).ok_or(Unavailable::NoLeader { group })
    }

    fn ask(&mut self, node: u64, input: impl FnOnce(u64) -> Input<u64>) -> Option<Answer> {
        self.shop.awaited = Some((self.cluster.request(node, input), None));
        let deadline = self.cluster.now() + TIMEOUT_MS;
        while self.checked.is_ok() && self.cluster.now() < deadline && matches!(self.shop.awaited, Some((_, None))) {
            self.checked = self.cluster.run_for(1, self.shop);
        }
        self.shop.awaited.take()?.1
    }
}

impl Source for NodeSource<'_> {
    fn monotonic(&self) -> u64 {
        self.cluster.now() + self.clocks.skipped_ms + self.store.state().busy_ms
    }

    fn wall(&self) -> Millis {
        Millis(EPOCH.plus(self.monotonic()).0.saturating_add_signed(self.clocks.error_ms))
    }

    fn draw(&mut self) -> u64 {
        self.cluster.random.next_u64()
    }

    fn term(&mut self) -> Option<u64> {
        self.own()?.core().offsite_term()
    }

    fn topology(&self) -> Arc<Topology> {
        self.own().map(|own| Arc::clone(&own.core().routes().topology)).unwrap_or_default()
    }

    fn looks_restored(&self) -> bool {
        false
    }

    fn peer_addresses(&self) -> BTreeSet<String> {
        self.cluster.up.keys().filter_map(|node| Some(format!("{}{node}", self.network?))).collect()
    }

    fn host(&self) -> Option<String> {
        self.host.map(str::to_owned)
    }

    fn directory(&self) -> Option<u64> {
        Some(self.directory)
    }

    fn position(&mut self, id: PartitionId) -> Result<Position, Unavailable> {
        if id == PartitionId::Pds && self.shop.extras.is_none() {
            return Ok(Position::default());
        }
        let group = id.number(STREAM_GROUPS);
        let node = self.leader(group)?;
        let confirmed = self.ask(node, |token| Input::request(token, request::ConfirmLeader { group: GroupId(group) }));
        let leader = self.cluster.up.get(&node).filter(|_| matches!(confirmed, Some(Answer::Topology(Ok(_)))));
        leader.and_then(|leader| leader.threadless.core().position(group)).ok_or(Unavailable::NoLeader { group })
    }

    fn pin(&mut self, id: PartitionId) -> Result<Option<Box<dyn Export>>, Unavailable> {
        if id == PartitionId::Pds {
            return self.pin_pds();
        }
        // Long enough for a fork to be created between two checkpoints.
        if self.shop.extras.is_some() && self.shop.is_open && self.checked.is_ok() {
            self.checked = self.cluster.run_for(200, self.shop);
        }
        let group = id.number(STREAM_GROUPS);
        let node = self.leader(group)?;
        match self.ask(node, |token| Input::request(token, request::Pin { group: GroupId(group) })) {
            Some(Answer::Pin(pin)) => Ok(Some(Box::new(pin?))),
            _ => Err(Unavailable::NoLeader { group }),
        }
    }

    fn is_corrupt(&mut self, id: PartitionId) -> Result<bool, Unavailable> {
        let group = id.number(STREAM_GROUPS);
        self.cluster.trace.count("replica scrubbed");
        Ok(self.cluster.up[&self.leader(group)?].threadless.scrub().faults.iter().any(|fault| fault.group == group))
    }

    fn may_have_outbox(&mut self) -> bool {
        true
    }

    fn report(&mut self, _: OffsiteStatus) {}
}
