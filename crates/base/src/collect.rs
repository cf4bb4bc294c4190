//! Builds ordered maps from iterators with little generated code.

use std::collections::BTreeMap;

/// Use this for small maps. `BTreeMap::from_iter` sorts, and compiles its own copy of the sort at every call.
pub trait CollectMap<K: Ord, V>: IntoIterator<Item = (K, V)> + Sized {
    /// As `collect`: of equal keys, the last value stays.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord, V, I: IntoIterator<Item = (K, V)>> CollectMap<K, V> for I {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn map_equals_that_of_collect_also_with_repeated_keys() {
        let pairs = [(2, 'a'), (1, 'b'), (2, 'c')];
        assert_eq!(pairs.collect_map(), BTreeMap::from_iter(pairs));
    }
}
