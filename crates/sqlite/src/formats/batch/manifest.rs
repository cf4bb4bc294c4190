//! The manifest at the start of a database snapshot. It lists the snapshot's *images*, each a full copy of the database
//! at one commit (`docs/formats/snapshot.md`).

use super::chunks::{CHUNK_BYTES_MAX, Chunked, INDEX_ENTRIES};
use super::stream::{Boundary, Until};
use crate::formats::record::is_page_size;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_base::{Millis, Offset};
use std::ops::Range;

const MAGIC: &[u8; 8] = b"HWSQLSNP";
/// The images are records that follow the manifest.
const VERSION_RECORDS: u16 = 1;
/// The images are stored as chunks.
const VERSION_CHUNKS: u16 = 2;
const RECORD_IMAGES_MAX: u8 = 2;

/// Images in a manifest of version 2.
pub(crate) const CHUNKED_IMAGES_MAX: u8 = 8;

/// Bytes of a manifest of version 1.
pub const MANIFEST_BYTES: usize = 256;

/// The whole database after one commit.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Image {
    /// Where the stream continues.
    pub boundary: Boundary,
    /// The position of its commit record in the snapshot. For chunks, from 0 to their stored size.
    pub bytes: Range<u64>,
    /// Its chunks, unless it is a record.
    pub chunked: Option<Chunked>,
}

impl Image {
    /// The number and time of the first commit that can be restored from it, and the stream offset at which the replay
    /// starts.
    pub(crate) fn restorable(&self) -> Boundary {
        match &self.chunked {
            Some(chunked) => Boundary { lsn: chunked.consistent_lsn, time: chunked.consistent_time, ..self.boundary },
            None => self.boundary,
        }
    }

    /// Whether a read up to `until` can start from it.
    pub(crate) fn fits(&self, until: Until) -> bool {
        let first = self.restorable();
        first.lsn <= until.lsn && first.time <= Some(until.time)
    }
}

/// What a snapshot holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Manifest {
    /// The point-in-time window, which a restored database inherits.
    pub retention_ms: Option<u64>,
    /// The first commit time in the window, if known. Nothing more expires before it does.
    pub window_start: Option<Millis>,
    /// The latest image, then older ones. Either all are chunked or none.
    pub images: Vec<Image>,
}

impl Manifest {
    /// Whether it has version 2. A branch's manifest may have no image.
    pub(crate) fn is_chunked(&self) -> bool {
        self.images.iter().all(|image| image.chunked.is_some())
    }

    /// Whether these are the first bytes of a snapshot that only a later release can read.
    pub(crate) fn is_later_version(bytes: &[u8]) -> bool {
        version(bytes).is_some_and(|version| version > VERSION_CHUNKS)
    }

    /// The manifest's bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.raw(MAGIC).u16(if self.is_chunked() { VERSION_CHUNKS } else { VERSION_RECORDS });
        writer.u64(self.retention_ms.unwrap_or(u64::MAX)).u64(put_time(self.window_start)).u8(self.images.len() as u8);
        for Image { boundary: at, bytes, chunked } in &self.images {
            writer.u64(at.offset.0).u32(at.skip).u64(at.epoch).u64(at.lsn).u64(put_time(at.time));
            writer.u64(bytes.start).u64(bytes.end);
            if let Some(chunked) = chunked {
                writer.u32(chunked.page_size).u32(chunked.pages).u64(chunked.checksum).u32(chunked.chunk_pages);
                writer.u64(chunked.consistent_lsn).u64(put_time(chunked.consistent_time));
                writer.raw(chunked.indexes.as_flattened());
            }
        }
        let mut bytes = writer.into_vec();
        if !self.is_chunked() {
            bytes.resize(MANIFEST_BYTES - 4, 0);
        }
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Reads the first bytes of a snapshot of version 1, or a whole one of version 2.
    /// # Errors
    /// They are corrupt, of another version, or not a manifest.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (manifest, counts) = match version(bytes) {
            Some(VERSION_RECORDS) => (bytes.get(..MANIFEST_BYTES), 1..=RECORD_IMAGES_MAX),
            Some(VERSION_CHUNKS) => (Some(bytes), 0..=CHUNKED_IMAGES_MAX),
            Some(_) => return Err(DecodeError::Invalid("snapshot version")),
            None => return Err(DecodeError::Invalid("snapshot header")),
        };
        let (body, checksum) = manifest.and_then(<[u8]>::split_last_chunk).ok_or(DecodeError::Short)?;
        require(*checksum == crc32c::crc32c(body).to_le_bytes(), "snapshot checksum")?;
        let mut reader = Reader::new(Bytes::copy_from_slice(body));
        reader.array::<8>()?;
        let is_chunked = reader.u16()? == VERSION_CHUNKS;
        let retention_ms = Some(reader.u64()?).filter(|ms| *ms != u64::MAX);
        let window_start = take_time(&mut reader)?;
        let count = reader.u8()?;
        require(counts.contains(&count), "image count")?;
        let images = (0..count).map(|_| take_image(&mut reader, is_chunked)).collect::<Result<_, _>>()?;
        if is_chunked {
            reader.finish()?;
        }
        Ok(Self { retention_ms, window_start, images })
    }
}

fn version(bytes: &[u8]) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.strip_prefix(MAGIC)?.first_chunk()?))
}

fn require(holds: bool, what: &'static str) -> Result<(), DecodeError> {
    holds.then_some(()).ok_or(DecodeError::Invalid(what))
}

fn put_time(time: Option<Millis>) -> u64 {
    time.map_or(0, |time| time.0)
}

fn take_time(reader: &mut Reader) -> Result<Option<Millis>, DecodeError> {
    Ok(Some(reader.u64()?).filter(|ms| *ms != 0).map(Millis))
}

fn take_image(reader: &mut Reader, is_chunked: bool) -> Result<Image, DecodeError> {
    let boundary = Boundary {
        offset: Offset(reader.u64()?),
        skip: reader.u32()?,
        epoch: reader.u64()?,
        lsn: reader.u64()?,
        time: take_time(reader)?,
    };
    let bytes = reader.u64()?..reader.u64()?;
    require((1..u64::MAX).contains(&boundary.lsn) && !bytes.is_empty(), "image")?;
    let chunked = if is_chunked { Some(take_chunked(reader, boundary.lsn)?) } else { None };
    Ok(Image { boundary, bytes, chunked })
}

fn take_chunked(reader: &mut Reader, lsn: u64) -> Result<Chunked, DecodeError> {
    let mut chunked = Chunked {
        page_size: reader.u32()?,
        pages: reader.u32()?,
        checksum: reader.u64()?,
        chunk_pages: reader.u32()?,
        consistent_lsn: reader.u64()?,
        consistent_time: take_time(reader)?,
        indexes: Vec::new(),
    };
    require(is_page_size(chunked.page_size) && chunked.pages > 0, "database size")?;
    require((1..=CHUNK_BYTES_MAX).contains(&chunked.chunk_bytes()), "chunk size")?;
    require((lsn..u64::MAX).contains(&chunked.consistent_lsn), "consistent commit")?;
    for _ in 0..chunked.count().div_ceil(INDEX_ENTRIES) {
        chunked.indexes.push(reader.array()?);
    }
    Ok(chunked)
}
