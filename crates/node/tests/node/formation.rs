//! Tests what a node that waits for its declared cluster finds in its data directory.

use highwater_cluster::formation::Stage;
use highwater_disk::SimDisk;
use highwater_disk::watched::{Call, WatchedDisk, Watcher};
use highwater_node::data_dir::member::{Invitation, Member};
use highwater_node::formation::stored_stage;
use highwater_node::open;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const DATA: &str = "/srv/data";
const CLUSTER_ID: &str = "hw-0123456789abcdef0123456789abcdef";

/// Prepares the directory as `cluster replace` does, after one of the waiting node's calls.
struct Replacement {
    disk: SimDisk,
    after_call: usize,
    calls: AtomicUsize,
}

impl Watcher for Replacement {
    fn after(&self, _: Call, _: &Path, _: u64) {
        if self.calls.fetch_add(1, Ordering::Relaxed) != self.after_call {
            return;
        }
        let addresses = [(1, "a:4439".into())].into();
        let member = Member { secret: [7; 32], listen: "a:4439".into(), addresses, pds_node: 1, generation: 1 };
        let invitation =
            Invitation { cluster_id: CLUSTER_ID.into(), node: 1, groups: 2, member, accepted_secrets: Vec::new() };
        open::join(&self.disk, Path::new(DATA), &invitation).expect("joined");
    }
}

#[test]
fn directory_can_become_a_members_at_any_step_of_a_poll() {
    for after_call in 0..8 {
        let disk = SimDisk::new(1);
        let replacement = Replacement { disk: disk.clone(), after_call, calls: AtomicUsize::new(0) };
        let disk = WatchedDisk::new(disk, Arc::new(replacement));
        let mut polls = (0..10).map(|_| stored_stage(&disk, Path::new(DATA)).expect("a usable directory"));
        let member = Stage::Member { cluster_id: CLUSTER_ID.into(), leads: false };
        assert_eq!(polls.find(|stage| *stage != Stage::Empty), Some(member), "after call {after_call}");
    }
}
