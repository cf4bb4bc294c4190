//! One version of a path, and how a file is divided into chunks.

use highwater_client::snapshot::ChunkId;
use std::io;
use std::ops::Range;
use std::sync::Arc;

pub(crate) const CHUNK_BYTES_MAX: u64 = 4 << 20;
/// A file up to this size is stored in the catalog, which is held in memory.
pub(crate) const INLINE_BYTES_MAX: u64 = 256;
/// A shorter last chunk is uploaded again with what follows it.
const TAIL_BYTES_MIN: u64 = 64 << 10;
/// A file that grows in steps of this size keeps a chunk for each, up to this many. Each version lists all its chunks.
const STEP_BYTES_MIN: u64 = 16 << 10;
const STEPS_MAX: u64 = 256;

pub(crate) type Hash = [u8; 16];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Attributes {
    /// Without the file type.
    pub mode: u32,
    pub owner: u32,
    pub group: u32,
    pub modified_ns: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Chunk {
    /// The hash of the stored bytes. It differs from `hash` if they are compressed.
    pub id: ChunkId,
    /// The hash and the length of the file's bytes.
    pub hash: Hash,
    pub bytes: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Content {
    Directory,
    /// A symbolic link, with its target.
    Link(Arc<[u8]>),
    Inline(Arc<[u8]>),
    Chunks(Arc<[Chunk]>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub attributes: Attributes,
    pub content: Content,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Directory,
    Link,
    File,
}

/// What changes with every write to a file, unless the write follows the last within one tick of the clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp {
    pub device: u64,
    pub inode: u64,
    pub bytes: u64,
    pub modified_ns: i64,
    pub changed_ns: i64,
}

impl Attributes {
    pub fn equal_but_for_time(&self, other: &Self) -> bool {
        *self == Self { modified_ns: self.modified_ns, ..*other }
    }
}

impl Stamp {
    /// What a rename leaves unchanged.
    pub fn after_rename(self) -> Self {
        Self { changed_ns: i64::MIN, ..self }
    }

    pub fn changed_ms(&self) -> u64 {
        u64::try_from(self.changed_ns / 1_000_000).unwrap_or(0)
    }
}

/// A local path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stat {
    pub kind: Kind,
    pub attributes: Attributes,
    pub stamp: Stamp,
}

/// The contents of an examined file.
pub(crate) trait Pinned {
    fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>>;
    /// Whether no later write to the file changes what is read.
    fn is_copy(&self) -> bool;
}

impl Pinned for Vec<u8> {
    fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        Ok(self.get(range.start as usize..range.end as usize).ok_or(io::ErrorKind::UnexpectedEof)?.to_vec())
    }

    fn is_copy(&self) -> bool {
        true
    }
}

pub(crate) fn hash(bytes: &[u8]) -> Hash {
    shorten(blake3::hash(bytes))
}

pub(crate) fn shorten(hash: blake3::Hash) -> Hash {
    *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
}

impl Chunk {
    pub fn is_compressed(&self) -> bool {
        self.id != self.hash
    }
}

impl Content {
    pub fn kind(&self) -> Kind {
        match self {
            Self::Directory => Kind::Directory,
            Self::Link(_) => Kind::Link,
            Self::Inline(_) | Self::Chunks(_) => Kind::File,
        }
    }

    pub fn chunks(&self) -> &[Chunk] {
        if let Self::Chunks(chunks) = self { chunks } else { &[] }
    }

    /// The length of a file.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Inline(bytes) => bytes.len() as u64,
            _ => self.chunks().iter().map(|chunk| u64::from(chunk.bytes)).sum(),
        }
    }
}

/// Where each chunk is in its file.
pub(crate) fn ranges(chunks: &[Chunk]) -> impl Iterator<Item = Range<u64>> {
    chunks.iter().scan(0, |end, chunk| {
        let start = *end;
        *end += u64::from(chunk.bytes);
        Some(start..*end)
    })
}

/// Divides a file where its previous version was divided, so that unchanged chunks need no upload.
///
/// An upload that is arriving crosses the link once. In a file that grows slowly or for long, a tail joins the chunk
/// before it once it is half as long. So a log has few chunks, and each of its bytes is uploaded only a few times.
pub(crate) fn divide(previous: &[Chunk], file_bytes: u64) -> Vec<Range<u64>> {
    let mut kept = Vec::from_iter(ranges(previous).take_while(|range| range.end <= file_bytes));
    let new_bytes = file_bytes - kept.last().map_or(0, |last| last.end);
    let is_arriving = new_bytes >= STEP_BYTES_MIN && (kept.len() as u64) < STEPS_MAX + file_bytes / CHUNK_BYTES_MAX;
    while let Some(last) = kept.last() {
        let (last_bytes, tail_bytes) = (last.end - last.start, file_bytes - last.end);
        let joined_bytes_max = if is_arriving { STEP_BYTES_MIN - 1 } else { (2 * tail_bytes).max(TAIL_BYTES_MIN) };
        let has_joined_enough = tail_bytes - new_bytes >= CHUNK_BYTES_MAX;
        if tail_bytes == 0 || last_bytes == CHUNK_BYTES_MAX || last_bytes > joined_bytes_max || has_joined_enough {
            break;
        }
        kept.pop();
    }
    let starts = (kept.last().map_or(0, |last| last.end)..file_bytes).step_by(CHUNK_BYTES_MAX as usize);
    kept.extend(starts.map(|start| start..file_bytes.min(start + CHUNK_BYTES_MAX)));
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_growing_file_keeps_few_chunks_and_uploads_little() {
        assert!(grow(2_000, 10_000, 8) < 12 * 20_000_000);
        assert_eq!(grow(100, 200_000, STEPS_MAX), 20_000_000);
        assert!(grow(2_000, 50_000, STEPS_MAX + 8) < 3 * 100_000_000);
    }

    /// Returns the bytes that are uploaded.
    fn grow(steps: u64, step_bytes: u64, extra_chunks_max: u64) -> u64 {
        let mut chunks = Vec::new();
        let mut uploaded = 0;
        for file_bytes in (1..=steps).map(|step| step * step_bytes) {
            let before = Vec::from_iter(ranges(&chunks));
            let after = divide(&chunks, file_bytes);
            uploaded += after.iter().filter(|it| !before.contains(it)).map(|it| it.end - it.start).sum::<u64>();
            chunks = after
                .iter()
                .map(|it| Chunk { id: [0; 16], hash: [0; 16], bytes: (it.end - it.start) as u32 })
                .collect();
            assert_eq!(Vec::from_iter(ranges(&chunks)), after);
            assert_eq!(after.last().unwrap().end, file_bytes);
            assert_eq!(divide(&chunks, file_bytes), after);
            assert!(chunks.len() as u64 <= file_bytes / CHUNK_BYTES_MAX + extra_chunks_max);
        }
        uploaded
    }
}
