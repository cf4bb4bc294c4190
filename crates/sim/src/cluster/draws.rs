//! The random choices of a cluster simulation: victims, durations and kinds of faults.

use super::world::{Cluster, PDS, STREAM_GROUPS, Workload, spool_partition};
use crate::invariants::Checked;
use highwater_base::Random as _;
use std::ops::Range;

impl Cluster {
    pub(super) fn chance(&mut self, percent: u64) -> bool {
        self.random.below(100) < percent
    }

    pub(super) fn between(&mut self, range: Range<u64>) -> u64 {
        range.start + self.random.below(range.end - range.start)
    }

    pub(super) fn run_between(&mut self, range_ms: Range<u64>, workload: &mut dyn Workload) -> Checked {
        let duration_ms = self.between(range_ms);
        self.run_for(duration_ms, workload)
    }

    /// Cuts a node's power for a random time.
    pub(super) fn cut_power(&mut self, node: u64, range_ms: Range<u64>) {
        let down_ms = self.between(range_ms);
        self.crash(node, true, down_ms);
    }

    pub(super) fn pick<T>(&mut self, mut items: Vec<T>) -> Option<T> {
        (!items.is_empty()).then(|| items.swap_remove(self.random.below(items.len() as u64) as usize))
    }

    pub(super) fn shuffled<T>(&mut self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        let mut items = Vec::from_iter(items);
        for last in (1..items.len()).rev() {
            items.swap(last, self.random.below(last as u64 + 1) as usize);
        }
        items
    }

    pub(super) fn shuffled_nodes(&mut self) -> Vec<u64> {
        self.shuffled(Vec::from_iter(self.disks.keys().copied()))
    }

    /// Draws a number below `count` without replacement, so that even a short run meets many kinds of fault. Each
    /// `choice` starts again once its numbers are used up.
    pub(super) fn draw_kind(&mut self, choice: &'static str, count: u64) -> u64 {
        let unused = self.unused_kinds.remove(choice).filter(|kinds| !kinds.is_empty());
        let mut unused = unused.unwrap_or_else(|| self.shuffled(0..count));
        let kind = unused.pop().expect("a choice has a kind");
        self.unused_kinds.insert(choice, unused);
        kind
    }

    /// A partition that the workload writes to.
    pub(super) fn busy_partition(&mut self) -> u32 {
        if self.pds.options.is_some() {
            return PDS;
        }
        let spool = spool_partition(if self.chance(70) { 1 } else { 2 });
        if self.leader(spool).is_some() { spool } else { self.random.below(STREAM_GROUPS.into()) as u32 }
    }

    /// The node that leads a partition, or any of its nodes during an election, and its other nodes in random order.
    pub(super) fn replicas(&mut self, partition: u32) -> (u64, Vec<u64>) {
        let process = self.up.values().next().expect("a node runs");
        let mut nodes = self.shuffled(process.threadless.core().placement(partition).voters);
        let leader = self.leader(partition).filter(|node| nodes.contains(node)).unwrap_or(nodes[0]);
        nodes.retain(|node| *node != leader);
        (leader, nodes)
    }
}
