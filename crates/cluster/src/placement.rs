//! Spreads replicas over zones, and then replicas and leaders evenly over nodes, moving few replicas.
//!
//! Runs while a topology change is applied, so every version must compute the same result.

use crate::zones::Zones;
use std::collections::BTreeMap;

/// Replicas of each stream group, when there are enough nodes.
pub(crate) const REPLICAS: usize = 3;

/// Places every group on `nodes`. The first node of a group is its preferred leader.
pub(crate) fn rebalance(groups: &mut [Vec<u64>], nodes: &[u64], zones: &Zones) {
    let mut load: BTreeMap<u64, i64> = nodes.iter().map(|node| (*node, 0)).collect();
    let mut leads = load.clone();
    let count = |counts: &mut BTreeMap<u64, i64>, node: u64, by: i64| *counts.entry(node).or_default() += by;
    for group in groups.iter_mut() {
        group.retain(|node| nodes.contains(node));
        group.iter().for_each(|node| count(&mut load, *node, 1));
    }
    while groups.iter_mut().fold(false, |moved, group| {
        let outside = nodes.iter().copied().filter(|node| !group.contains(node));
        let to = if group.len() < REPLICAS {
            let Some(to) = outside.min_by_key(|node| (zones.shared(*node, group), load[node])) else { return moved };
            to
        } else {
            // First the change in shared zones, then the difference in load.
            let cost = |&(from, to): &(u64, u64)| {
                let staying = Vec::from_iter(group.iter().copied().filter(|node| *node != from));
                (zones.shared(to, &staying) as i64 - zones.shared(from, &staying) as i64, load[&to] - load[&from])
            };
            let moves = group.iter().rev().flat_map(|from| outside.clone().map(|to| (*from, to)));
            let Some((from, to)) = moves.min_by_key(cost).filter(|best| cost(best) < (0, -1)) else { return moved };
            group.retain(|node| *node != from);
            count(&mut load, from, -1);
            to
        };
        group.push(to);
        count(&mut load, to, 1);
        true
    }) {}

    for group in groups.iter_mut() {
        group.sort_by_key(|node| leads[node]);
        group.first().inspect(|node| count(&mut leads, **node, 1));
    }
    while groups.iter_mut().fold(false, |moved, group| {
        let to = (0..group.len()).min_by_key(|at| leads[&group[*at]]);
        let Some(to) = to.filter(|to| leads[&group[0]] > leads[&group[*to]] + 1) else { return moved };
        count(&mut leads, group[0], -1);
        count(&mut leads, group[to], 1);
        group.swap(0, to);
        true
    }) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_are_in_distinct_zones_and_even_within_each() {
        let (mut groups, mut zones, nodes) = (vec![Vec::new(); 18], Zones::default(), Vec::from_iter(1..=9));
        rebalance(&mut groups, &nodes, &zones);
        for node in &nodes {
            zones.set(*node, format!("zone-{}", node % 4 % 3));
            rebalance(&mut groups, &nodes, &zones);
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
            rebalance(&mut groups, &nodes, &Zones::default());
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
