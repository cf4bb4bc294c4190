//! The size settings and limits of a store.

use crate::cold::ColdStore;
use crate::data::FILE_BYTES_MAX;

/// The sizes and limits of one store.
#[derive(Debug, Clone)]
pub struct Options {
    /// Bytes of a data file, from 128 KiB to 64 MiB. Smaller files are for tests.
    pub file_bytes_max: u32,
    /// The index's base (its full listing) is not rewritten while the deltas appended to it total fewer bytes than
    /// this.
    pub index_delta_bytes_min: u64,
    /// It is always rewritten once they exceed this. Between the two limits, deltas may grow as large as the base.
    pub index_delta_bytes_max: u64,
    /// Bytes of an index block, which a lookup reads whole. Blocks of small records end earlier.
    pub index_block_bytes: u32,
    /// Data files that are kept open for reads. With 16 groups on a node, 16 each are 256 of the 1,024 descriptors that a
    /// process may have by default.
    pub handles_max: usize,
    /// The same for the store of a spool, of which a node may have a thousand.
    pub spool_handles_max: usize,
    /// The object store that old data files are offloaded to.
    pub cold: Option<ColdStore>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            file_bytes_max: FILE_BYTES_MAX,
            index_delta_bytes_min: 1 << 20,
            index_delta_bytes_max: 1 << 30,
            index_block_bytes: 8 << 10,
            handles_max: 16,
            spool_handles_max: 16,
            cold: None,
        }
    }
}
