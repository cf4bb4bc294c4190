//! The invariants of a spool's queues.

use super::Machine;
use crate::chunk::Chunk;
use crate::delivery::Hold;
use crate::queue::Queue;
use highwater_base::{Broken, require};
use std::collections::BTreeMap;

impl Machine {
    /// Counts the messages again, and compares the result with each queue's counters and indexes.
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Broken> {
        let mut counts = BTreeMap::new();
        let mut next_id = 0;
        for (key, chunk) in &self.chunks.by_key {
            require!(*key >= next_id, "chunk {key} overlaps the one before it");
            next_id = key + chunk.len() as u64;
            count_messages(&self.chunks.purges.visible(*key, chunk), &mut counts);
        }
        require!(next_id <= self.meta.last_id + 1, "IDs below {next_id} are in use");
        require!(self.names.len() == self.queues.len(), "the names are {:?}", self.names);
        for (number, queue) in &self.queues {
            let name = &queue.stored.name;
            require!(self.names.get(name) == Some(number), "{name} is queue {number}");
            require!(*number <= self.meta.last_number, "{name} is queue {number}");
            let counted = counts.remove(number).unwrap_or_default();
            let recorded = Counts::of(queue);
            require!(counted == recorded, "{name} has {counted:?}, and records {recorded:?}");
            check_leases(queue)?;
            for id in queue.follow_ups.ids_from(0) {
                require!(
                    queue.delivery.leases.get(&id).is_none_or(|lease| lease.deliveries == 0),
                    "follow-up {id} ran"
                );
            }
        }
        require!(counts.is_empty(), "deleted queues have {counts:?}");
        Ok(())
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Counts {
    messages: u64,
    bytes: u64,
    detailed: usize,
    dead: u64,
    unique_keys: usize,
}

impl Counts {
    fn of(queue: &Queue) -> Self {
        let stored = &queue.stored;
        Self {
            messages: stored.messages,
            bytes: stored.bytes,
            detailed: queue.detailed.len(),
            dead: queue.dead,
            unique_keys: queue.unique.len(),
        }
    }

    fn add(&mut self, chunk: &Chunk, index: usize) {
        let range = chunk.range(index);
        self.messages += 1;
        self.bytes += range.end - range.start;
    }
}

/// Adds a chunk's messages to the counts of the queues that they are in.
fn count_messages(chunk: &Chunk, by_queue: &mut BTreeMap<u64, Counts>) {
    let plain = std::iter::successors(chunk.next_plain(0), |index| chunk.next_plain(index + 1));
    for index in plain.chain(chunk.delayed(0).map(|(index, _)| index)) {
        by_queue.entry(chunk.queue).or_default().add(chunk, index);
    }
    if !chunk.unique_keys.is_empty() {
        by_queue.entry(chunk.queue).or_default().unique_keys += chunk.unique_keys.len();
    }
    for (index, detail) in chunk.details() {
        let counts = by_queue.entry(detail.queue).or_default();
        counts.add(chunk, index);
        counts.detailed += 1;
        counts.dead += u64::from(detail.is_dead());
    }
}

fn check_leases(queue: &Queue) -> Result<(), Broken> {
    let name = &queue.stored.name;
    let delivery = &queue.delivery;
    let leased = delivery.leases.values().filter(|lease| lease.hold.counts_as_leased()).count();
    require!(leased == delivery.leased, "{name} counts {leased} leases as {}", delivery.leased);
    for (id, lease) in &delivery.leases {
        if let Hold::Until(end) = lease.hold {
            require!(delivery.deadlines.contains(&(end, *id)), "the lease of {id} in {name} would never end");
        }
    }
    Ok(())
}
