//! Assigns the replicas of stream groups to nodes. It spreads them over zones (failure domains) first, then balances
//! replicas and leaders over nodes, and moves few replicas.
//!
//! Runs while a topology change is applied, so every version must compute the same result.

use crate::zones::Zones;
use std::collections::BTreeMap;

/// Replicas of each stream group by default, when there are enough nodes.
pub(crate) const REPLICAS: usize = 3;

/// Places every group on `nodes`. The first node of a group is its preferred leader.
pub(crate) fn rebalance(groups: &mut [Vec<u64>], nodes: &[u64], zones: &Zones, replicas: usize) {
    spread_replicas(groups, nodes, zones, replicas);
    spread_leaders(groups, nodes);
}

/// The number of replicas, or of leaders, on each node.
struct Load(BTreeMap<u64, i64>);

impl Load {
    fn new(nodes: &[u64]) -> Self {
        Self(nodes.iter().map(|node| (*node, 0)).collect())
    }

    fn of(&self, node: u64) -> i64 {
        self.0[&node]
    }

    fn add(&mut self, node: u64, count: i64) {
        *self.0.entry(node).or_default() += count;
    }
}

/// What moving one replica changes. Zones count before load, and less is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MoveCost {
    shared_zones: i64,
    load_difference: i64,
}

/// A move to a node with one replica less would only swap the two loads.
const NO_GAIN: MoveCost = MoveCost { shared_zones: 0, load_difference: -1 };

fn spread_replicas(groups: &mut [Vec<u64>], nodes: &[u64], zones: &Zones, replicas: usize) {
    let mut load = Load::new(nodes);
    for group in groups.iter_mut() {
        group.retain(|node| nodes.contains(node));
        for node in group {
            load.add(*node, 1);
        }
    }
    let mut changed = true;
    while changed {
        changed = false;
        for group in groups.iter_mut() {
            changed |= improve_group(group, nodes, zones, replicas, &mut load);
        }
    }
}

/// Adds a missing replica, removes a spare one, or else makes the best move. Returns whether the group changed.
fn improve_group(group: &mut Vec<u64>, nodes: &[u64], zones: &Zones, replicas: usize, load: &mut Load) -> bool {
    if group.len() > replicas
        && let Some(from) = group.iter().copied().max_by_key(|node| (zones.shared(*node, group), load.of(*node)))
    {
        group.retain(|node| *node != from);
        load.add(from, -1);
        return true;
    }
    let outside = nodes.iter().copied().filter(|node| !group.contains(node));
    if group.len() < replicas {
        let Some(to) = outside.min_by_key(|node| (zones.shared(*node, group), load.of(*node))) else { return false };
        group.push(to);
        load.add(to, 1);
        return true;
    }
    let cost = |&(from, to): &(u64, u64)| {
        let staying = Vec::from_iter(group.iter().copied().filter(|node| *node != from));
        MoveCost {
            shared_zones: zones.shared(to, &staying) as i64 - zones.shared(from, &staying) as i64,
            load_difference: load.of(to) - load.of(from),
        }
    };
    let moves = group.iter().rev().flat_map(|from| outside.clone().map(|to| (*from, to)));
    let Some((from, to)) = moves.min_by_key(cost).filter(|best| cost(best) < NO_GAIN) else { return false };
    group.retain(|node| *node != from);
    group.push(to);
    load.add(from, -1);
    load.add(to, 1);
    true
}

fn spread_leaders(groups: &mut [Vec<u64>], nodes: &[u64]) {
    let mut leaders = Load::new(nodes);
    for group in groups.iter_mut() {
        group.sort_by_key(|node| leaders.of(*node));
        if let Some(leader) = group.first() {
            leaders.add(*leader, 1);
        }
    }
    let mut changed = true;
    while changed {
        changed = false;
        for group in groups.iter_mut() {
            let Some(least_busy) = (0..group.len()).min_by_key(|index| leaders.of(group[*index])) else { continue };
            if leaders.of(group[0]) > leaders.of(group[least_busy]) + 1 {
                leaders.add(group[0], -1);
                leaders.add(group[least_busy], 1);
                group.swap(0, least_busy);
                changed = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_are_in_distinct_zones_and_even_within_each() {
        let mut groups = vec![Vec::new(); 18];
        let mut zones = Zones::default();
        let nodes = Vec::from_iter(1..=9);
        rebalance(&mut groups, &nodes, &zones, REPLICAS);
        for node in &nodes {
            zones.set(*node, format!("zone-{}", node % 4 % 3));
            rebalance(&mut groups, &nodes, &zones, REPLICAS);
        }
        for node in &nodes {
            let held = Vec::from_iter(groups.iter().filter(|group| group.contains(node)));
            assert!(held.iter().all(|group| group.len() == 3 && zones.shared(*node, group) == 0), "{groups:?}");
            assert!(held.len().abs_diff(18 / (1 + zones.shared(*node, &nodes))) <= 1, "{groups:?}");
        }
    }

    #[test]
    fn each_added_node_takes_its_share_of_replicas_and_leaders() {
        let mut groups = vec![Vec::new(); 16];
        for size in 1..=7 {
            let nodes: Vec<u64> = (1..=size).collect();
            rebalance(&mut groups, &nodes, &Zones::default(), REPLICAS);
            let replicas = nodes.len().min(REPLICAS);
            assert!(groups.iter().all(|group| group.len() == replicas));
            for node in &nodes {
                let held = groups.iter().filter(|group| group.contains(node)).count();
                let led = groups.iter().filter(|group| group[0] == *node).count();
                assert!(held.abs_diff(16 * replicas / nodes.len()) <= 1, "{groups:?}");
                assert!(led.abs_diff(16 / nodes.len()) <= 1, "{groups:?}");
            }
        }
    }
}
