//! A sorted set of integer tuples that takes a few bytes for each, where a `BTreeSet` takes 30 to 80.
//!
//! Neighbouring tuples share most of their high bytes. A *leaf* stores those once, and only the low bytes of each row.

use crate::cost;
use crate::garbage::Garbage;
use std::collections::BTreeMap;

const LEAF_ROWS_MAX: usize = 256;

/// A leaf grows by this many rows at a time. Doubling would waste a third of the memory.
const SPARE_ROWS: usize = 16;

/// Zeros after the last row, so that every column can be read as eight bytes.
const PADDING: usize = 8;

#[derive(Debug)]
struct Leaf<const N: usize> {
    /// Rows are stored as their XOR with this one.
    base: [u64; N],
    /// The stored bytes of each column, and their sum.
    widths: [u8; N],
    row_bytes: u8,
    rows: u16,
    bytes: Vec<u8>,
}

fn width_of(value: u64) -> u8 {
    8 - (value.leading_zeros() / 8) as u8
}

impl<const N: usize> Leaf<N> {
    fn new(rows: &[[u64; N]]) -> Self {
        let base = rows[0];
        let differing = |column: usize| rows.iter().fold(0, |bits, row| bits | (row[column] ^ base[column]));
        let widths: [u8; N] = std::array::from_fn(|column| width_of(differing(column)));
        let row_bytes: u8 = widths.iter().sum();
        let bytes = vec![0; rows.len() * usize::from(row_bytes) + PADDING];
        let mut leaf = Self { base, widths, row_bytes, rows: rows.len() as u16, bytes };
        for (position, row) in rows.iter().enumerate() {
            leaf.write(position, row);
        }
        leaf
    }

    fn len(&self) -> usize {
        self.rows.into()
    }

    fn offset(&self, position: usize) -> usize {
        position * usize::from(self.row_bytes)
    }

    #[inline(always)]
    fn read(&self, offset: usize, column: usize) -> u64 {
        let word = u64::from_le_bytes(*self.bytes[offset..].first_chunk().expect("the rows are padded"));
        let mask = ((1u128 << (8 * self.widths[column])) - 1) as u64;
        self.base[column] ^ (word & mask)
    }

    fn get(&self, position: usize) -> [u64; N] {
        let mut row = [0; N];
        let mut offset = self.offset(position);
        for (column, value) in row.iter_mut().enumerate() {
            *value = self.read(offset, column);
            offset += usize::from(self.widths[column]);
        }
        row
    }

    fn write(&mut self, position: usize, row: &[u64; N]) {
        let mut offset = self.offset(position);
        for (column, value) in row.iter().enumerate() {
            let width = usize::from(self.widths[column]);
            self.bytes[offset..offset + width].copy_from_slice(&(value ^ self.base[column]).to_le_bytes()[..width]);
            offset += width;
        }
    }

    /// As `slice::binary_search`.
    fn search(&self, row: &[u64; N]) -> Result<usize, usize> {
        let mut range = 0..self.len();
        while !range.is_empty() {
            let middle = range.start.midpoint(range.end);
            match self.get(middle).cmp(row) {
                std::cmp::Ordering::Less => range.start = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => range.end = middle,
            }
        }
        Err(range.start)
    }

    /// Returns the upper half, if the leaf had to be split.
    fn insert(&mut self, position: usize, row: [u64; N]) -> Option<Self> {
        let fits = (0..N).all(|column| width_of(row[column] ^ self.base[column]) <= self.widths[column]);
        if !fits || self.len() == LEAF_ROWS_MAX {
            let mut rows = Vec::from_iter((0..self.len()).map(|position| self.get(position)));
            rows.insert(position, row);
            let upper = (rows.len() > LEAF_ROWS_MAX).then(|| Self::new(&rows.split_off(LEAF_ROWS_MAX / 2)));
            *self = Self::new(&rows);
            return upper;
        }
        let (start, end, row_bytes) = (self.offset(position), self.bytes.len(), self.offset(1));
        if end + row_bytes > self.bytes.capacity() {
            self.bytes.reserve_exact(SPARE_ROWS * row_bytes);
        }
        self.bytes.resize(end + row_bytes, 0);
        self.bytes.copy_within(start..end, start + row_bytes);
        self.write(position, &row);
        self.rows += 1;
        None
    }

