//! Reads a checkpoint that another node has pinned, for a backup or a new replica.

use super::Handle;
use super::forward::{Chunk, Request, Retry, block_on};
use crate::api::Unavailable;
use crate::network::{CallError, CallId, EXPORT_RESUME_WAIT, Network};
use crate::shard::Export;
use bytes::Bytes;
use highwater_base::Lock as _;
use highwater_cluster::PartitionId;
use highwater_cluster::version::V3;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// Reads in flight for a new replica. They keep the link busy during round trips and syncs.
const SNAPSHOT_READS: u64 = 4;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How long a backup waits for the home of the PDS before it goes on without one. A node that hangs must not stall it.
const PDS_HOME_TIMEOUT: Duration = Duration::from_secs(10);

impl Handle {
    /// A checkpoint that holds every acknowledged write of a partition, from its leader.
    pub(crate) async fn export(&self, partition: u32) -> Result<Box<dyn Export>, Unavailable> {
        let local = || async move { Ok(Box::new(self.pin(partition).await?) as Box<dyn Export>) };
        if self.forwarding().is_none() && !self.id_of(partition).is_spool() {
            return local().await;
        }
        let remote = |node| async move {
            RemoteExport::open(self.forwarding().cloned().ok_or(CallError::NotSent)?, node, partition, true).await
        };
        self.at_leader(partition, Retry { idempotent: true, ..Retry::SNAPSHOT }, remote, local).await
    }

    /// Whether `partition` is a PDS that the cluster does not replicate, and of which this node, its home, has nothing to
    /// back up. An export of it then lists no file.
    pub(crate) async fn is_home_of_empty_pds(&self, partition: u32) -> bool {
        if partition != self.number_of(PartitionId::Pds) || self.pds_home() != Some(self.identity().node_id) {
            return false;
        }
        let shared = Arc::clone(&self.shared);
        let is_empty = move || shared.backups.pds.get().is_some_and(|provider| matches!(provider(), Ok(None)));
        tokio::task::spawn_blocking(is_empty).await.unwrap_or(false)
    }

    /// Whether another node is the home of the PDS, and confirms that it has nothing to back up. Blocks.
    ///
    /// A disabled PDS may still have accounts there, so a node that does not respond confirms nothing.
    pub(crate) fn is_pds_empty_at_home(&self) -> bool {
        let home = self.pds_home().filter(|home| *home != self.identity().node_id);
        let (Some(home), Some(network)) = (home, self.forwarding()) else { return false };
        let export = RemoteExport::open(Arc::clone(network), home, self.number_of(PartitionId::Pds), true);
        let export = async move { timeout(PDS_HOME_TIMEOUT, export).await.unwrap_or(Err(CallError::Lost)) };
        block_on(network, home, export).is_ok_and(|export| export.list().is_empty())
    }

    /// The only node that can have the PDS's files, unless the cluster replicates it.
    fn pds_home(&self) -> Option<u64> {
        let topology = &self.routes().topology;
        (!topology.replicates_pds()).then_some(topology.pds_node)
    }
}

/// A read in flight. Dropping it cancels the call.
struct Read {
    name: String,
    offset: u64,
    length: u64,
    task: JoinSet<Result<Result<Chunk, Unavailable>, CallError>>,
}

/// A checkpoint that another node has pinned.
pub(crate) struct RemoteExport {
    network: Arc<Network>,
    call: CallId,
    partition: u32,
    files: Vec<(String, u64)>,
    opened_at: Instant,
    reads_max: u64,
    /// The reads that follow the last one in its file.
    read_ahead: Mutex<VecDeque<Read>>,
}

impl RemoteExport {
    async fn open(
        network: Arc<Network>,
        node: u64,
        partition: u32,
        backup: bool,
    ) -> Result<Result<Box<dyn Export>, Unavailable>, CallError> {
        let opened = network.call(node, &Request::Export { partition, backup }).await?;
        // A backup may skip parts of a file.
        let reads_max = if backup { 1 } else { SNAPSHOT_READS };
        Ok(opened.map(|(id, files)| {
            let (opened_at, read_ahead) = (Instant::now(), Mutex::default());
            Box::new(Self { network, call: (node, id), partition, files, opened_at, reads_max, read_ahead }) as _
        }))
    }

    /// Opens a snapshot for a replica. Blocks.
    pub fn fetch(network: &Arc<Network>, node: u64, partition: u32) -> io::Result<Box<dyn Export>> {
        block_on(network, node, Self::open(Arc::clone(network), node, partition, false))
    }

