//! A running node as the uploader's source.

use super::source::{Pinned, Source};
use crate::api::Unavailable;
use crate::api::backup::Files;
use crate::api::offsite::{OffsiteStatus, Position};
use crate::data_dir::member::Member;
use crate::data_dir::{cluster_file, move_marker};
use crate::handle::Handle;
use crate::handle::forward::{Request, Retry};
use crate::shard::{Export, ShardCore};
use bytes::Bytes;
use futures_util::future::join_all;
use highwater_base::Millis;
use highwater_cluster::PartitionId;
use highwater_cluster::topology::Topology;
use highwater_cluster::version::V8;
use highwater_disk::OpenMode;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use tokio::runtime::Runtime;

pub(super) struct Live {
    pub handle: Handle,
    /// Its own, because a round may outlast the server's.
    pub runtime: Runtime,
    has_moved: bool,
}

struct PdsFiles(Box<dyn Files>);

impl Export for PdsFiles {
    fn list(&self) -> Vec<(String, u64)> {
        self.0.list().into_iter().map(|(path, bytes)| (path.to_owned(), bytes)).collect()
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> io::Result<Bytes> {
        self.0.read(name, offset, length)
    }
}

impl Live {
    pub fn new(handle: Handle) -> io::Result<Self> {
        let has_moved = move_marker::is_set(&*handle.shared.disk, &handle.shared.data)?;
        Ok(Self { handle, runtime: tokio::runtime::Builder::new_current_thread().enable_time().build()?, has_moved })
    }

    /// Has the control group's leader run a round, and returns whether that was complete.
    pub fn flush_on_leader(&self) -> Result<bool, Unavailable> {
        let group = self.handle.number_of(PartitionId::Control);
        let no_leader = Unavailable::NoLeader { group };
        let leader = self.handle.routes().leaders.get(&group).copied();
        let (Some(node), Some(network)) = (leader, self.handle.forwarding()) else { return Err(no_leader) };
        if network.transport.version(node).ok_or(no_leader.clone())? < V8 {
            return Ok(false);
        }
        let flushed = self.runtime.block_on(network.call::<Option<bool>>(node, &Request::OffsiteFlush));
        flushed.unwrap_or(Ok(None))?.ok_or(no_leader)
    }

    fn stopped_pds_position(&self) -> Result<Option<Position>, Unavailable> {
        self.runtime.block_on(self.handle.query_core(ShardCore::stopped_pds_position))
    }

    /// The status on the control group's leader; `None` if that node lacks the setting.
    pub fn leader_status(&self) -> Result<Option<OffsiteStatus>, Unavailable> {
        let control = self.handle.number_of(PartitionId::Control);
        self.runtime.block_on(self.handle.ask_leader(control, &Request::OffsiteStatus))
    }
}

impl Source for Live {
    fn monotonic(&self) -> u64 {
        self.handle.shared.clock.monotonic()
    }

    fn wall(&self) -> Millis {
        self.handle.wall()
    }

    fn draw(&mut self) -> u64 {
        self.handle.draw()
    }

    fn term(&mut self) -> Option<u64> {
        self.handle.check_running().ok()?;
        if self.handle.shared.roster().marker().is_some() {
            // The bucket is the original's.
            return None;
        }
        self.runtime.block_on(self.handle.query_core(ShardCore::offsite_term)).ok()?
    }

    fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.handle.routes().topology)
    }

    fn looks_restored(&self) -> bool {
        self.handle.shared.looks_restored
    }

    fn has_moved(&self) -> bool {
        self.has_moved
    }

    fn peer_addresses(&self) -> BTreeSet<String> {
        if !self.handle.is_member() {
            return BTreeSet::new();
        }
        // In a copy, the topology and the members that are down may still have the original's addresses.
        let routes = self.handle.routes();
        let heard = routes.up.iter().filter_map(|node| routes.addresses.get(node).cloned());
        let member = Member::read(&*self.handle.shared.disk, &self.handle.shared.data).ok().flatten();
        let own = member.and_then(|mut member| member.addresses.remove(&self.handle.identity().node_id));
        heard.chain(own).collect()
    }

    fn host(&self) -> Option<String> {
        let data = &self.handle.shared.data;
        let data = data.canonicalize().unwrap_or_else(|_| data.clone());
        Some(format!("{}:{}", rustix::system::uname().nodename().to_string_lossy(), data.display()))
    }

    fn directory(&self) -> Option<u64> {
        // Each start replaces the identity file, but not the cluster file.
        let path = self.handle.shared.data.join(cluster_file::NAME);
        self.handle.shared.disk.open(&path, OpenMode::Read).ok()?.identity().ok()?
    }

    fn position(&mut self, id: PartitionId) -> Result<Position, Unavailable> {
        if id == PartitionId::Pds
            && let Some(position) = self.stopped_pds_position()?
        {
            return Ok(position);
        }
        self.runtime.block_on(self.handle.position(self.handle.number_of(id)))
    }

    fn pin(&mut self, id: PartitionId) -> Result<Option<Box<dyn Export>>, Unavailable> {
        if id != PartitionId::Pds {
            return self.runtime.block_on(self.handle.export(self.handle.number_of(id))).map(Some);
        }
        // A cluster replicates a PDS that is enabled. Otherwise only the node that created it can have files.
        let topology = self.topology();
        if self.handle.is_member() && !topology.replicates_pds() && topology.pds_node != self.handle.identity().node_id
        {
            return Ok(None);
        }
        let Some(provider) = self.handle.shared.backups.pds.get() else { return Ok(None) };
        Ok(provider().map_err(Unavailable::Internal)?.map(|files| Box::new(PdsFiles(files)) as _))
    }

    fn positions(&mut self, ids: &[PartitionId]) -> Vec<Result<Position, Unavailable>> {
        if ids.contains(&PartitionId::Pds) {
            return ids.iter().map(|id| self.position(*id)).collect();
        }
        self.runtime.block_on(join_all(ids.iter().map(|id| self.handle.position(self.handle.number_of(*id)))))
    }

    fn pins(&mut self, ids: &[PartitionId]) -> Vec<Pinned> {
        if ids.contains(&PartitionId::Pds) {
            return ids.iter().map(|id| self.pin(*id)).collect();
        }
        let exports = join_all(ids.iter().map(|id| self.handle.export(self.handle.number_of(*id))));
        self.runtime.block_on(exports).into_iter().map(|export| export.map(Some)).collect()
    }

    fn is_corrupt(&mut self, id: PartitionId) -> Result<bool, Unavailable> {
        let number = self.handle.number_of(id);
        let local = || self.handle.verify_here(number);
        self.runtime.block_on(self.handle.routed(number, Retry::SNAPSHOT, || Request::Verify(number), local))
    }

    fn report_corrupt(&mut self, id: PartitionId) {
        let handle = self.handle.clone();
        // If this fails, the background scrub finds the corruption later.
        let scrub = move || drop(Self::new(handle).map(|mut live| live.is_corrupt(id)));
        drop(std::thread::Builder::new().name("offsite-scrub".to_owned()).spawn(scrub));
    }

    fn may_have_outbox(&mut self) -> bool {
        self.runtime.block_on(self.handle.may_have_outbox_sources())
    }

    fn report(&mut self, status: OffsiteStatus) {
        let shared = &self.handle.shared;
        if self.has_moved && status.lag_ms == 0 {
            // The next report tries again.
            self.has_moved = move_marker::set(&*shared.disk, &shared.data, false).is_err();
        }
        shared.backups.offsite.set(status, self.monotonic());
    }
}
