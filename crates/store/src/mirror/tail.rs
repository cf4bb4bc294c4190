//! Keeps the last small writes to a mirror's active data file in memory, and decides when they are merged.
//!
//! A *batch* is what one update writes to that file. Until it is merged, it lengthens every later index, and every list
//! of the file's ranges in a bucket. A merge writes the live bytes of the last batches again in their place, with one
//! extent for each object. It is due once those batches have cost as much as it would.

use crate::data::{BLOCK_PAYLOAD_BYTES, encode_block, run_bytes};
use crate::extent::FileExtent;

/// What a batch adds to each later list of ranges.
const BATCH_COST_BYTES: u64 = 56;
/// What each of its blocks adds to each later index, after compression.
const BLOCK_COST_BYTES: u64 = 8;
/// A merge that the number of batches forces leaves out first batches that have at least this share of its bytes.
const LARGE_SHARE: u64 = 4;

/// Limits on the batches that a mirror keeps for merging. The default keeps none.
#[derive(Debug, Clone, Copy, Default)]
pub struct TailLimits {
    /// A batch of this size is never merged, and neither are those before it.
    pub batch_bytes: u64,
    /// This many batches are merged whatever that costs.
    pub batches: usize,
}

pub(super) struct Block {
    pub key: u64,
    pub position: u64,
    pub payload: Vec<u8>,
}

struct Batch {
    /// Where it begins. The first batch of a file includes the header.
    position: u64,
    blocks: Vec<Block>,
    /// What the later batches have cost since this one was written.
    spent_bytes: u64,
}

#[derive(Default)]
pub(super) struct Tail {
    limits: TailLimits,
    file: u32,
    /// The end of the last batch, and so of the file.
    end: u64,
    batches: Vec<Batch>,
    /// Where the running update's batch begins, once it has written to `file`.
    open: Option<u64>,
}

impl Tail {
    pub fn begin_update(&mut self, limits: TailLimits) {
        self.limits = limits;
        self.open = None;
    }

    /// Notes a block. `from` is its position, or 0 if the file was created for it.
    pub fn push(&mut self, file: u32, from: u64, (key, position, payload): (u64, u64, &[u8])) {
        if (file, from) != (self.file, self.end) {
            *self = Self { limits: self.limits, file, ..Self::default() };
        }
        self.end = position + run_bytes(payload.len() as u64);
        if self.open.is_none() {
            self.batches.push(Batch { position: from, blocks: Vec::new(), spent_bytes: 0 });
        }
        if self.end - *self.open.get_or_insert(from) >= self.limits.batch_bytes {
            self.batches.clear();
        } else if let Some(batch) = self.batches.last_mut() {
            batch.blocks.push(Block { key, position, payload: payload.to_vec() });
        }
    }

    /// Whether a later merge can include this extent.
    pub fn holds(&self, extent: &FileExtent) -> bool {
        let is_after = |first: &Batch| first.position <= extent.position.into();
        extent.file == self.file && self.batches.first().is_some_and(is_after)
    }

    /// Ends an update. Returns the file and the position from which it is to be merged now, if any.
    pub fn end_update(&mut self) -> Option<(u32, u64)> {
        self.open.take()?;
        let mut later_cost_bytes = 0;
        for batch in self.batches.iter_mut().rev() {
            batch.spent_bytes += later_cost_bytes;
            later_cost_bytes += BATCH_COST_BYTES + BLOCK_COST_BYTES * batch.blocks.len() as u64;
        }
        let merged_bytes = |batch: &Batch| self.end - batch.position;
        let mut first = self.batches.iter().find(|batch| batch.spent_bytes >= merged_bytes(batch));
        if first.is_none() && self.batches.len() >= self.limits.batches.max(2) {
            let is_small =
                |pair: &&[Batch]| LARGE_SHARE * (pair[1].position - pair[0].position) < merged_bytes(&pair[0]);
            first = self.batches.windows(2).find(is_small).unwrap_or(&self.batches).first();
        }
        Some((self.file, first?.position))
    }

    /// The blocks from a position on, in the order of the file.
    pub fn blocks_from(&self, position: u64) -> impl Iterator<Item = &Block> {
        self.batches.iter().filter(move |batch| batch.position >= position).flat_map(|batch| &batch.blocks)
    }

    /// Replaces the batches from the merge's position on with its result.
    pub fn replace(&mut self, merge: Merge) {
        self.batches.retain(|batch| batch.position < merge.position);
        self.end = merge.position + merge.bytes.len() as u64;
        self.batches.push(Batch { position: merge.position, blocks: merge.blocks, spent_bytes: 0 });
        if merge.bytes.len() as u64 >= self.limits.batch_bytes {
            self.batches.clear();
        }
    }
}

/// The new end of a file, from `position` on.
pub(super) struct Merge {
    pub file: u32,
    pub position: u64,
    pub bytes: Vec<u8>,
    pub blocks: Vec<Block>,
}

impl Merge {
    /// Adds those of an object's extents that the merge replaces, and returns all of its extents as they are afterwards.
    /// `old_blocks` are the replaced blocks, in the order of the file.
    pub fn add_object(&mut self, key: u64, extents: &[FileExtent], old_blocks: &[&Block]) -> Vec<FileExtent> {
        let (file, from) = (self.file, self.position);
        let is_replaced = |extent: &FileExtent| extent.file == file && u64::from(extent.position) >= from;
        let mut result = Vec::new();
        for joined in extents.chunk_by(|one, next| is_replaced(one) && is_replaced(next) && one.end() == next.start) {
            if !is_replaced(&joined[0]) {
                result.extend(joined);
                continue;
            }
            let payload = Vec::from_iter(joined.iter().flat_map(|extent| payload_of(key, extent, old_blocks)));
            result.push(self.add_run(key, joined[0].start, &payload.concat()));
        }
        result
    }

    fn add_run(&mut self, key: u64, start: u64, payload: &[u8]) -> FileExtent {
        let position = (self.position + self.bytes.len() as u64) as u32;
        for (block_start, chunk) in (start..).step_by(BLOCK_PAYLOAD_BYTES).zip(payload.chunks(BLOCK_PAYLOAD_BYTES)) {
            self.blocks.push(Block { key, position: self.position + self.bytes.len() as u64, payload: chunk.to_vec() });
            encode_block(&mut self.bytes, self.file, key, block_start, chunk);
        }
        FileExtent { start, length: payload.len() as u32, file: self.file, position }
    }
}

fn payload_of<'a>(key: u64, extent: &FileExtent, blocks: &[&'a Block]) -> Vec<&'a [u8]> {
    let first = blocks.partition_point(|block| block.position < extent.position.into());
    let own = &blocks[first..][..(extent.length as usize).div_ceil(BLOCK_PAYLOAD_BYTES)];
    let bytes: usize = own.iter().map(|block| block.payload.len()).sum();
    // The merged blocks get new checksums, so no later check would notice other bytes.
    let is_same_run = own[0].position == u64::from(extent.position) && own.iter().all(|block| block.key == key);
    assert!(is_same_run && bytes == extent.length as usize, "an extent in the tail consists of its blocks there");
    own.iter().map(|block| &block.payload[..]).collect()
}
