//! The index as of one checkpoint, for any thread to search.

use super::block::{self, BlockHeader, HEADER_BYTES, Identity, Kind};
use super::record::{Image, Record};
use super::scan::{ScanError, damaged};
use super::table::Table;
use bytes::Bytes;
use highwater_disk::File;
use std::path::PathBuf;
use std::sync::Arc;

/// A base and its deltas. The file stays readable while this is held, even after a new base has replaced it.
#[derive(Clone)]
pub(crate) struct View {
    pub identity: Identity,
    pub base_bytes: u64,
    pub path: PathBuf,
    pub file: Arc<dyn File>,
    /// The base, then each delta that has records. Each is sorted by key.
    pub layers: Vec<Arc<Table>>,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("path", &self.path).field("layers", &self.layers.len()).finish_non_exhaustive()
    }
}

impl View {
    /// Changes whenever the contents may have.
    pub fn version(&self) -> (Identity, usize) {
        (self.identity, self.layers.len())
    }

    /// Whether it may hold an object; `false` is certain.
    pub fn may_hold(&self, key: u64) -> bool {
        self.layers
            .iter()
            .rev()
            .find(|layer| layer.candidates(key).next().is_some())
            .is_some_and(|layer| !layer.removes(key))
    }

    /// What it says of these objects, in the order of `keys`. A block that holds several is read once.
    /// # Errors
    /// A corrupt block, or the disk's error.
    pub fn find(&self, keys: &[u64]) -> Result<Vec<Option<Image>>, ScanError> {
        let mut order = Vec::from_iter(keys.iter().copied().zip(0..));
        order.sort_unstable();
        let mut images = vec![None; keys.len()];
        for (layer, table) in self.layers.iter().enumerate() {
            let (mut loaded, mut body) = (None, Bytes::new());
            for (key, index) in &order {
                for number in table.candidates(*key) {
                    if loaded.replace(number) != Some(number) {
                        body = self.block(layer, number)?.0;
                    }
                    Record::apply_all(&body, *key, &mut images[*index])
                        .or_else(|error| damaged(table.place(number).0, error.to_string()))?;
                }
            }
        }
        Ok(images)
    }

    /// The verified body of a block, and whether it is its layer's last.
    pub(super) fn block(&self, layer: usize, number: usize) -> Result<(Bytes, bool), ScanError> {
        let table = &self.layers[layer];
        let (position, length) = table.place(number);
        let mut bytes = vec![0; length as usize];
        if self.file.read_at(&mut bytes, position)? < bytes.len() {
            return damaged(position, "an index block is truncated");
        }
        let header = bytes.first_chunk::<HEADER_BYTES>().map(BlockHeader::decode);
        let Some(Ok(header)) = header else { return damaged(position, "an index block has an invalid header") };
        let kind = if layer == 0 { Kind::Base } else { Kind::Delta };
        if (header.kind, header.identity, header.checkpoint, header.number as usize)
            != (kind, self.identity, table.checkpoint, number)
        {
            return damaged(position, "the block belongs to another position or index");
        }
        let body = Bytes::from(bytes).slice(HEADER_BYTES..);
        if body.len() != header.body_bytes as usize || crc32c::crc32c(&body) != header.body_sum {
            return damaged(position, "checksum mismatch in an index block");
        }
        Ok((body, header.last))
    }
}

// A block is read into memory at once; the table's lengths come from headers that were checked against this.
const _: () = assert!(block::BODY_BYTES_MAX + HEADER_BYTES < u32::MAX as usize);
