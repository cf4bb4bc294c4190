//! The start of a database snapshot, which lists its images (`docs/formats/snapshot.md`).

use super::stream::{Boundary, Until};
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_base::{Millis, Offset};
use std::ops::Range;

const MAGIC: &[u8; 8] = b"HWSQLSNP";
const VERSION: u16 = 1;
const IMAGES_MAX: u8 = 2;

/// Bytes of a manifest.
pub const MANIFEST_BYTES: usize = 256;

/// The whole database after one commit, as a commit record.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Image {
    /// Where the stream continues.
    pub boundary: Boundary,
    /// The record's position in the snapshot.
    pub bytes: Range<u64>,
}

impl Image {
    /// Whether a read up to `until` can start from it.
    pub(crate) fn fits(&self, until: Until) -> bool {
        self.boundary.lsn <= until.lsn && self.boundary.time <= Some(until.time)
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
    /// The latest image, then the one at the start of the window if that differs.
    pub images: Vec<Image>,
}

impl Manifest {
    /// The manifest's bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::new();
        let time = |time: Option<Millis>| time.map_or(0, |time| time.0);
        writer
            .raw(MAGIC)
            .u16(VERSION)
            .u64(self.retention_ms.unwrap_or(u64::MAX))
            .u64(time(self.window_start))
            .u8(self.images.len() as u8);
        for Image { boundary: at, bytes } in &self.images {
            writer
                .u64(at.offset.0)
                .u32(at.skip)
                .u64(at.epoch)
                .u64(at.lsn)
                .u64(time(at.time))
                .u64(bytes.start)
                .u64(bytes.end);
        }
        let mut bytes = writer.into_vec();
        bytes.resize(MANIFEST_BYTES - 4, 0);
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Reads the first bytes of a snapshot.
    /// # Errors
    /// They are corrupt, of another version, or not a manifest.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let require = |holds: bool, what| holds.then_some(()).ok_or(DecodeError::Invalid(what));
        require(bytes.len() >= MANIFEST_BYTES && bytes.starts_with(MAGIC), "snapshot header")?;
        let (body, checksum) = bytes[..MANIFEST_BYTES].split_at(MANIFEST_BYTES - 4);
        require(checksum == crc32c::crc32c(body).to_le_bytes(), "snapshot checksum")?;
        let mut reader = Reader::new(Bytes::copy_from_slice(&body[MAGIC.len()..]));
        require(reader.u16()? == VERSION, "snapshot version")?;
        let time = |ms: u64| (ms != 0).then_some(Millis(ms));
        let retention_ms = Some(reader.u64()?).filter(|ms| *ms != u64::MAX);
        let window_start = time(reader.u64()?);
        let count = reader.u8()?;
        require((1..=IMAGES_MAX).contains(&count), "image count")?;
        let image = |_| {
            let boundary = Boundary {
                offset: Offset(reader.u64()?),
                skip: reader.u32()?,
                epoch: reader.u64()?,
                lsn: reader.u64()?,
                time: time(reader.u64()?),
            };
            let bytes = reader.u64()?..reader.u64()?;
            require((1..u64::MAX).contains(&boundary.lsn) && !bytes.is_empty(), "image")
                .map(|()| Image { boundary, bytes })
        };
        Ok(Self { retention_ms, window_start, images: (0..count).map(image).collect::<Result<_, _>>()? })
    }
}
