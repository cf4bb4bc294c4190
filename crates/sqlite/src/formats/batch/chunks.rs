//! The chunked format of a database image in a snapshot: compressed ranges of pages, each named by its hash, and the
//! indexes that list them (`docs/formats/snapshot.md`).

use crate::formats::record::COMPRESSION_LEVEL;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_base::{Digest, Millis};
pub use highwater_client::snapshot::ChunkId;
use std::io;
use std::ops::Range;

const INDEX_MAGIC: &[u8; 8] = b"HWSQLIDX";
const INDEX_VERSION: u16 = 1;

/// Chunks in one index, which then has 208 KiB.
pub const INDEX_ENTRIES: usize = 4_096;

/// Chunk sizes, each with the largest number of chunks for which it is chosen. All are multiples of every page size,
/// and the second stays below nginx's default body limit.
const SIZES: [(u64, u64); 3] = [(192 << 10, 8_192), (960 << 10, 32_768), (3_840 << 10, 32_768)];

/// Bytes of pages in a chunk of a database that is too large for the usual chunk sizes.
pub const CHUNK_BYTES_MAX: u64 = 15 << 20;

/// An image that is stored as chunks.
///
/// It is copied from a file that checkpoints may be writing. Each page is then of some commit from the image's own up
/// to `consistent_lsn`, and replaying those commits makes the whole consistent.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Chunked {
    /// Bytes of a page.
    pub page_size: u32,
    /// Pages of the database after the image's commit.
    pub pages: u32,
    /// The database checksum after that commit.
    pub checksum: u64,
    /// Pages in each chunk but the last.
    pub chunk_pages: u32,
    /// The first commit that can be restored from the image.
    pub consistent_lsn: u64,
    /// The latest commit time up to that commit.
    pub consistent_time: Option<Millis>,
    /// The chunks that list its chunks, in order.
    pub indexes: Vec<ChunkId>,
}

impl Chunked {
    /// An image of the database after commit `lsn`, with no indexes yet.
    #[must_use]
    pub fn new(lsn: u64, (page_size, pages): (u32, u32), checksum: u64, chunk_pages: u32) -> Self {
        Self {
            page_size,
            pages,
            checksum,
            chunk_pages,
            consistent_lsn: lsn,
            consistent_time: None,
            indexes: Vec::new(),
        }
    }

    /// The number of its chunks of pages.
    #[must_use]
    pub fn count(&self) -> usize {
        self.pages.div_ceil(self.chunk_pages) as usize
    }

    /// The size of the database.
    #[must_use]
    pub fn database_bytes(&self) -> u64 {
        u64::from(self.pages) * u64::from(self.page_size)
    }

    /// Bytes of pages in each chunk but the last.
    #[must_use]
    pub fn chunk_bytes(&self) -> u64 {
        u64::from(self.chunk_pages) * u64::from(self.page_size)
    }

    /// The part of the database file that a chunk holds.
    #[must_use]
    pub fn range(&self, chunk: usize) -> Range<u64> {
        let start = chunk as u64 * self.chunk_bytes();
        start..self.database_bytes().min(start + self.chunk_bytes())
    }

    /// The pages of a chunk, each with its number.
    pub fn pages_of<'a>(&self, chunk: usize, bytes: &'a [u8]) -> impl Iterator<Item = (u32, &'a [u8])> + use<'a> {
        (chunk as u32 * self.chunk_pages + 1..=u32::MAX).zip(bytes.chunks_exact(self.page_size as usize))
    }
}

/// Bytes of pages in each chunk of a database. Never less than `previous`, because a change uploads everything again.
pub(crate) fn chunk_bytes(database_bytes: u64, previous: u64, request_bytes_max: u64) -> u64 {
    let wanted = SIZES.iter().find(|(bytes, count)| database_bytes <= bytes * count);
    let wanted = wanted.map_or(CHUNK_BYTES_MAX, |(bytes, _)| *bytes).max(previous);
    let sizes = SIZES.iter().map(|(bytes, _)| *bytes).chain([CHUNK_BYTES_MAX]);
    let fits = |bytes: &u64| zstd::zstd_safe::compress_bound(*bytes as usize) as u64 <= request_bytes_max;
    sizes.filter(|bytes| *bytes <= wanted).filter(fits).max().unwrap_or(SIZES[0].0)
}

