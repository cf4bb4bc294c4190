//! Frees the bytes that a few surviving messages would keep on disk.
//!
//! The primary reads the survivors of mostly empty chunks and logs them again. Each replica then replaces the chunk's
//! contents. IDs, states and leases do not change.

use super::{CHUNK, Effect, Handled, Machine};
use crate::api::Response;
use crate::chunk::Chunk;
use crate::compaction::{CompactedChunk, Compaction};
use crate::error::{Error, conflict};
use crate::format::Version;
use crate::queue::Queue;
use crate::record::{Operation, Record};

/// A chunk that is still losing messages will probably be deleted, so it must be unchanged for this long.
const QUIET_SECONDS: u64 = 5;

/// A compaction that was planned and never applied is planned again after this long.
const RETRY_MS: u64 = 10_000;

/// A chunk is compacted if at most one part in this many is live. All its compactions then copy a third of it at most.
const LIVE_DIVISOR: u64 = 4;
const FREED_BYTES_MIN: u64 = 2_048;

/// A plan ends after this many chunks, bytes or separate reads.
const EXAMINED_MAX: usize = 128;
const PLANNED_BYTES: u64 = 512 << 10;
const READS_MAX: usize = 1_024;

impl Machine {
    /// Whether `Request::PlanCompaction` has chunks to examine.
    #[must_use]
    pub fn is_compaction_due(&self) -> bool {
        self.compaction_timers.first().is_some_and(|(due, _)| due <= self.now)
            && self.write_version() >= Version::Five
            && !self.is_moving_any()
    }

    pub(super) fn schedule_compaction(&mut self, key: u64) {
        // In whole seconds, so that most acks leave the timer as it is.
        self.compaction_timers.set(key, Some((self.now / 1_000 + QUIET_SECONDS) * 1_000));
    }

    /// A move relies on chunks that only grow, at its source and at its target.
    fn is_moving_any(&self) -> bool {
        self.tasks().any(|task| task.is_active() && task.details.staged)
    }

    fn is_arriving(&self, chunk: &Chunk) -> bool {
        chunk.queues().any(|number| self.queues.get(&number).is_some_and(Queue::is_arriving))
    }

    pub(super) fn plan_compaction(&mut self) -> Response {
        if !self.is_compaction_due() {
            return Response::Done;
        }
        let mut plan = Compaction { epoch: self.epoch, ..Compaction::default() };
        let mut planned_bytes = 0;
        for _ in 0..EXAMINED_MAX {
            let Some(key) = self.compaction_timers.pop_due(self.now) else { break };
            let Some(chunk) = self.chunks.by_key.get(&key).filter(|chunk| !self.is_open(key, chunk)) else { continue };
            let kept = Vec::from_iter(chunk.live());
            let bytes: u64 = kept.iter().map(|index| chunk.message_bytes(*index)).sum();
            if kept.is_empty() || bytes * LIVE_DIVISOR > chunk.bytes || chunk.bytes - bytes < FREED_BYTES_MIN {
                continue;
            }
            // The retries are spread out, so that an unreadable chunk does not fail the others again.
            self.compaction_timers.set(key, Some(self.now + RETRY_MS + 500 * plan.chunks.len() as u64));
            if self.is_arriving(chunk) {
                continue;
            }
            for range in kept.iter().map(|index| chunk.range(usize::from(*index))) {
                match plan.stored.last_mut() {
                    Some((object, run)) if *object == CHUNK + key && run.end == range.start => run.end = range.end,
                    _ => plan.stored.push((CHUNK + key, range)),
                }
            }
            plan.chunks.push(CompactedChunk { key, kept, bytes: bytes as u32 });
            planned_bytes += bytes;
            if planned_bytes >= PLANNED_BYTES || plan.stored.len() >= READS_MAX {
                break;
            }
        }
        Response::Compaction(Box::new(plan))
    }

    pub(super) fn propose_compaction(&self, compaction: Compaction) -> Result<Handled, Error> {
        let Compaction { epoch, chunks, payload, .. } = compaction;
        let operation = Operation::Compact(chunks);
        if epoch != self.epoch || operation.payload_bytes() != payload.len() as u64 {
            return Err(conflict("the compaction is outdated or incomplete"));
        }
        Ok(Handled::Propose(Record { payload, ..self.record("", operation) }))
    }

    pub(super) fn compact(&mut self, chunks: Vec<CompactedChunk>, payload_bytes: u32) {
        if self.is_moving_any() {
            return;
        }
        let mut from_end = payload_bytes;
        for compacted in chunks {
            if self.is_applicable(&compacted) {
                let object = CHUNK + compacted.key;
                let chunk = self.edit_chunk(compacted.key);
                chunk.compact(&compacted.kept);
                let start = chunk.range_from(0).start;
                self.effects.push(Effect::Append { object, start, from_end, length: compacted.bytes });
                self.effects.push(Effect::ReleasePrefix(object, start));
            }
            from_end -= compacted.bytes;
        }
    }

    /// Whether it still has the bytes of every live message, and no other compaction has dropped one that it keeps.
    fn is_applicable(&self, CompactedChunk { key, kept, bytes }: &CompactedChunk) -> bool {
        let Some(chunk) = self.chunks.by_key.get(key) else { return false };
        !self.is_open(*key, chunk)
            && !self.is_arriving(chunk)
            && kept.is_sorted_by(|one, next| one < next)
            && kept.last().is_some_and(|last| usize::from(*last) < chunk.len())
            && kept.iter().map(|index| chunk.message_bytes(*index)).sum::<u64>() == u64::from(*bytes)
            && chunk.live().all(|index| kept.binary_search(&index).is_ok())
    }
}
