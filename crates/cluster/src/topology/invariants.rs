//! The invariants of the topology.

use super::{NodeState, Topology};
use highwater_base::{Broken, require};

impl Topology {
    /// Checks the placement of groups, the spools' elections and the directory of queues.
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Broken> {
        let holds_data = |id: &u64| self.nodes.get(id).is_some_and(|node| !node.witness);
        for nodes in &self.groups {
            require!(is_distinct(nodes) && nodes.iter().all(holds_data), "a group is on {nodes:?}");
        }
        for id in &self.v3.absent {
            require!(self.nodes.get(id).is_some_and(|node| node.state == NodeState::Active), "absent node {id}");
        }
        for (number, spool) in &self.spools.by_number {
            require!(*number <= self.spools.last_number, "spool {number}");
            require!(spool.sync < spool.replicas, "{spool:?}");
            require!(is_distinct(&spool.nodes) && is_distinct(&spool.copies), "{spool:?}");
            require!(spool.history.is_sorted_by(|earlier, later| earlier.epoch < later.epoch), "{spool:?}");
            require!(spool.history.last().is_none_or(|last| last.epoch <= spool.epoch), "{spool:?}");
        }
        for (queue, spool) in self.spools.queues.values().flatten() {
            require!(self.spools.by_number.contains_key(spool), "{queue} is listed in spool {spool}");
        }
        Ok(())
    }
}

fn is_distinct<T: PartialEq>(items: &[T]) -> bool {
    items.iter().enumerate().all(|(index, item)| !items[..index].contains(item))
}
