//! The in-memory map from each loaded (*resident*) object to its extents, the locations of its bytes in data files.

use crate::extent::FileExtent;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// B-tree nodes are about two thirds full, so an entry costs 3/2 of its size.
const TREE_SPARE: u64 = 3;
const TREE_FULL: u64 = 2;

/// Resident objects, and their extents in data files.
///
/// An object takes 12 bytes without extents, and otherwise about 48 plus 24 per extent.
#[derive(Debug, Default)]
pub(crate) struct Residents {
    /// No list is empty.
    with_extents: BTreeMap<u64, Vec<FileExtent>>,
    /// Objects without extents in data files.
    without_extents: BTreeSet<u64>,
    extents: u64,
}

impl Residents {
    pub fn contains(&self, key: u64) -> bool {
        self.with_extents.contains_key(&key) || self.without_extents.contains(&key)
    }

    /// The extents of an object; none if it is not here.
    pub fn extents(&self, key: u64) -> &[FileExtent] {
        self.with_extents.get(&key).map_or(&[], Vec::as_slice)
    }

    /// Adds an object if it is new.
    pub fn ensure(&mut self, key: u64) {
        if !self.with_extents.contains_key(&key) {
            self.without_extents.insert(key);
        }
    }

    /// Adds an object, or replaces its extents.
    pub fn insert(&mut self, key: u64, mut extents: Vec<FileExtent>) {
        self.remove(key);
        if extents.is_empty() {
            self.without_extents.insert(key);
        } else {
            self.extents += extents.len() as u64;
            extents.shrink_to_fit();
            self.with_extents.insert(key, extents);
        }
    }

    /// Changes an object's extents, if it is resident.
    pub fn change(&mut self, key: u64, change: impl FnOnce(&mut Vec<FileExtent>)) {
        let Some(extents) = self.with_extents.get_mut(&key) else {
            let mut extents = Vec::new();
            if self.without_extents.contains(&key) {
                change(&mut extents);
                self.insert(key, extents);
            }
            return;
        };
        self.extents -= extents.len() as u64;
        change(extents);
        self.extents += extents.len() as u64;
        if extents.is_empty() {
            self.with_extents.remove(&key);
            self.without_extents.insert(key);
        }
    }

    /// Forgets an object; returns the extents that it had.
    pub fn remove(&mut self, key: u64) -> Vec<FileExtent> {
        self.without_extents.remove(&key);
        let extents = self.with_extents.remove(&key).unwrap_or_default();
        self.extents -= extents.len() as u64;
        extents
    }

    /// Objects with extents, from a key on.
    pub fn with_extents_from(&self, key: u64) -> impl Iterator<Item = (u64, &[FileExtent])> {
        self.with_extents.range(key..).map(|(key, extents)| (*key, extents.as_slice()))
    }

    /// Objects without extents, from a key on.
    pub fn without_extents_from(&self, key: u64) -> impl Iterator<Item = u64> {
        self.without_extents.range(key..).copied()
    }

    /// Number of objects with extents.
    pub fn with_extents_count(&self) -> u64 {
        self.with_extents.len() as u64
    }

    /// Number of objects.
    pub fn count(&self) -> u64 {
        (self.with_extents.len() + self.without_extents.len()) as u64
    }

    /// Number of extents.
    pub fn extent_count(&self) -> u64 {
        self.extents
    }

    /// Bytes of memory, about.
    pub fn bytes(&self) -> u64 {
        let entry = size_of::<(u64, Vec<FileExtent>)>() as u64;
        let trees =
            self.with_extents.len() as u64 * entry + self.without_extents.len() as u64 * size_of::<u64>() as u64;
        trees * TREE_SPARE / TREE_FULL + self.extents * size_of::<FileExtent>() as u64
    }
}

/// The capacity of the negative cache. Its entries are used at once, or looked up again.
const KNOWN_ABSENT_MAX: usize = 4096;

/// A negative cache: absent keys that pass the index's filters.
#[derive(Debug, Default)]
pub(crate) struct KnownAbsent {
    pub keys: BTreeSet<u64>,
    /// Oldest first.
    order: VecDeque<u64>,
}

impl KnownAbsent {
    pub fn insert(&mut self, key: u64) {
        if self.keys.insert(key) {
            self.order.push_back(key);
        }
        if self.order.len() > KNOWN_ABSENT_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.keys.remove(&oldest);
        }
    }

    /// Called when the index changes.
    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extent(start: u64) -> FileExtent {
        FileExtent { start, length: 10, file: 1, position: 4096 }
    }

    #[test]
    fn object_stays_resident_with_or_without_extents() {
        let mut residents = Residents::default();
        residents.change(1, |extents| extents.push(extent(0)));
        assert!(!residents.contains(1), "a change does not make an object resident");
        residents.ensure(1);
        assert_eq!((residents.count(), residents.with_extents_count(), residents.extent_count()), (1, 0, 0));
        residents.change(1, |extents| extents.extend([extent(0), extent(10)]));
        residents.ensure(1);
        assert_eq!((residents.count(), residents.with_extents_count(), residents.extent_count()), (1, 1, 2));
        residents.change(1, Vec::clear);
        assert!(residents.contains(1) && residents.extents(1).is_empty());
        residents.insert(1, vec![extent(5)]);
        assert_eq!((residents.count(), residents.extent_count(), residents.with_extents_count()), (1, 1, 1));
        assert_eq!(residents.remove(1), [extent(5)]);
        assert_eq!((residents.count(), residents.extent_count(), residents.bytes()), (0, 0, 0));
    }
}
