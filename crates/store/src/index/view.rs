//! A read-only snapshot of the index as of one checkpoint, in which any thread can look up objects by key.

use super::block::{self, BlockHeader, HEADER_BYTES, Identity, Kind};
use super::record::{ObjectEntry, Record};
use super::scan::{ScanError, corrupt};
use super::table::Table;
use bytes::Bytes;
use highwater_disk::File;
use std::path::PathBuf;
use std::sync::Arc;

/// A base (the listing of all objects) and its deltas (the changes of later checkpoints). The file stays readable while
/// this is held, even after a new base has replaced it.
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
        // Oldest first, because most objects are in the base.
        let removed = self.layers.iter().rposition(|layer| layer.removes(key));
        self.layers[removed.map_or(0, |layer| layer + 1)..].iter().any(|layer| layer.candidates(key).next().is_some())
    }

    /// Looks up objects, in the order of `keys`. A block that holds several is read once.
    /// # Errors
    /// A corrupt block, or an I/O error.
    pub fn find(&self, keys: &[u64]) -> Result<Vec<Option<ObjectEntry>>, ScanError> {
        let mut order = Vec::from_iter(keys.iter().copied().zip(0..));
        order.sort_unstable();
        let mut found = Vec::with_capacity(keys.len());
        let mut block = Vec::new();
        // Newest first, so that the search for a key can end at a record that replaces all earlier ones.
        for (layer, table) in self.layers.iter().enumerate().rev() {
            let mut loaded = None;
            let mut unfinished = 0;
            for at in 0..order.len() {
                let ((key, index), mut complete) = (order[at], false);
                for number in table.candidates(key) {
                    if loaded.replace(number) != Some(number) {
                        self.read_block(layer, number, &mut block)?;
                    }
                    let position = table.block_span(number).0;
                    let keep = |record: Record| {
                        complete |= record.replaces_all();
                        found.push((layer, position, index, record));
                    };
                    Record::find_all(&block[HEADER_BYTES..], key, keep)
                        .or_else(|error| corrupt(position, error.to_string()))?;
                }
                order[unfinished] = order[at];
                unfinished += usize::from(!complete);
            }
            order.truncate(unfinished);
        }
        // Stable, because the records of one layer are in order.
        found.sort_by_key(|(layer, ..)| *layer);
        let mut entries = vec![None; keys.len()];
        for (_, position, index, record) in found {
            record.apply(&mut entries[index]).or_else(|error| corrupt(position, error.to_string()))?;
        }
        Ok(entries)
    }

    /// The verified body of a block, and whether it is its layer's last.
    pub(super) fn block(&self, layer: usize, number: usize) -> Result<(Bytes, bool), ScanError> {
        let mut bytes = Vec::new();
        let last = self.read_block(layer, number, &mut bytes)?;
        Ok((Bytes::from(bytes).slice(HEADER_BYTES..), last))
    }

    /// Reads and verifies a block with its header, into a reused buffer.
    fn read_block(&self, layer: usize, number: usize, bytes: &mut Vec<u8>) -> Result<bool, ScanError> {
        let table = &self.layers[layer];
        let (position, length) = table.block_span(number);
        bytes.resize(length as usize, 0);
        if self.file.read_at(bytes, position)? < bytes.len() {
            return corrupt(position, "an index block is truncated");
        }
        let header = bytes.first_chunk::<HEADER_BYTES>().map(BlockHeader::decode);
        let Some(Ok(header)) = header else { return corrupt(position, "an index block has an invalid header") };
        let kind = if layer == 0 { Kind::Base } else { Kind::Delta };
        if (header.kind, header.identity, header.checkpoint, header.number as usize)
            != (kind, self.identity, table.checkpoint, number)
        {
            return corrupt(position, "the block belongs to another position or index");
        }
        let body = &bytes[HEADER_BYTES..];
        if body.len() != header.body_bytes as usize || crc32c::crc32c(body) != header.body_sum {
            return corrupt(position, "checksum mismatch in an index block");
        }
        Ok(header.last)
    }
}

// A block is read into memory at once; the table's lengths come from headers that were checked against this.
const _: () = assert!(block::BODY_BYTES_MAX + HEADER_BYTES < u32::MAX as usize);
