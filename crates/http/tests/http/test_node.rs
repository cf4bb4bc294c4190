//! Test fixture: a production node on a simulated disk.

use crate::wire::Backend;
use highwater_base::{Clock, Millis};
use highwater_disk::{Disk, SimDisk, SystemClock, SystemRandom};
use highwater_node::{Config, Handle, Node};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// The system clock plus the time that a test has skipped.
#[derive(Default)]
pub struct SkippingClock {
    system: SystemClock,
    pub skipped_ms: AtomicU64,
}

impl Clock for SkippingClock {
    fn wall(&self) -> Millis {
        self.system.wall().plus(self.skipped_ms.load(Ordering::SeqCst))
    }

    fn monotonic(&self) -> u64 {
        self.system.monotonic() + self.skipped_ms.load(Ordering::SeqCst)
    }
}

/// The node stops when the last clone is dropped.
#[derive(Clone)]
pub struct TestNode {
    pub handle: Handle,
    clock: Arc<SkippingClock>,
    _node: Arc<Mutex<Node>>,
}

impl TestNode {
    /// A node with a small WAL, which starts quickly and takes bodies of up to 1.5 MiB.
    pub fn new() -> Self {
        Self::on(SimDisk::new(1), 2 << 20)
    }

    /// A node that takes the largest requests.
    pub fn large() -> Self {
        Self::on(SimDisk::new(1), 48 << 20)
    }

    pub fn on(disk: impl Disk, wal_segment_bytes: u64) -> Self {
        Self::open(disk, Config { wal_segment_bytes, ..Config::new("/data") })
    }

    /// A large node with this memory budget for the responses of reads.
    pub fn with_read_budget(read_bytes_held_max: u64, read_room_wait_ms_max: u64) -> Self {
        Self::open(SimDisk::new(1), Config { read_bytes_held_max, read_room_wait_ms_max, ..Config::new("/data") })
    }

    fn open(disk: impl Disk, config: Config) -> Self {
        let clock = Arc::new(SkippingClock::default());
        let config = Config { groups: 1, ..config };
        let node = Node::open(config, Arc::new(disk), clock.clone(), Box::new(SystemRandom)).expect("the node opens");
        Self { handle: node.handle(), clock, _node: Arc::new(Mutex::new(node)) }
    }

    pub fn cluster_id(&self) -> &str {
        &self.handle.identity().cluster_id
    }

    /// Lets time pass. The node takes a long step for a pause, during which no stream expires.
    pub fn advance_clock(&self, milliseconds: u64) {
        self.clock.skipped_ms.fetch_add(milliseconds, Ordering::SeqCst);
    }

    /// Readers that wait.
    pub fn waiting(&self) -> usize {
        self.handle.status().live_reads as usize
    }
}

impl Backend for TestNode {
    type Service = Handle;

    fn service(&self) -> Handle {
        self.handle.clone()
    }
}
