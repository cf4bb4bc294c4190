//! Tests clusters of threaded nodes, with the real transport and simulated disks: growth, failover, catch-up and node
//! removal.

use bytes::Bytes;
use highwater_disk::{SimDisk, SystemClock, SystemRandom};
use highwater_node::handle::cluster::NodeInfo;
use highwater_node::{Config, Durability, Handle, Node, ReadRequest, Unavailable};
use highwater_stream::{Append, Create, Operation, ReadFrom};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

#[derive(Default)]
pub struct Cluster {
    pub disks: BTreeMap<u64, Arc<SimDisk>>,
    pub nodes: BTreeMap<u64, Node>,
}

/// Each node has a loopback address of its own, so that no other test takes its port while it is down.
fn address() -> NodeInfo {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let probe =
        std::net::TcpListener::bind(format!("127.0.9.{}:0", NEXT.fetch_add(1, Ordering::Relaxed))).expect("a port");
    NodeInfo { peer_address: probe.local_addr().expect("bound").to_string(), ..NodeInfo::default() }
}

impl Cluster {
    pub fn single() -> Self {
        let mut cluster = Self::default();
        cluster.start(1);
        cluster
    }

    pub async fn grow(&mut self, size: usize) {
        if !self.any().is_member() {
            self.any().init_cluster(address(), None).await.expect("initialized");
        }
        while self.nodes.len() < size {
            self.join(None).await;
        }
        self.healthy().await;
    }

    pub fn start(&mut self, id: u64) {
        let disk = self.disks.entry(id).or_insert_with(|| Arc::new(SimDisk::new(id))).clone();
        let config = Config { groups: 4, wal_segment_bytes: 256 << 10, wal_bytes_max: 4 << 20, ..Config::new("/data") };
        self.nodes
            .insert(id, Node::open(config, disk, Arc::new(SystemClock::new()), Box::new(SystemRandom)).expect("opens"));
    }

