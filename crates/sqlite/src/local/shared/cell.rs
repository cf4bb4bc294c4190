//! Multi-word values in shared memory. Readers take no lock; writers of one value must exclude each other.
//!
//! A value is a version and two buffers. A writer fills the unused buffer and then increments the version, so its
//! death leaves the old value or the new one.

use super::memory::{HEADER_WORDS, POSITIONS, Shared, TEXTS};
use crate::formats::meta::{Checkpoint, SLOT_BYTES};
use crate::formats::types::LogPosition;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release, SeqCst};

/// A length, then the bytes.
const TEXT_WORDS: usize = 1 + SLOT_BYTES / 8;

/// A record boundary in the log.
#[derive(Clone, Copy)]
pub(crate) enum Position {
    /// The end of the last complete record.
    Written,
    /// The end of the last committed record.
    Confirmed,
    /// Records below this one may have been deleted.
    Released,
}

/// A byte string, truncated to 4 KiB.
#[derive(Clone, Copy)]
pub(crate) enum Text {
    Meta,
    Stop,
    Corruption,
    /// The replicator's part of the status, as JSON.
    Replication,
}

struct Cell<'a>(&'a [AtomicU64]);

impl Cell<'_> {
    fn buffer(&self, version: u64) -> &[AtomicU64] {
        let words = self.0.len() / 2;
        &self.0[1 + (version % 2) as usize * words..][..words]
    }

    fn load<T>(&self, read: impl Fn(&[AtomicU64]) -> T) -> T {
        loop {
            let version = self.0[0].load(SeqCst);
            let value = read(self.buffer(version));
            if self.0[0].load(SeqCst) == version {
                return value;
            }
        }
    }

    fn store(&self, words: impl IntoIterator<Item = u64>) {
        let version = self.0[0].load(SeqCst) + 1;
        for (target, word) in self.buffer(version).iter().zip(words) {
            target.store(word, Release);
        }
        self.0[0].store(version, SeqCst);
    }
}

impl Shared {
    fn cell(&self, section: usize, number: usize, words: usize) -> Cell<'_> {
        debug_assert!(section + (number + 1) * (1 + 2 * words) <= HEADER_WORDS, "the cell has no disk space");
        Cell(&self.header()[section + number * (1 + 2 * words)..][..1 + 2 * words])
    }

    pub fn position(&self, which: Position) -> Checkpoint {
        let read = |words: &[AtomicU64]| [0, 1, 2, 3].map(|at| words[at].load(Acquire));
        let [position, lsn, pages, checksum] = self.cell(POSITIONS, which as usize, 4).load(read);
        Checkpoint { position: LogPosition(position), lsn, pages: pages as u32, checksum }
    }

    pub fn set_position(&self, which: Position, at: Checkpoint) {
        self.cell(POSITIONS, which as usize, 4).store([at.position.0, at.lsn, at.pages.into(), at.checksum]);
    }

    /// How often the text was set.
    pub fn version(&self, which: Text) -> u64 {
        self.cell(TEXTS, which as usize, TEXT_WORDS).0[0].load(SeqCst)
    }

    pub fn text(&self, which: Text) -> Vec<u8> {
        self.cell(TEXTS, which as usize, TEXT_WORDS).load(|words| {
            words[1..]
                .iter()
                .flat_map(|word| word.load(Acquire).to_le_bytes())
                .take(words[0].load(Acquire) as usize)
                .collect()
        })
    }

    pub fn set_text(&self, which: Text, bytes: &[u8]) {
        let words = bytes.chunks(8).map(|chunk| chunk.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)));
        self.cell(TEXTS, which as usize, TEXT_WORDS).store(std::iter::once(bytes.len() as u64).chain(words));
    }

    /// Sets a text unless it has been set before. Returns whether this call did.
    pub fn set_text_once(&self, which: Text, bytes: &[u8]) -> bool {
        let _once = self.lock(super::mutex::Lock::Once);
        let is_unset = self.version(which) == 0;
        if is_unset {
            self.set_text(which, bytes);
        }
        is_unset
    }
}