    fn remove(&mut self, position: usize) {
        self.bytes.drain(self.offset(position)..self.offset(position + 1));
        self.rows -= 1;
        if self.bytes.capacity() > 2 * (self.bytes.len() + self.offset(SPARE_ROWS)) {
            self.bytes.shrink_to_fit();
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct PackedSet<const N: usize> {
    /// Each leaf holds the rows from its key up to the next key. None is empty.
    leaves: BTreeMap<[u64; N], Box<Leaf<N>>>,
    len: usize,
}

impl<const N: usize> PackedSet<N> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn contains(&self, row: [u64; N]) -> bool {
        self.leaves.range(..=row).next_back().is_some_and(|(_, leaf)| leaf.search(&row).is_ok())
    }

    pub fn insert(&mut self, row: [u64; N]) {
        cost::count_unit();
        let Some((_, leaf)) = self.leaves.range_mut(..=row).next_back() else {
            self.leaves.insert([0; N], Box::new(Leaf::new(&[row])));
            self.len += 1;
            return;
        };
        let Err(position) = leaf.search(&row) else { return };
        self.len += 1;
        if let Some(upper) = leaf.insert(position, row) {
            self.leaves.insert(upper.get(0), Box::new(upper));
        }
    }

    /// Returns whether the row was there.
    pub fn remove(&mut self, row: [u64; N]) -> bool {
        let Some((&key, leaf)) = self.leaves.range_mut(..=row).next_back() else { return false };
        let Ok(position) = leaf.search(&row) else { return false };
        cost::count_unit();
        self.len -= 1;
        leaf.remove(position);
        if leaf.len() == 0 {
            self.leaves.remove(&key);
        }
        true
    }

    pub fn first(&self) -> Option<[u64; N]> {
        self.leaves.first_key_value().map(|(_, leaf)| leaf.get(0))
    }

    /// The first row at or after this one.
    pub fn first_from(&self, row: [u64; N]) -> Option<[u64; N]> {
        if let Some((_, leaf)) = self.leaves.range(..row).next_back() {
            let (Ok(position) | Err(position)) = leaf.search(&row);
            if position < leaf.len() {
                return Some(leaf.get(position));
            }
        }
        self.leaves.range(row..).next().map(|(_, leaf)| leaf.get(0))
    }

    /// The last row before this one.
    pub fn last_before(&self, row: [u64; N]) -> Option<[u64; N]> {
        self.leaves.range(..row).rev().find_map(|(_, leaf)| {
            let (Ok(position) | Err(position)) = leaf.search(&row);
            Some(leaf.get(position.checked_sub(1)?))
        })
    }

    /// The rows at or after this one, in order.
    pub fn iter_from(&self, row: [u64; N]) -> impl Iterator<Item = [u64; N]> {
        let containing = self.leaves.range(..row).next_back().map(|(_, leaf)| {
            let (Ok(position) | Err(position)) = leaf.search(&row);
            (leaf, position)
        });
        let later = std::iter::once(row).flat_map(|row| self.leaves.range(row..)).map(|(_, leaf)| (leaf, 0));
        let leaves = containing.into_iter().chain(later);
        leaves.flat_map(|(leaf, first)| (first..leaf.len()).map(move |position| leaf.get(position)))
    }

    pub fn count_before(&self, row: [u64; N]) -> usize {
        let mut leaves = self.leaves.range(..row).map(|(_, leaf)| leaf);
        let Some(Ok(in_last) | Err(in_last)) = leaves.next_back().map(|leaf| leaf.search(&row)) else { return 0 };
        in_last + leaves.map(|leaf| leaf.len()).sum::<usize>()
    }

    pub fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.leaves);
    }
}

impl PackedSet<1> {
    pub fn ids_from(&self, id: u64) -> impl Iterator<Item = u64> {
        self.iter_from([id]).map(|[id]| id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_base::Random as _;
    use highwater_base::random::SplitMix;
    use std::collections::BTreeSet;

    #[test]
    fn behaves_as_a_btree_set() {
        for seed in 0..8 {
            let mut random = SplitMix::new(seed);
            let mut packed = PackedSet::<2>::default();
            let mut model = BTreeSet::new();
            for step in 0..4_000 {
                let row = [random.next_u64() >> (63 - 9 * seed), random.next_u64() >> random.below(64)];
                let next = model.range(row..).next().copied();
                assert_eq!(packed.first_from(row), next);
                assert_eq!(packed.last_before(row), model.range(..row).next_back().copied());
                assert_eq!(packed.contains(row), model.contains(&row));
                if step % 200 == 0 {
                    assert!(packed.iter_from(row).eq(model.range(row..).copied()));
                    assert_eq!(packed.count_before(row), model.range(..row).count());
                }
                if random.below(4_000) > step {
                    packed.insert(row);
                    model.insert(row);
                } else {
                    let gone = next.unwrap_or(row);
                    assert_eq!(packed.remove(gone), model.remove(&gone));
                }
                assert_eq!((packed.len(), packed.first()), (model.len(), model.first().copied()));
            }
        }
    }
}
