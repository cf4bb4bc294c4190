//! The hashes by which keys, groups and sources are indexed.

/// The first half of a BLAKE3 hash.
pub(crate) type Hash = [u8; 16];

pub(crate) fn hash(bytes: &[u8]) -> Hash {
    blake3::hash(bytes).as_bytes().as_chunks().0[0]
}

/// A hash as columns of an index.
pub(crate) fn hash_words(hash: &Hash) -> [u64; 2] {
    let number = u128::from_le_bytes(*hash);
    [number as u64, (number >> 64) as u64]
}
