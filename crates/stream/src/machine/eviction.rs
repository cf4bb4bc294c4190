//! Evicts the state machine's records from memory, to keep it within a budget.
//!
//! Streams follow the CLOCK policy. A name record, which maps a path to its stream, stays in memory longer, because it
//! saves one of the two index lookups of a later request for a seventh of the memory.

use super::Machine;
use super::residence::PAIR_BYTES;

/// One step in this many examines a name, so that unused names are evicted too.
const NAME_PERIOD: u64 = 64;

/// The CLOCK hands, where the next sweep continues.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ClockHands {
    object: u64,
    name: u64,
    visits: u64,
    /// Steps since the last object that did not have to wait for a checkpoint.
    blocked: u64,
}

/// What a sweep did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Swept {
    /// Records examined.
    pub looked_at: u64,
    /// Records evicted.
    pub records: u64,
    /// Streams among them.
    pub streams: u64,
}

impl Machine {
    /// Evicts records until at most `bytes_max` remain besides [`Self::pinned_bytes`], or `visits_max` have been
    /// examined. `try_evict` reports whether the store has a record's current version.
    pub fn evict(&mut self, bytes_max: u64, visits_max: u64, try_evict: &mut dyn FnMut(u64) -> bool) -> Swept {
        let mut swept = Swept::default();
        let pinned_bytes = self.pinned_bytes();
        while self.resident().bytes - pinned_bytes > bytes_max && swept.looked_at < visits_max {
            swept.looked_at += 1;
            self.hands.visits += 1;
            let streams = self.streams.len();
            let evicted =
                if self.name_is_due(bytes_max) { self.evict_name(try_evict) } else { self.evict_object(try_evict) };
            if evicted {
                self.mark_partial();
                swept.records += 1;
                swept.streams += (streams - self.streams.len()) as u64;
            }
        }
        swept
    }

    /// Names get every other step while they use over two thirds of the budget, or while no object can be evicted.
    fn name_is_due(&self, bytes_max: u64) -> bool {
        let urgent = PAIR_BYTES * self.names.len() as u64 > bytes_max / 3 * 2 || self.hands.blocked >= NAME_PERIOD;
        self.hands.visits.is_multiple_of(if urgent { 2 } else { NAME_PERIOD })
    }

    fn evict_name(&mut self, try_evict: &mut dyn FnMut(u64) -> bool) -> bool {
        let Some(&(key, _)) = self.names.range((self.hands.name, 0)..).next().or(self.names.first()) else {
            return false;
        };
        self.hands.name = key.wrapping_add(1);
        let needed =
            self.changed.contains(&key) || self.objects_named(key).any(|object| self.streams.contains_key(&object));
        if needed || !try_evict(key) {
            return false;
        }
        self.names.extract_if((key, 0)..=(key, u64::MAX), |_| true).for_each(drop);
        true
    }

    fn evict_object(&mut self, try_evict: &mut dyn FnMut(u64) -> bool) -> bool {
        self.hands.blocked += 1;
        let Some(key) = self.object_from(self.hands.object).or_else(|| self.object_from(0)) else { return false };
        self.hands.object = key + 1;
        if self.pinned.contains_key(&key) {
            return false;
        }
        let used = self.streams.get(&key).is_some_and(|stream| stream.cache_usage.take_used());
        if self.changed.contains(&key) || !(used || try_evict(key)) {
            return false;
        }
        self.hands.blocked = 0;
        if used {
            return false;
        }
        match self.remove_from_memory(key) {
            Some(stream) => self.forget_content_type(stream.content_type),
            None => drop(self.parts.remove(&key)),
        }
        true
    }

    fn object_from(&self, from: u64) -> Option<u64> {
        let stream = self.streams.range(from..).next().map(|(key, _)| *key);
        stream.into_iter().chain(self.parts.range(from..).next().map(|(key, _)| *key)).min()
    }
}