    fn begin_read(&self, name: &str, offset: u64, length: u64) -> Read {
        let (network, (node, call), opened_at) = (Arc::clone(&self.network), self.call, self.opened_at);
        let request = Request::ReadExport { call, name: name.to_owned(), offset, length };
        let read = async move {
            let mut response = network.call(node, &request).await;
            // Wait for the node at most as long as it would take to start again with another.
            let deadline = Instant::now() + opened_at.elapsed().min(EXPORT_RESUME_WAIT);
            while response.is_err() && Instant::now() < deadline {
                sleep(RETRY_PAUSE).await;
                response = network.call(node, &request).await;
            }
            response
        };
        let mut task = JoinSet::new();
        task.spawn_on(read, &self.network.runtime);
        Read { name: name.to_owned(), offset, length, task }
    }

    /// Returns this read, and begins those after it.
    fn take_read(&self, name: &str, offset: u64, length: u64) -> Read {
        let mut ahead = self.read_ahead.locked();
        let expected = ahead.pop_front_if(|read| (&*read.name, read.offset, read.length) == (name, offset, length));
        let read = expected.unwrap_or_else(|| {
            ahead.clear();
            self.begin_read(name, offset, length)
        });
        let file_bytes = self.files.iter().find(|(file, _)| file == name).map_or(0, |(_, bytes)| *bytes);
        let offsets = (ahead.len() as u64 + 1..self.reads_max).map(|later| offset + later * length);
        for offset in offsets.filter(|offset| *offset < file_bytes) {
            ahead.push_back(self.begin_read(name, offset, length));
        }
        read
    }
}

impl Export for RemoteExport {
    fn list(&self) -> Vec<(String, u64)> {
        self.files.clone()
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> io::Result<Bytes> {
        let mut task = self.take_read(name, offset, length).task;
        let response = async move { task.join_next().await.and_then(Result::ok).ok_or(CallError::Lost)? };
        block_on(&self.network, self.call.0, response).map(|Chunk(bytes)| bytes)
    }

    fn report_corrupt(&self) {
        let network = Arc::clone(&self.network);
        let node = self.call.0;
        let request = Request::Verify(self.partition);
        if network.transport.version(node) >= Some(V3) {
            // The result is not needed: the next attempt goes to whichever replica leads then.
            drop(block_on::<bool>(&self.network, node, async move { network.call(node, &request).await }));
        }
    }
}

impl Drop for RemoteExport {
    fn drop(&mut self) {
        self.network.cancel(self.call);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handle::cluster::NodeInfo;
    use crate::{Config, Node};
    use highwater_disk::{SimDisk, SystemClock, SystemRandom};

    fn start(disk: SimDisk) -> Node {
        let config = Config { groups: 1, wal_segment_bytes: 256 << 10, wal_bytes_max: 4 << 20, ..Config::new("/data") };
        Node::open(config, Arc::new(disk), Arc::new(SystemClock::new()), Box::new(SystemRandom)).expect("opens")
    }

    fn address() -> NodeInfo {
        let probe = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        NodeInfo { peer_address: probe.local_addr().expect("bound").to_string(), ..NodeInfo::default() }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_snapshot_goes_on_after_its_connection_closed() {
        let (first, disk) = (start(SimDisk::new(1)), SimDisk::new(2));
        first.handle().init_cluster(address(), None).await.expect("initialized");
        let invitation = first.handle().invite(address(), None).await.expect("invited");
        crate::open::join(&disk, "/data".as_ref(), &invitation).expect("joined");
        let second = start(disk);
        while !second.handle().ready() {
            sleep(RETRY_PAUSE).await;
        }
        let network = second.handle().forwarding().cloned().expect("a member");
        let export = RemoteExport::fetch(&network, 1, 0).expect("pinned");
        let (name, bytes) = export.list().pop().expect("a file");
        let whole = export.read(&name, 0, bytes).expect("read");
        // A transfer waits for its node as long as it has run.
        sleep(Duration::from_secs(3)).await;
        let length = bytes / 10;
        let parts = (0..bytes).step_by(length as usize).map(|offset| {
            if offset == 2 * length {
                network.transport.reconnect();
            }
            export.read(&name, offset, length).expect("resumed")
        });
        assert_eq!(Vec::from_iter(parts).concat(), whole);
    }
}