    pub async fn stop(&mut self, id: u64) {
        self.nodes.remove(&id);
        while self.nodes.values().any(|node| node.handle().routes().up.contains(&id)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub async fn join(&mut self, replaces: Option<u64>) {
        let invitation = self.any().invite(address(), replaces).await.expect("invited");
        let disk = Arc::new(SimDisk::new(invitation.node));
        highwater_node::open::join(&*disk, Path::new("/data"), &invitation).expect("joined");
        self.disks.insert(invitation.node, disk);
        self.start(invitation.node);
    }

    pub fn any(&self) -> Handle {
        self.nodes.values().next().expect("a node").handle()
    }

    /// Waits until every node sees every group healthy and led by its preferred node.
    pub async fn healthy(&self) {
        for node in self.nodes.values() {
            for attempt in 0.. {
                let status = node.handle().cluster_status().await.expect("a status");
                if status.healthy && status.groups.iter().all(|group| group.leader == group.placement.first().copied())
                {
                    break;
                }
                assert!(attempt < 600, "{status:?}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }

    /// Appends to each of eight streams, through each node in turn.
    async fn append(&self, held: &mut Vec<u8>, body: &[u8]) -> Durability {
        let mut durability = None;
        for (stream, handle) in (0..8).zip(self.nodes.values().map(Node::handle).cycle()) {
            let body = Bytes::copy_from_slice(body);
            let operation = match held.len() {
                0 => Operation::Create(Create::plain("text/plain", handle.issue_incarnation(), body)),
                _ => Operation::Append(Append::plain("text/plain", body)),
            };
            let mut attempts = 0..600;
            let answer = loop {
                match handle.write(format!("s{stream}"), operation.clone()).await {
                    // The WAL is so small that a writer can outrun the checkpoints.
                    Err(Unavailable::WalDiskPressure) if attempts.next().is_some() => {
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                    other => break other.expect("a leader"),
                }
            };
            durability = Some(answer.result.map(|_| answer.durability).expect("applied"));
        }
        held.extend(body);
        durability.expect("written")
    }

    async fn check(&self, held: &[u8]) {
        for (stream, node) in (0..8).flat_map(|stream| self.nodes.values().map(move |node| (stream, node))) {
            let answer =
                node.handle().read(request(stream, ReadFrom::Start, None)).await.expect("a leader").expect("found");
            assert!(answer.body == held, "stream {stream}");
        }
    }
}

fn request(stream: u32, from: ReadFrom, wait_ms: Option<u64>) -> ReadRequest {
    ReadRequest { path: format!("s{stream}"), incarnation: None, from, length_max: u64::MAX, leader: false, wait_ms }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_grows_to_three_and_then_loses_its_disk() {
    let (mut cluster, mut held) = (Cluster::single(), Vec::new());
    assert_eq!(cluster.append(&mut held, b"alone").await, Durability { synced: 1, of: 1 });
    cluster.grow(3).await;
    assert!(matches!(cluster.append(&mut held, b"three").await, Durability { synced: 2 | 3, of: 3 }));
    let readers = Vec::from_iter((0..8).map(|stream| {
        let (handle, tail) = (cluster.nodes[&2].handle(), ReadFrom::At(highwater_base::Offset(held.len() as u64)));
        tokio::spawn(async move { handle.read(request(stream, tail, Some(30_000))).await })
    }));

    cluster.stop(1).await;
    assert_eq!(cluster.append(&mut held, b"two").await, Durability { synced: 2, of: 3 });
    for reader in readers {
        assert_eq!(reader.await.expect("ran").expect("survives the leader change").expect("found").body, "two");
    }
    cluster.join(Some(1)).await;
    cluster.healthy().await;
    cluster.stop(2).await;
    cluster.append(&mut held, b"replaced").await;
    cluster.check(&held).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_behind_the_wal_catches_up_from_a_leader_that_needs_it_for_a_majority() {
    let (mut cluster, mut held) = (Cluster::single(), Vec::new());
    cluster.grow(3).await;
    cluster.stop(3).await;
    for round in 0..12 {
        cluster.append(&mut held, &[round; 48 << 10]).await;
    }
    cluster.stop(1).await;
    cluster.stop(2).await;
    cluster.start(2);
    cluster.start(3);
    for attempt in 0.. {
        if cluster.any().routes().leaders.len() == 5 {
            break;
        }
        assert!(attempt < 600, "{:?}", cluster.any().cluster_status().await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    cluster.append(&mut held, b"end").await;
    cluster.check(&held).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn five_nodes_share_the_groups_and_a_drained_one_is_removed() {
    let (mut cluster, mut held) = (Cluster::single(), Vec::new());
    cluster.append(&mut held, b"alone").await;
    cluster.grow(5).await;
    assert_eq!(cluster.append(&mut held, b"five").await.of, 3);
    cluster.any().drain(2, false).await.expect("accepted");
    cluster.stop(2).await;
    cluster.healthy().await;
    assert_eq!(cluster.any().routes().topology.members().count(), 4);
    cluster.check(&held).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_has_cached_and_evicted_streams_once() {
    let config = Config { groups: 2, hot_metadata_bytes: 8 << 10, wal_segment_bytes: 4 << 20, ..Config::new("/data") };
    let node = Node::open(config, Arc::new(SimDisk::new(1)), Arc::new(SystemClock::new()), Box::new(SystemRandom))
        .expect("opens");
    let (handle, paths) = (node.handle(), Vec::from_iter((100..400).map(|number| format!("s{number}"))));
    for path in &paths {
        let create = Create::plain("text/plain", handle.issue_incarnation(), Bytes::new());
        handle.write(path.clone(), Operation::Create(create)).await.expect("created");
    }
    drop((handle.pin(0).await, handle.pin(1).await));
    for path in &paths[..5] {
        handle.write(path.clone(), Operation::Delete { incarnation: None }).await.expect("deleted");
    }
    assert!(handle.status().groups.iter().all(|group| group.hot.streams < group.streams));
    let (mut listed, mut cursor) = (Vec::new(), Some((0, 0)));
    while let Some(from) = cursor {
        let page;
        (page, cursor) = handle.list_streams(from, 7).await.expect("a page");
        listed.extend(page.into_iter().map(|stream| stream.path));
    }
    listed.sort();
    assert_eq!(listed, paths[5..]);
}
