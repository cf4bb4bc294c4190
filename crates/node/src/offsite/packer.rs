//! Writes the bytes that the bucket lacks into packs.

use super::bucket::{Bucket, pack_name};
use super::cipher::Salt;
use super::error::Error;
use super::manifest::{Files, PackId, Part, Range, length};
use crate::api::offsite::History;
use bytes::Bytes;
use highwater_base::{Digest, wire};
use std::collections::BTreeSet;

/// How the data is divided. Tests use small values.
#[derive(Debug, Clone, Copy)]
pub struct Sizes {
    /// A pack is uploaded before it would exceed this. A range holds a quarter of it at most.
    pub pack_bytes: usize,
    /// This many small ranges at the end of a file are uploaded again as one.
    pub merged_ranges: usize,
    /// A partition with more full files than this lists them in pages, of sixteen times as many on average.
    pub inline_files: usize,
}

impl Default for Sizes {
    fn default() -> Self {
        Self { pack_bytes: 16 << 20, merged_ranges: 16, inline_files: 4 }
    }
}

/// Reads exactly the bytes at an offset and a length.
pub(super) type Read<'a> = &'a dyn Fn(u64, u64) -> Result<Bytes, Error>;

pub(super) struct Packer {
    bucket: Bucket,
    history: History,
    sizes: Sizes,
    /// The pack being filled.
    id: PackId,
    buffer: Vec<u8>,
    /// Packs that are not in the bucket. No new manifest may name them.
    pub lost: BTreeSet<PackId>,
    /// Packs that are mostly unused. Their ranges move, so that they can be deleted.
    pub sparse: BTreeSet<PackId>,
}

impl Packer {
    pub fn new(bucket: Bucket, history: History, sizes: Sizes, seed: Salt) -> Self {
        Self { bucket, history, sizes, id: seed, buffer: Vec::new(), lost: BTreeSet::new(), sparse: BTreeSet::new() }
    }

    /// Drops what a failed round left. Fresh entropy keeps a resumed snapshot of a machine from repeating pack names.
    pub fn reset(&mut self, seed: Salt) {
        if !std::mem::take(&mut self.buffer).is_empty() {
            self.lost.insert(self.id);
        }
        self.id = seed;
    }

    pub fn must_move(&self, pack: &PackId) -> bool {
        self.lost.contains(pack) || self.sparse.contains(pack)
    }

    fn add(&mut self, plain: &[u8]) -> Result<Range, Error> {
        if self.buffer.len() + plain.len() > self.sizes.pack_bytes {
            self.flush()?;
        }
        // Growing a large buffer would hold two copies of it.
        if self.buffer.len() + plain.len() > self.sizes.pack_bytes / 16 {
            let capacity = self.sizes.pack_bytes + self.bucket.cipher.tag_bytes();
            self.buffer.reserve_exact(capacity.saturating_sub(self.buffer.len()));
        }
        let offset = self.buffer.len() as u32;
        self.bucket.cipher.append(&self.id, "", plain, &mut self.buffer);
        Ok(Range { pack: self.id, offset, bytes: plain.len() as u32, digest: Digest::of(plain) })
    }

    pub fn flush(&mut self) -> Result<(), Error> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let id = self.id;
        self.id = u128::from_be_bytes(id).wrapping_add(1).to_be_bytes();
        let written = self.bucket.put(&pack_name(self.history, id), std::mem::take(&mut self.buffer).into());
        if written.is_err() {
            self.lost.insert(id);
        }
        written
    }

    /// Extends `ranges`, which hold the start of a file, to its first `bytes`. After an error they are still a start.
    pub fn extend(&mut self, ranges: &mut Vec<Range>, bytes: u64, read: Read<'_>) -> Result<(), Error> {
        if length(ranges) < bytes {
            let from = self.merge_start(ranges);
            // Bytes that have changed on the disk are corrupt there, so the bucket's stay.
            if matching(ranges, from, bytes, read)? == ranges.len() {
                ranges.truncate(from);
            }
        }
        let range_bytes = (self.sizes.pack_bytes / 4 - self.bucket.cipher.tag_bytes()) as u64;
        for offset in (length(ranges)..bytes).step_by(range_bytes as usize) {
            ranges.push(self.add(&read(offset, range_bytes.min(bytes - offset))?)?);
        }
        Ok(())
    }

    /// Where the small ranges begin that are merged now. With two size classes, a byte is uploaded about three times
    /// at most.
    fn merge_start(&self, ranges: &[Range]) -> usize {
        let Sizes { pack_bytes, merged_ranges, .. } = self.sizes;
        for (bytes_max, count_max) in [(pack_bytes / 32, 2 * merged_ranges), (pack_bytes / 256, merged_ranges)] {
            let count = ranges.iter().rev().take_while(|range| (range.bytes as usize) < bytes_max).count();
            if count >= count_max {
                return ranges.len() - count;
            }
        }
        ranges.len()
    }

    /// Uploads the ranges of lost and sparse packs again. Returns the index of a lost one whose bytes have changed.
    pub fn relocate(&mut self, ranges: &mut [Range], read: Read<'_>) -> Result<Option<usize>, Error> {
        let mut offset = 0;
        for (index, range) in ranges.iter_mut().enumerate() {
            if self.must_move(&range.pack) {
                let plain = read(offset, range.bytes.into())?;
                if Digest::of(&plain) == range.digest {
                    *range = self.add(&plain)?;
                } else if self.lost.contains(&range.pack) {
                    return Ok(Some(index));
                }
            }
            offset += u64::from(range.bytes);
        }
        Ok(None)
    }

    /// Lists a partition's files, and reuses those of the `earlier` pages that are unchanged.
    pub fn part(&mut self, mut files: Files, earlier: &[Range]) -> Result<Part, Error> {
        let growing = files.keys().rfind(|path| path.contains("/data-")).cloned();
        let is_full =
            |path: &String| (path.contains("/data-") || path.contains("/blobs/")) && Some(path) != growing.as_ref();
        let mut pages = Vec::new();
        if files.keys().filter(|path| is_full(path)).count() > self.sizes.inline_files {
            let full = Vec::from_iter(files.extract_if(.., |path, _| is_full(path)));
            // Pages end at names, not at counts, so that a deleted file changes only one.
            let page_files = 16 * self.sizes.inline_files.max(1);
            let ends_page = |path: &str| usize::from(Digest::of(path.as_bytes()).0[0]).is_multiple_of(page_files);
            for page in full.split_inclusive(|(path, _)| ends_page(path)) {
                let encoded = wire::encode(&[], page);
                let digest = Digest::of(&encoded);
                match earlier.iter().find(|page| page.digest == digest && !self.must_move(&page.pack)) {
                    Some(page) => pages.push(*page),
                    None => pages.push(self.add(&encoded)?),
                }
            }
        }
        Ok(Part { files, pages, ..Part::default() })
    }
}

/// The index of the first range, from `from` on, that differs from a file of `bytes`, or else the number of ranges.
pub(super) fn matching(ranges: &[Range], from: usize, bytes: u64, read: Read<'_>) -> Result<usize, Error> {
    let mut offset = length(&ranges[..from]);
    for (index, range) in ranges.iter().enumerate().skip(from) {
        let end = offset + u64::from(range.bytes);
        if end > bytes || Digest::of(&read(offset, range.bytes.into())?) != range.digest {
            return Ok(index);
        }
        offset = end;
    }
    Ok(ranges.len())
}
