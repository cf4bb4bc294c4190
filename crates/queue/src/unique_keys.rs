//! The unique keys of one chunk's pending messages.

use crate::hashing::Hash;
use serde::{Deserialize, Serialize};

/// Hashed keys by message index. It is encoded as a map would be, in half a map's memory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct UniqueKeys(Vec<(u16, Hash)>);

impl UniqueKeys {
    fn position(&self, index: usize) -> Result<usize, usize> {
        self.0.binary_search_by_key(&index, |(index, _)| usize::from(*index))
    }

    pub fn get(&self, index: usize) -> Option<Hash> {
        Some(self.0[self.position(index).ok()?].1)
    }

    pub fn set(&mut self, index: usize, key: Option<Hash>) {
        match (self.position(index), key) {
            (Ok(at), Some(key)) => self.0[at].1 = key,
            (Err(at), Some(key)) => self.0.insert(at, (index as u16, key)),
            (Ok(at), None) => {
                self.0.remove(at);
                // A few long-lived messages must not keep the space of their acked neighbors.
                if self.0.len() <= self.0.capacity() / 4 {
                    self.shrink();
                }
            }
            (Err(_), None) => {}
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (usize, &Hash)> {
        self.0.iter().map(|(index, key)| (usize::from(*index), key))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn is_sorted(&self) -> bool {
        self.0.is_sorted_by(|(one, _), (next, _)| one < next)
    }

    pub fn shrink(&mut self) {
        self.0.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_base::wire;
    use std::collections::BTreeMap;

    #[test]
    fn keys_are_encoded_as_a_map_and_free_their_space() {
        let mut keys = UniqueKeys::default();
        let mut map = BTreeMap::new();
        for index in (0..200u16).rev() {
            keys.set(index.into(), Some([index as u8; 16]));
            map.insert(index, [index as u8; 16]);
        }
        assert_eq!(wire::encode(&[], &keys), wire::encode(&[], &map));
        for index in 0..199 {
            keys.set(index, None);
        }
        assert_eq!((keys.get(198), keys.get(199)), (None, Some([199; 16])));
        assert!(keys.0.capacity() < 4);
    }
}
