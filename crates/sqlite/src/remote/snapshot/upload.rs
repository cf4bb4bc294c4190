//! Verifies and uploads a snapshot of whole images, for a server that does not store chunks.

use crate::formats::batch::manifest::{MANIFEST_BYTES, Manifest};
use crate::formats::record::{Decoder, Event, page_hash};
use crate::local::bind::BindError;
use crate::remote::replicator::StreamError;
use crate::remote::restore::source::Source;
use highwater_base::{Digest, limits};
use highwater_client::snapshot::{CONTENT_TYPE, Content};
use highwater_disk::File;
use std::io;

/// Below nginx's default body limit, and large enough for 1 GiB in the 4,096 parts that a snapshot may have.
const PART_BYTES: u64 = 1_000_000;

fn request_bytes_max(source: &Source<'_>) -> u64 {
    source.snapshot.head.request_bytes_max.unwrap_or(u64::MAX).clamp(4 << 10, limits::REQUEST_BYTES_MAX)
}

/// A server that takes no parts needs the snapshot in one request.
pub(super) fn bytes_max(source: &Source<'_>) -> u64 {
    source.snapshot.bytes_max.unwrap_or_else(|| request_bytes_max(source))
}

/// Publishing deletes the previous snapshot, so the very bytes that the digest covers are verified first.
pub(super) fn upload(
    source: &Source<'_>,
    manifest: &Manifest,
    file: &dyn File,
    last_check: impl FnOnce() -> Result<(), StreamError>,
) -> Result<(), StreamError> {
    let remote = source.remote;
    let snapshots = source.snapshots();
    let offset = manifest.images[0].boundary.offset;
    let length = manifest.images[manifest.images.len() - 1].bytes.end;
    let part_bytes = source.snapshot.bytes_max.map_or(length, |_| PART_BYTES.min(request_bytes_max(source)));
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(CONTENT_TYPE.len() as u64).to_le_bytes()).update(CONTENT_TYPE.as_bytes());
    let mut verifier = Verifier::new(length - MANIFEST_BYTES as u64).map_err(BindError::Io)?;
    let mut part = manifest.encode();
    let mut ids = Vec::new();
    for at in (0..length).step_by(part_bytes as usize) {
        part.resize(part_bytes.min(length - at) as usize, 0);
        let skip = if at == 0 { MANIFEST_BYTES } else { 0 };
        file.read_exact_at(&mut part[skip..], at + skip as u64)
            .and_then(|()| verifier.push(&part[skip..]))
            .map_err(BindError::Io)?;
        hasher.update(&part);
        if length > part_bytes {
            ids.push(source.change(|snapshots| snapshots.stage(offset, &part))?);
        }
    }
    // An owner on another machine may have moved retention past our older image.
    if remote.request(|| snapshots.head())?.offset != source.snapshot.offset {
        return Err(StreamError::Replaced { url: remote.url() });
    }
    last_check()?;
    let content = if ids.is_empty() { Content::Body(&part) } else { Content::Parts(&ids) };
    source.change(|snapshots| snapshots.publish(offset, Digest(hasher.finalize().into()), content)).map(drop)
}

/// Decodes images as a restore would, and checks each against its database checksum.
pub(super) struct Verifier {
    decoder: Decoder,
    checksum: u64,
    bytes_left: u64,
}

impl Verifier {
    pub fn new(bytes: u64) -> io::Result<Self> {
        Ok(Self { decoder: Decoder::new()?, checksum: 0, bytes_left: bytes })
    }

    pub fn push(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let corrupt = || Err(io::Error::new(io::ErrorKind::InvalidData, "a snapshot image fails its checksum"));
        self.bytes_left = self.bytes_left.saturating_sub(bytes.len() as u64);
        while let Some(event) = self.decoder.next(&mut bytes)? {
            match event {
                Event::Begin(_) => self.checksum = 0,
                Event::Pages { numbers, images } => {
                    let pages = numbers.iter().zip(images.chunks_exact(images.len() / numbers.len()));
                    for (number, page) in pages {
                        self.checksum ^= page_hash(*number, page);
                    }
                }
                Event::Commit { checksum, .. } if checksum != self.checksum => return corrupt(),
                Event::Commit { .. } => {}
            }
        }
        if self.bytes_left == 0 && !self.decoder.at_boundary() { corrupt() } else { Ok(()) }
    }
}
