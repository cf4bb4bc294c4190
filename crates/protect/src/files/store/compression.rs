//! Compresses the chunks of files.

use crate::files::entry::{Chunk, hash};
use bytes::Bytes;

const LEVEL: i32 = 1;
/// A sample has this much from each stride of a large chunk. Photos and videos then cost little time.
const SAMPLE_BYTES: usize = 4 << 10;
const STRIDE_BYTES: usize = 128 << 10;
/// A chunk is compressed only if that saves this fraction.
const GAIN_DIVISOR: usize = 32;

/// `None` if the bytes should be stored as they are.
pub(super) fn compress(bytes: &[u8]) -> Option<Vec<u8>> {
    if bytes.len() > STRIDE_BYTES {
        let samples = bytes.chunks(STRIDE_BYTES).filter_map(|stride| stride.rchunks(SAMPLE_BYTES).next());
        shrink(&Vec::from_iter(samples).concat())?;
    }
    shrink(bytes)
}

fn shrink(bytes: &[u8]) -> Option<Vec<u8>> {
    zstd::bulk::compress(bytes, LEVEL).ok().filter(|frame| frame.len() < bytes.len() - bytes.len() / GAIN_DIVISOR)
}

/// The file's bytes, from stored bytes that match the chunk's ID. `None` if they are not what the catalog says.
pub(super) fn expand(chunk: &Chunk, stored: Bytes) -> Option<Bytes> {
    if !chunk.is_compressed() {
        return Some(stored);
    }
    let bytes = zstd::bulk::decompress(&stored, chunk.bytes as usize).ok()?;
    (hash(&bytes) == chunk.hash).then(|| bytes.into())
}
