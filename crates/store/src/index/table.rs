//! The in-memory table of a base or a delta: each block's position, first key and Bloom filter. This is all that memory
//! holds of evicted objects. The *base* is the full listing at the start of an index file, and a *delta* holds the
//! changes of one later checkpoint.
//!
//! A block takes 24 bytes and each key 10 bits of its filter, so an object of a base takes about two bytes.

use super::record::Record;
use highwater_base::codec::DecodeError;
use std::ops::Range;

/// Bloom filter bits per key. With [`HASHES`] hashes, the false positive rate is 1 in 120.
const BITS_PER_KEY: usize = 10;
/// A lookup tries every delta, so their filters have a lower false positive rate: 1 in 5,000.
const DELTA_BITS_PER_KEY: usize = 20;
const HASHES: u64 = 7;
const WORD_BITS: usize = u64::BITS as usize;

/// A block that holds objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Entry {
    /// Its position in the file.
    position: u64,
    /// Its bytes, with the header.
    length: u32,
    /// Index of the first word of its filter, which ends where the next one's begins.
    filter: u32,
}

/// The blocks of one checkpoint that hold objects, in order; an entry's index is its block's number.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Table {
    pub checkpoint: u64,
    entries: Vec<Entry>,
    /// The first key of each block, kept apart so that a search touches few cache lines.
    firsts: Vec<u64>,
    /// Keys whose last record here removes them, in order.
    removed: Vec<u64>,
    filters: Vec<u64>,
}

/// The bits that a key sets in a filter of `words` words.
fn bits(key: u64, words: usize) -> impl Iterator<Item = usize> {
    // Production keys are random, but tests count from 0, so mix them with SplitMix64's finalizer.
    let mut mixed = key;
    mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^= mixed >> 31;
    let first = mixed & 0xffff_ffff;
    let step = mixed >> 32 | 1;
    let bits = (words * WORD_BITS) as u64;
    (0..HASHES).map(move |number| {
        (((first + number * step + number * number * (mixed >> 16 & 0xffff_ffff)) % (1 << 32) * bits) >> 32) as usize
    })
}

impl Table {
    /// Number of blocks that hold objects.
    pub fn blocks(&self) -> usize {
        self.entries.len()
    }

    /// The position and size of a block.
    pub fn block_span(&self, number: usize) -> (u64, u32) {
        let entry = &self.entries[number];
        (entry.position, entry.length)
    }

    /// The first key of a block.
    pub fn first(&self, number: usize) -> u64 {
        self.firsts[number]
    }

    /// The first block that may hold `key` or a later key.
    pub fn start(&self, key: u64) -> usize {
        // An object may start in the block before the first one whose first key it is.
        self.firsts.partition_point(|first| *first < key).saturating_sub(1)
    }

    /// The blocks that may hold a key, in order.
    pub fn candidates(&self, key: u64) -> impl Iterator<Item = usize> {
        let end = self.firsts.partition_point(|first| *first <= key);
        // An object may start in the block before the first one whose first key it is.
        let start = self.firsts[..end].iter().rposition(|first| *first < key).unwrap_or(0);
        (start..end).filter(move |number| self.may_contain(*number, key))
    }

    pub fn removes(&self, key: u64) -> bool {
        self.removed.binary_search(&key).is_ok()
    }

    fn may_contain(&self, number: usize, key: u64) -> bool {
        let filter = &self.filters[self.words(number)];
        bits(key, filter.len()).all(|bit| filter[bit / WORD_BITS] >> (bit % WORD_BITS) & 1 == 1)
    }

    fn words(&self, number: usize) -> Range<usize> {
        let end = self.entries.get(number + 1).map_or(self.filters.len(), |next| next.filter as usize);
        self.entries[number].filter as usize..end
    }

    /// Bytes of memory.
    pub fn bytes(&self) -> u64 {
        (self.entries.capacity() * size_of::<Entry>()
            + (self.filters.capacity() + self.firsts.capacity() + self.removed.capacity()) * size_of::<u64>())
            as u64
    }
}

/// Builds a table while blocks are written or read.
#[derive(Debug, Default)]
pub(crate) struct TableBuilder {
    table: Table,
    delta: bool,
    previous: Option<u64>,
    /// The distinct keys of the current block.
    keys: Vec<u64>,
}

