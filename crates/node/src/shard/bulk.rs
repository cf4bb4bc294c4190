//! Detects a fast run of large appends.
//!
//! Such a load is limited by the disk. Rarer checkpoints write longer extents, which saves reading and rewriting them
//! in merges. Large frames replay quickly and need little memory, so the longer WAL costs little.

const LARGE_FRAME_BYTES: u64 = 4 << 10;

/// The level that about 30 MB/s reach.
const LEVEL_MIN: u64 = 24 << 20;

/// Recent bytes in large stream frames, less eight times the other bytes.
#[derive(Default)]
pub(super) struct Bulk(u64);

impl Bulk {
    pub fn logged(&mut self, bytes: u64, stream: bool) {
        self.0 = if stream && bytes >= LARGE_FRAME_BYTES { self.0 + bytes } else { self.0.saturating_sub(8 * bytes) };
    }

    pub fn tick(&mut self) {
        self.0 -= self.0 / 8;
    }

    pub fn is_active(&self) -> bool {
        self.0 >= LEVEL_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fast_large_stream_appends_count() {
        let active = |large: u64, small: u64, stream: bool| {
            let mut bulk = Bulk::default();
            for _ in 0..50 {
                bulk.tick();
                (0..large).for_each(|_| bulk.logged(16 << 10, stream));
                (0..small).for_each(|_| bulk.logged(256, stream));
            }
            bulk.is_active()
        };
        assert!(active(500, 500, true));
        assert!(!active(100, 0, true), "slow");
        assert!(!active(500, 5_000, true), "mixed with small appends");
        assert!(!active(500, 0, false), "queues");
    }
}