/// An entry of an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chunk {
    /// The hash of its pages, which shows without compressing them that they have not changed.
    pub content: Digest,
    /// Its name on the server.
    pub id: ChunkId,
    /// Its size there.
    pub stored_bytes: u32,
}

impl Chunk {
    /// Compresses pages. Returns their entry and the bytes to store.
    /// # Errors
    /// Those of the compressor.
    pub fn pack(pages: &[u8]) -> io::Result<(Self, Vec<u8>)> {
        let stored = zstd::bulk::compress(pages, COMPRESSION_LEVEL)?;
        Ok((Self { content: Digest::of(pages), id: chunk_id(&stored), stored_bytes: stored.len() as u32 }, stored))
    }

    /// The `length` bytes of pages in `stored`. `None` unless they are this chunk's.
    #[must_use]
    pub fn unpack(&self, stored: &[u8], length: usize) -> Option<Vec<u8>> {
        let pages = zstd::bulk::decompress(stored, length).ok()?;
        (pages.len() == length && Digest::of(&pages) == self.content).then_some(pages)
    }
}

/// The ID of a chunk with these stored bytes.
#[must_use]
pub fn chunk_id(stored: &[u8]) -> ChunkId {
    let mut id = ChunkId::default();
    id.copy_from_slice(&Digest::of(stored).0[..size_of::<ChunkId>()]);
    id
}

/// Encodes up to [`INDEX_ENTRIES`] entries.
#[must_use]
pub fn encode_index(chunks: &[Chunk]) -> Vec<u8> {
    let mut writer = Writer::new();
    writer.raw(INDEX_MAGIC).u16(INDEX_VERSION).u32(chunks.len() as u32);
    for chunk in chunks {
        writer.raw(&chunk.content.0).raw(&chunk.id).u32(chunk.stored_bytes);
    }
    writer.into_vec()
}

/// Decodes an index. Its ID is its checksum, and the caller has compared it.
/// # Errors
/// It is not an index of this version.
pub fn decode_index(bytes: bytes::Bytes) -> Result<Vec<Chunk>, DecodeError> {
    let mut reader = Reader::new(bytes);
    if reader.array::<8>()? != *INDEX_MAGIC {
        return Err(DecodeError::Invalid("index header"));
    }
    let version = reader.u16()?;
    if version != INDEX_VERSION {
        return Err(DecodeError::Version(version));
    }
    let count = reader.u32()? as usize;
    if count > INDEX_ENTRIES {
        return Err(DecodeError::Invalid("index length"));
    }
    let mut chunks = Vec::with_capacity(count);
    for _ in 0..count {
        chunks.push(Chunk { content: Digest(reader.array()?), id: reader.array()?, stored_bytes: reader.u32()? });
    }
    reader.finish()?;
    Ok(chunks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_grow_with_the_database_and_never_shrink() {
        let size = |database_bytes, previous| chunk_bytes(database_bytes, previous, 32 << 20) >> 10;
        assert_eq!(
            [4_096, 1 << 30, 5 << 30, 100 << 30, 1 << 40].map(|bytes| size(bytes, 0)),
            [192, 192, 960, 3_840, 15_360]
        );
        assert_eq!(size(4_096, 960 << 10), 960);
        assert_eq!(chunk_bytes(1 << 40, 0, 1_000_000), 960 << 10);
    }

    #[test]
    fn unpack_rejects_mismatched_pages() {
        let (chunk, stored) = Chunk::pack(&[1; 1_024]).expect("packed");
        assert_eq!(chunk.unpack(&stored, 1_024), Some(vec![1; 1_024]));
        assert_eq!(chunk.unpack(&stored, 512), None);
        assert_eq!(chunk.unpack(&Chunk::pack(&[2; 1_024]).expect("packed").1, 1_024), None);
    }
}
