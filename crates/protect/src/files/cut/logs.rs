//! Decides which writes may lag. By default, that is only text that is appended to a `*.log`.
//!
//! A name alone does not show that: LevelDB keeps its data in `000003.log`, and a user can upload a `crash.log`.

use crate::files::entry::{Pinned, Stat, hash};
use std::ops::Range;

/// How much is read at each place that is checked. Responses wait for these reads.
const SAMPLE_BYTES: u64 = 4 << 10;
/// All new bytes are checked, so a larger append counts as data.
const APPENDED_BYTES_MAX: u64 = 4 << 20;
const SWEPT_CHUNKS: usize = 4;
const INTERVAL_MS_MAX: u64 = 600_000;
/// Bell, backspace, tab, line feed, vertical tab, form feed, carriage return and escape.
const TERMINAL_CONTROLS: &[u8] = b"\x07\x08\t\n\x0b\x0c\r\x1b";

/// Which changes of a path may lag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lag {
    Nothing,
    /// The path matches the default pattern.
    AppendedText,
    /// The user has named the path with `--files-log`.
    Everything,
}

/// What an event reports of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Touch {
    Changed,
    /// A writer has closed the file, and may have changed it too.
    Closed,
}

/// A text file as it was last seen, to which the next event is compared.
#[derive(Debug, Clone, Copy)]
pub(super) struct TextLog {
    stat: Stat,
    /// The hash of the file's first and last bytes.
    ends: [u8; 16],
    /// An upload ends with its first close, so responses wait for that. A logger may close its file after each line.
    was_closed: bool,
}

impl TextLog {
    /// `None` unless the file begins with text. An empty file may become anything.
    pub fn new(stat: &Stat, file: &impl Pinned) -> Option<Self> {
        let start = file.read(first_sample(0..stat.stamp.bytes)).ok()?;
        // A rotation by truncation leaves a hole if the logger keeps its position.
        let is_hole = start.len() as u64 == SAMPLE_BYTES && start.iter().all(|byte| *byte == 0);
        if start.is_empty() || !(is_text(&start) || is_hole) {
            return None;
        }
        Some(Self { stat: *stat, ends: hash_ends(file, stat.stamp.bytes)?, was_closed: false })
    }

    /// The log as it is now. `None` if anything but an append of text has changed it.
    pub fn follow(self, stat: &Stat, file: &impl Pinned) -> Option<Self> {
        let appended = self.stat.stamp.bytes..stat.stamp.bytes;
        let is_append = if appended.is_empty() {
            *stat == self.stat
        } else {
            stat.stamp.inode == self.stat.stamp.inode
                && stat.attributes.equal_but_for_time(&self.stat.attributes)
                && appended.end - appended.start <= APPENDED_BYTES_MAX
                && file.read(appended.clone()).is_ok_and(|bytes| is_text(&bytes))
        };
        if !is_append || hash_ends(file, appended.start)? != self.ends {
            return None;
        }
        Some(Self { stat: *stat, ends: hash_ends(file, appended.end)?, ..self })
    }

    pub fn was_closed(&self) -> bool {
        self.was_closed
    }

    pub fn closed(self) -> Self {
        Self { was_closed: true, ..self }
    }
}

/// Compares the middle of a large log a few chunks at a time, because reading all of it would delay responses.
#[derive(Debug, Default)]
pub(crate) struct Sweep {
    next: usize,
    /// The chunks that were compared since the log's last write.
    compared: usize,
}

impl Sweep {
    pub(super) fn note_write(&mut self) {
        self.compared = 0;
    }

    /// The positions of the next chunks to compare, among that many.
    pub(super) fn advance(&mut self, chunks: usize) -> Range<usize> {
        let start = if self.next < chunks { self.next } else { 0 };
        self.next = chunks.min(start + SWEPT_CHUNKS);
        self.compared += self.next - start;
        start..self.next
    }

    pub(super) fn is_done(&self, chunks: usize) -> bool {
        self.compared >= chunks
    }
}

/// How long the changes of logs may wait. Each sending takes a chunk for each log, which stays for the retention window.
/// At this pace, the logs come to hold as many chunks as stay `free`.
pub(crate) fn log_interval_ms(logs: u64, window_ms: u64, free: u64) -> u64 {
    (logs.saturating_mul(window_ms) / free.max(1)).min(INTERVAL_MS_MAX)
}

/// Any encoding that extends ASCII passes, because a log quotes whatever its program receives.
fn is_text(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte >= b' ' || TERMINAL_CONTROLS.contains(byte))
}

fn first_sample(range: Range<u64>) -> Range<u64> {
    range.start..range.end.min(range.start + SAMPLE_BYTES)
}

fn last_sample(range: Range<u64>) -> Range<u64> {
    range.start.max(range.end.saturating_sub(SAMPLE_BYTES))..range.end
}

fn hash_ends(file: &impl Pinned, bytes: u64) -> Option<[u8; 16]> {
    Some(hash(&[file.read(first_sample(0..bytes)).ok()?, file.read(last_sample(0..bytes)).ok()?].concat()))
}

#[cfg(test)]
mod tests {
    use super::log_interval_ms;
    use std::collections::VecDeque;

    #[test]
    fn busy_logs_leave_a_third_of_a_servers_chunks_free() {
        let (window_ms, limit) = (30 * 24 * 3_600_000, 1 << 19);
        for logs in [1, 10] {
            let (mut sendings, mut now_ms) = (VecDeque::new(), 0);
            while now_ms < 2 * window_ms {
                sendings.push_back(now_ms);
                sendings.drain(..sendings.partition_point(|sent_ms| sent_ms + window_ms < now_ms));
                let free = limit - logs * sendings.len() as u64;
                assert!(free > limit / 3);
                now_ms += log_interval_ms(logs, window_ms, free);
            }
        }
    }
}
