//! Delays checkpoints during a fast run of large appends.
//!
//! Such a load is limited by the disk. Rarer checkpoints write longer extents, which saves reading and rewriting them
//! in merges. Large frames replay quickly and need little memory, so the longer WAL costs little.

use super::ShardOptions;

const LARGE_FRAME_BYTES: u64 = 4 << 10;

/// The `Bulk` value from which checkpoints are delayed. About 30 MB/s of large appends reach it.
const LEVEL_MIN: u64 = 24 << 20;

/// A decaying sum of the bytes in large stream frames, minus eight times all other bytes.
#[derive(Default)]
pub(super) struct Bulk(u64);

impl Bulk {
    pub fn logged(&mut self, bytes: u64, stream: bool) {
        self.0 = if stream && bytes >= LARGE_FRAME_BYTES { self.0 + bytes } else { self.0.saturating_sub(8 * bytes) };
    }

    pub fn tick(&mut self) {
        self.0 -= self.0 / 8;
    }

    /// How many segments one group, and how many bytes all groups, may be behind before a checkpoint begins.
    pub fn checkpoint_limits(&self, options: &ShardOptions, disk_budget: u64) -> (u64, u64) {
        // The rest of the WAL absorbs writes while checkpoints are slow.
        let segments = options.wal_bytes_max / options.wal_segment_bytes * 3 / 8;
        if self.0 >= LEVEL_MIN && segments > 2 && disk_budget > options.wal_bytes_max {
            (segments.min(6), options.checkpoint_bytes.saturating_mul(6))
        } else {
            (2, options.checkpoint_bytes)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fast_large_stream_appends_count() {
        let options = ShardOptions {
            wal_segment_bytes: 64 << 20,
            wal_bytes_max: 1 << 30,
            checkpoint_bytes: 32 << 20,
            uncommitted_bytes_max: 0,
            live_reads_max: 0,
            compaction_bytes_per_second: 0,
        };
        let active = |large: u64, small: u64, stream: bool, disk_budget: u64| {
            let mut bulk = Bulk::default();
            for _ in 0..50 {
                bulk.tick();
                (0..large).for_each(|_| bulk.logged(16 << 10, stream));
                (0..small).for_each(|_| bulk.logged(256, stream));
            }
            bulk.checkpoint_limits(&options, disk_budget) != (2, 32 << 20)
        };
        assert!(active(500, 500, true, u64::MAX));
        assert!(!active(100, 0, true, u64::MAX), "slow");
        assert!(!active(500, 5_000, true, u64::MAX), "mixed with small appends");
        assert!(!active(500, 0, false, u64::MAX), "queues");
        assert!(!active(500, 0, true, 1 << 30), "little free space");
    }
}
