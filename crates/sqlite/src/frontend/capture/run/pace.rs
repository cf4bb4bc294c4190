//! Decides whether capture needs reader locks to keep up with a WAL writer. It does no I/O.
//!
//! Those locks can make a checkpoint report busy and leave commits out of the database file. While capture is paused, they
//! let the `-wal` grow. So they are held only beside a steady writer, and only once capture has fallen behind it.

use crate::frontend::capture::source::Index;
use std::time::Duration;

/// A slower writer takes two seconds to fill a `-wal`.
const QUICK_FRAMES_PER_SECOND: f64 = 500.0;
/// Half of a `-wal` of SQLite's default size. Frames are lost if capture is behind by a whole one.
const LAG_FRAMES: u32 = 500;
/// Fewer are no steady writer, however large they are.
const COMMITS_MIN: u32 = 3;
const WINDOW: Duration = Duration::from_millis(100);

/// Times are monotonic.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    since: Duration,
    frames: u32,
    commits: u32,
    is_quick: bool,
    /// One poll has found much to read, since the writer became quick.
    has_lagged: bool,
}

impl Pace {
    pub fn new(now: Duration) -> Self {
        Self { since: now, ..Self::default() }
    }

    pub fn needs_locks(&self) -> bool {
        self.is_quick && self.has_lagged
    }

    /// Takes the wal-index of two polls in a row.
    pub fn add(&mut self, before: Index, now: Index) {
        let is_reset = now.salt != before.salt;
        let frames = now.frames().saturating_sub(if is_reset { 0 } else { before.frames() });
        let commits = now.commits.saturating_sub(before.commits);
        let has_skipped_wal = is_reset && before.end.is_some_and(|end| !now.follows(end));
        // After a reset, only the commits show how many frames have preceded it.
        self.has_lagged |= commits >= COMMITS_MIN && (frames.max(commits) >= LAG_FRAMES || has_skipped_wal);
        self.frames += frames;
        self.commits += commits;
    }

    /// A writer that waits for its checkpoint is about to reset the `-wal`, and so has not slowed down.
    pub fn update(&mut self, now: Duration, is_busy: impl FnOnce() -> bool) {
        let elapsed = now - self.since;
        if elapsed >= WINDOW {
            let rate = f64::from(self.frames.max(self.commits)) / elapsed.as_secs_f64();
            let is_steady = rate >= QUICK_FRAMES_PER_SECOND && self.commits >= COMMITS_MIN;
            let is_quick = is_steady || (self.is_quick && is_busy());
            *self = Self { is_quick, has_lagged: is_quick && self.has_lagged, ..Self::new(now) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_are_needed_from_a_lag_until_the_writer_slows_down() {
        let (mut pace, mut index) = (Pace::default(), Index::default());
        let mut now = Duration::ZERO;
        let mut poll = |polls, commits_each, interval_ms| {
            for _ in 0..polls {
                let before = index;
                index.commits += commits_each;
                now += Duration::from_millis(interval_ms);
                pace.add(before, index);
                pace.update(now, || false);
            }
            pace.needs_locks()
        };
        assert!(!poll(1_000, 20, 1), "capture keeps up");
        assert!(poll(1, 600, 200));
        assert!(poll(1_000, 20, 1), "the next pause may be longer");
        assert!(!poll(3, 1, 100));
        assert!(!poll(1_000, 20, 1));
        assert!(!poll(1, 600, 60_000), "this writer is slow");
    }
}