impl TableBuilder {
    pub fn new(delta: bool) -> Self {
        Self { delta, ..Self::default() }
    }

    /// Adds a record of the current block, and checks what searches and merges rely on.
    pub fn record(&mut self, record: &Record) -> Result<(), DecodeError> {
        let Some(key) = record.key() else { return Ok(()) };
        let previous = self.previous.replace(key);
        let fits_base = matches!(record, Record::Object { state, .. } if state.is_some() || previous == Some(key));
        if previous > Some(key) || !(self.delta || fits_base) {
            return Err(DecodeError::Invalid("objects in order"));
        }
        self.table.removed.pop_if(|removed| *removed == key);
        if matches!(record, Record::Removed { .. }) {
            self.table.removed.push(key);
        }
        self.key(key);
        Ok(())
    }

    /// Whether the current block's entry takes less than a byte of memory per key.
    pub fn has_enough_keys(&self) -> bool {
        self.keys.len() >= 32
    }

    /// Adds a key to the current block.
    fn key(&mut self, key: u64) {
        if self.keys.last() != Some(&key) {
            self.keys.push(key);
        }
    }

    /// Ends the current block. A block without objects, such as the last of a base, is not listed.
    pub fn block(&mut self, position: u64, length: u32) {
        let Some(first) = self.keys.first().copied() else { return };
        let filter = self.table.filters.len();
        let words = (self.keys.len() * if self.delta { DELTA_BITS_PER_KEY } else { BITS_PER_KEY }).div_ceil(WORD_BITS);
        self.table.filters.resize(filter + words, 0);
        for key in self.keys.drain(..) {
            for bit in bits(key, words) {
                self.table.filters[filter + bit / WORD_BITS] |= 1 << (bit % WORD_BITS);
            }
        }
        self.table.firsts.push(first);
        self.table.entries.push(Entry { position, length, filter: filter as u32 });
    }

    /// The finished table.
    pub fn finish(mut self, checkpoint: u64) -> Table {
        self.table.entries.shrink_to_fit();
        self.table.firsts.shrink_to_fit();
        self.table.filters.shrink_to_fit();
        Table { checkpoint, ..self.table }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Blocks of `keys` keys each, every third number.
    fn table(blocks: u64, keys: u64) -> Table {
        let mut builder = TableBuilder::default();
        for block in 0..blocks {
            (0..keys).for_each(|key| builder.key((block * keys + key) * 3));
            builder.block(block * 1000, 1000);
        }
        builder.finish(0)
    }

    #[test]
    fn filter_finds_every_key_with_few_false_positives() {
        let (blocks, keys) = (50, 160);
        let table = table(blocks, keys);
        let mut passed = 0;
        for key in 0..blocks * keys * 3 {
            let found: Vec<_> = table.candidates(key).collect();
            if key % 3 == 0 {
                assert!(found.contains(&((key / 3 / keys) as usize)), "{key}");
            } else {
                passed += found.len() as u64;
            }
        }
        assert!(passed * 50 < blocks * keys * 2, "{passed} of {} absent keys passed", blocks * keys * 2);
        assert!(table.bytes() < blocks * keys * 2, "{} bytes for {} keys", table.bytes(), blocks * keys);
        assert_eq!(Table::default().candidates(5).count(), 0);
    }

    #[test]
    fn object_that_spans_blocks_is_found_in_all() {
        let mut builder = TableBuilder::default();
        for (number, keys) in [&[1, 5][..], &[5], &[5, 9], &[9, 12]].into_iter().enumerate() {
            keys.iter().for_each(|key| builder.key(*key));
            builder.block(number as u64 * 100, 100);
        }
        // The last block holds no object.
        builder.block(400, 100);
        let table = builder.finish(0);
        assert_eq!(table.blocks(), 4);
        assert_eq!(table.candidates(5).collect::<Vec<_>>(), [0, 1, 2]);
        assert!([2, 3].iter().all(|number| table.candidates(9).any(|found| found == *number)));
        assert_eq!((table.start(0), table.start(1), table.start(5), table.start(6), table.start(99)), (0, 0, 0, 2, 3));
    }
}
