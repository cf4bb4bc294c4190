//! Pins streams with very many chunks in memory, outside the cache's budget, while they are in use.
//!
//! A stream's record lists all its chunks, and can exceed the whole budget. Under the CLOCK policy it would displace
//! every other record, and would itself be loaded again for each request.

use super::Machine;
use crate::state::Stream;

/// A list of this length takes about a tenth of a group's default budget.
const CHUNKS_MIN: usize = 4_096;

/// Limits the memory outside the budget. The largest streams are pinned, because they cost the most to load.
const PINNED_MAX: usize = 4;

/// Ten seconds, which is long against the time to load the largest record.
const IDLE_TICKS_MAX: u32 = 100;

pub(super) fn is_large(stream: &Stream) -> bool {
    stream.chunks().is_some_and(|chunks| chunks.stored.len() >= CHUNKS_MIN)
}

impl Machine {
    /// Pins a large stream that is in memory.
    pub(super) fn pin(&mut self, object: u64) {
        self.pinned.insert(object, 0);
        if self.pinned.len() > PINNED_MAX
            && let Some(smallest) = self.pinned.keys().copied().min_by_key(|object| self.memory_of(*object))
        {
            self.pinned.remove(&smallest);
        }
    }

    fn memory_of(&self, object: u64) -> u64 {
        self.streams.get(&object).map_or(0, |stream| stream.cache_usage.bytes().into())
    }

    /// The part of [`Self::resident`] that only [`Self::evict_idle`] can free: a few streams with very many chunks.
    #[must_use]
    pub fn pinned_bytes(&self) -> u64 {
        self.pinned.keys().map(|object| self.memory_of(*object)).sum()
    }

    /// Evicts the pinned streams that are no longer used, and returns their number. Call it every 100 ms while memory
    /// is short. `try_evict` is as for [`Self::evict`].
    pub fn evict_idle(&mut self, try_evict: &mut dyn FnMut(u64) -> bool) -> u64 {
        let mut evicted = 0;
        for (object, idle_ticks) in self.pinned.clone() {
            let is_used = self.streams[&object].cache_usage.take_used();
            let idle_ticks = if is_used { 0 } else { idle_ticks.saturating_add(1) };
            self.pinned.insert(object, idle_ticks);
            if idle_ticks >= IDLE_TICKS_MAX
                && !self.changed.contains(&object)
                && try_evict(object)
                && let Some(stream) = self.remove_from_memory(object)
            {
                self.forget_content_type(stream.content_type);
                self.mark_partial();
                evicted += 1;
            }
        }
        evicted
    }
}
