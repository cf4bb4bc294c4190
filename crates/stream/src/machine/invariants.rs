//! The invariants of the stream machine.

use super::Machine;
use super::residence::PAIR_BYTES;
use crate::fork::Phase;
use crate::state::Stream;
use highwater_base::{Broken, require};

impl Machine {
    /// Checks the streams in memory, and the totals and indexes that are derived from them.
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Broken> {
        let mut memory_bytes = PAIR_BYTES * (self.names.len() + self.parts.len()) as u64;
        for (object, stream) in &self.streams {
            self.check_stream(*object, stream)?;
            memory_bytes += u64::from(stream.cache_usage.bytes());
        }
        require!(memory_bytes == self.resident().bytes, "{memory_bytes} bytes in {:?}", self.resident());
        let resident = self.streams.len() as u64;
        require!(resident <= self.totals.streams, "{resident} of {} streams", self.totals.streams);
        require!(!self.is_whole() || resident == self.totals.streams, "{resident} of {}", self.totals.streams);
        let in_buckets: u64 = self.usages().map(|(_, usage)| usage.streams).sum();
        require!(in_buckets == self.totals.streams, "{in_buckets} of {} streams", self.totals.streams);
        if resident == self.totals.streams {
            let stored: u64 = self.streams.values().map(|stream| stream.stored_bytes()).sum();
            let charged: u64 = self.usages().map(|(_, usage)| usage.bytes).sum();
            require!(stored == charged, "{stored} bytes are charged as {charged}");
            let sliding = self.streams.values().filter(|stream| stream.slides()).count() as u64;
            require!(sliding == self.totals.sliding, "{sliding} are counted as {}", self.totals.sliding);
        }
        Ok(())
    }

    fn check_stream(&self, object: u64, stream: &Stream) -> Result<(), Broken> {
        let Stream { path, next, retained, .. } = stream;
        require!(stream.history <= self.group.events, "{path} is of history {}", stream.history);
        require!(stream.fixed_expiry().is_none_or(|at| self.fixed.contains(&(at, object))), "{path}");
        for part in stream.parts() {
            let owner = self.parts.get(&part.object);
            require!(owner.map_or(!self.is_whole(), |owner| *owner == object), "{path} has {part:?} of {owner:?}");
        }
        if stream.phase() != Phase::Live {
            return Ok(());
        }
        require!(retained <= next, "{path} holds {retained:?} to {next:?}");
        require!(stream.retention().is_none_or(|retention| retention.is_valid(*next)), "{path}");
        if let Some(snapshot) = stream.snapshot() {
            let offset = &snapshot.head.offset;
            require!(retained <= offset && offset <= next, "{path} has a snapshot at {offset:?}");
        }
        for producer in stream.producers.iter() {
            require!(producer.start <= producer.next && producer.next <= *next, "{path}, producer {}", producer.id);
        }
        Ok(())
    }
}
