//! Reads the header of the application's wal-index, the `-shm` file.
//!
//! Source: SQLite, "WAL-mode File Format", section 2.1.

use crate::formats::record::is_page_size;
use crate::formats::wal_format::{Chain, Checksum, VERSION};
use crate::local::shared::wal_index::{HEADER_WORDS, word};
use highwater_disk::File;
use std::io;
use std::ops::Range;

/// A read that overlaps two commits can find both copies of the header torn.
const ATTEMPTS: u32 = 100;
const UNUSED_MARK: u32 = u32::MAX;

// SQLite's lock bytes.
pub(super) const WRITE: Range<u64> = 120..121;
pub(super) const CHECKPOINT: Range<u64> = 121..122;
pub(super) const READERS: Range<u64> = 123..128;
/// Held by every process that uses the wal-index.
pub(super) const ATTACHED: Range<u64> = 128..129;

/// The default is a wal-index that no connection has built yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Index {
    pub is_built: bool,
    /// The position after the last published frame. `None` if there is no frame.
    pub end: Option<Chain>,
    pub backfilled: u32,
    pub attempted: u32,
    /// Each reset of the `-wal` adds one to the first half.
    pub salt: [u8; 8],
    /// Commits since the wal-index was built (`iChange`).
    pub commits: u32,
    marks: [u32; 5],
}

impl Index {
    /// The file is read rather than mapped, because another process can truncate it.
    pub fn read(shm: &dyn File) -> io::Result<Self> {
        for _ in 0..ATTEMPTS {
            let mut words = [[0; 4]; HEADER_WORDS];
            shm.read_at(words.as_flattened_mut(), 0)?;
            if let Some(index) = Self::decode(&words) {
                return Ok(index);
            }
            std::thread::yield_now();
        }
        // SQLite builds a damaged wal-index again.
        Ok(Self::default())
    }

    fn decode(words: &[[u8; 4]; HEADER_WORDS]) -> Option<Self> {
        let number = u32::from_ne_bytes;
        let checksum_at = |copy: &[[u8; 4]], at: usize| Checksum([number(copy[at]), number(copy[at + 1])]);
        let is_valid = |&copy: &&[[u8; 4]; word::HEADER]| {
            let sum = Checksum::default().update(copy[..word::CHECKSUM].as_flattened(), cfg!(target_endian = "big"));
            number(copy[0]) == VERSION && copy[word::INITIALISED][0] == 1 && sum == checksum_at(copy, word::CHECKSUM)
        };
        // The first copy is written last. If its writer dies there, recovery publishes what the second one says.
        let Some(copy) = words.as_chunks::<{ word::HEADER }>().0.iter().find(is_valid) else {
            return (words[word::INITIALISED][0] == 0).then(Self::default);
        };
        let [_, big_endian, size @ ..] = copy[word::INITIALISED];
        let end = Chain {
            page_size: if u16::from_ne_bytes(size) == 1 { 65_536 } else { u16::from_ne_bytes(size).into() },
            big_endian: big_endian != 0,
            salt: *copy[word::SALT..].as_flattened().first_chunk()?,
            checksum: checksum_at(copy, word::FRAME_CHECKSUM),
            frames: number(copy[word::FRAME_MAX]),
        };
        (end.frames == 0 || is_page_size(end.page_size)).then(|| Self {
            is_built: true,
            end: (end.frames > 0).then_some(end),
            backfilled: number(words[word::BACKFILLED]),
            attempted: number(words[word::BACKFILL_ATTEMPTED]),
            salt: end.salt,
            commits: number(copy[word::CHANGE_COUNTER]),
            marks: std::array::from_fn(|slot| number(words[word::READ_MARKS + slot])),
        })
    }

    /// Whether the `-wal` was reset exactly once since `earlier`.
    pub fn follows(&self, earlier: Chain) -> bool {
        let resets = |salt| (u64::from_be_bytes(salt) >> 32) as u32;
        self.is_built && resets(self.salt) == resets(earlier.salt).wrapping_add(1)
    }

    pub fn frames(&self) -> u32 {
        self.end.map_or(0, |end| end.frames)
    }

    pub fn is_unused(&self, slot: u8) -> bool {
        self.marks[usize::from(slot)] == UNUSED_MARK
    }
}
