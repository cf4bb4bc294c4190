//! Writes the bytes that the bucket lacks into packs.

use super::bucket::{Bucket, pack_name};
use super::cipher::Salt;
use super::error::Error;
use super::manifest::{Files, PackId, Part, Range, length};
use crate::api::offsite::History;
use bytes::Bytes;
use highwater_base::{Digest, wire};
use std::collections::BTreeSet;
use std::io;

/// The only level that the build includes.
const COMPRESSION_LEVEL: i32 = 1;

/// How the data is divided. Tests use small values.
#[derive(Debug, Clone, Copy)]
pub struct Sizes {
    /// A pack is uploaded before it would exceed this. It is also the size of a data file, and sixteen times that of a range.
    pub pack_bytes: usize,
    /// Small ranges at the end of a file are uploaded again as one, at the latest when there are twice this many.
    pub merged_ranges: usize,
    /// A partition with more full files than this lists them in pages, of sixteen times as many on average.
    pub inline_files: usize,
}

impl Default for Sizes {
    fn default() -> Self {
        Self { pack_bytes: 16 << 20, merged_ranges: 16, inline_files: 4 }
    }
}

/// Reads the bytes at an offset and a length.
pub(super) type Read<'a> = &'a dyn Fn(u64, u64) -> io::Result<Bytes>;

pub(super) struct Packer {
    pub bucket: Bucket,
    pub history: History,
    pub sizes: Sizes,
    /// The pack being filled.
    id: PackId,
    buffer: Vec<u8>,
    /// Packs that are not in the bucket. No new manifest may name them.
    pub lost: BTreeSet<PackId>,
    /// Packs that are mostly unused. Their ranges move, so that they can be deleted.
    pub sparse: BTreeSet<PackId>,
    /// Whether every node that may become the uploader reads compressed ranges.
    pub may_compress: bool,
}

impl Packer {
    pub fn new(bucket: Bucket, history: History, sizes: Sizes, seed: Salt) -> Self {
        Self {
            bucket,
            history,
            sizes,
            id: seed,
            buffer: Vec::new(),
            lost: BTreeSet::new(),
            sparse: BTreeSet::new(),
            may_compress: false,
        }
    }

    /// Drops what a failed round left. Fresh entropy keeps a resumed snapshot of a machine from repeating pack names.
    pub fn reset(&mut self, seed: Salt) {
        if !std::mem::take(&mut self.buffer).is_empty() {
            self.lost.insert(self.id);
        }
        self.id = seed;
    }

    /// Whether every range so far has been sent to the bucket.
    pub fn is_flushed(&self) -> bool {
        self.buffer.is_empty()
    }

    pub fn must_move(&self, pack: &PackId) -> bool {
        self.lost.contains(pack) || self.sparse.contains(pack)
    }

    fn add(&mut self, plain: &[u8]) -> Result<Range, Error> {
        self.add_as(plain, plain)
    }

    /// As [`Self::add`], but compressed if that is allowed and shorter.
    fn add_compressed(&mut self, plain: &[u8]) -> Result<Range, Error> {
        match self.may_compress.then(|| zstd::bulk::compress(plain, COMPRESSION_LEVEL)) {
            Some(Ok(compressed)) if compressed.len() < plain.len() => self.add_as(plain, &compressed),
            _ => self.add(plain),
        }
    }

    fn add_as(&mut self, plain: &[u8], stored: &[u8]) -> Result<Range, Error> {
        if self.buffer.len() + stored.len() > self.sizes.pack_bytes {
            self.flush()?;
        }
        // Growing a large buffer would hold two copies of it.
        if self.buffer.len() + stored.len() > self.sizes.pack_bytes / 16 {
            let capacity = self.sizes.pack_bytes + self.bucket.cipher.tag_bytes();
            self.buffer.reserve_exact(capacity.saturating_sub(self.buffer.len()));
        }
        let offset = self.buffer.len() as u32;
        self.bucket.cipher.append(&self.id, "", stored, &mut self.buffer);
        Ok(Range {
            pack: self.id,
            offset,
            bytes: plain.len() as u32,
            stored_bytes: stored.len() as u32,
            digest: Digest::of(plain),
        })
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

    /// The size of a full range, which is what a flipped bit costs.
    pub fn range_bytes(&self) -> usize {
        self.sizes.pack_bytes / 16
    }

    /// Extends `ranges`, which hold the start of a file, to its first `bytes`. After an error they are still a start.
    /// An error of the bucket is wrapped.
    pub fn extend(&mut self, ranges: &mut Vec<Range>, bytes: u64, read: Read<'_>) -> io::Result<()> {
        for offset in (length(ranges)..bytes).step_by(self.range_bytes()) {
            let wanted = (bytes - offset).min(self.range_bytes() as u64);
            let chunk = read(offset, wanted)?;
            if chunk.len() as u64 != wanted {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            ranges.push(self.add(&chunk).map_err(io::Error::other)?);
        }
        Ok(())
    }

    /// Appends to a file. Only an index is compressed: it shrinks to a third, and is uploaded far more often than data.
    pub fn append(&mut self, ranges: &mut Vec<Range>, bytes: &[u8], is_index: bool) -> Result<(), Error> {
        for chunk in bytes.chunks(self.range_bytes()) {
            ranges.push(if is_index { self.add_compressed(chunk)? } else { self.add(chunk)? });
        }
        Ok(())
    }

    /// Moves a file's ranges out of sparse packs, and cuts it before its first lost range.
    pub fn repair(&mut self, ranges: &mut Vec<Range>) -> Result<(), Error> {
        for index in 0..ranges.len() {
            let range = ranges[index];
            if self.sparse.contains(&range.pack) && !self.lost.contains(&range.pack) {
                match self.bucket.read_file(self.history, &[range]) {
                    Err(error) if error.is_damage() => drop(self.lost.insert(range.pack)),
                    plain if range.is_compressed() => ranges[index] = self.add_compressed(&plain?)?,
                    plain => ranges[index] = self.add(&plain?)?,
                }
            }
            if self.lost.contains(&range.pack) {
                ranges.truncate(index);
                break;
            }
        }
        Ok(())
    }

    /// Lists a partition's files, and reuses those of the `earlier` pages that are unchanged.
    pub fn part(&mut self, mut files: Files, earlier: &[Range]) -> Result<Part, Error> {
        let growing = files.keys().rfind(|path| path.contains("/data-")).cloned();
        let is_full =
            |path: &String| (path.contains("/data-") || path.contains("/blobs/")) && Some(path) != growing.as_ref();
        let mut pages = Vec::<Range>::new();
        if files.keys().filter(|path| is_full(path)).count() > self.sizes.inline_files {
            let full = Vec::from_iter(files.extract_if(.., |path, _| is_full(path)));
            // Pages end at names, not at counts, so that a deleted file changes only one.
            let page_files = 16 * self.sizes.inline_files.max(1);
            let ends_page = |path: &str| usize::from(Digest::of(path.as_bytes()).0[0]).is_multiple_of(page_files);
            for page in full.split_inclusive(|(path, _)| ends_page(path)) {
                let encoded = wire::encode(&[], page);
                let digest = Digest::of(&encoded);
                let before = pages.len();
                pages.extend(earlier.iter().filter(|page| page.digest == digest && !self.must_move(&page.pack)));
                // A lost page loses all of its files, so a later round stores it again in another pack.
                if pages.len() - before < 2 {
                    pages.push(self.add(&encoded)?);
                }
            }
        }
        Ok(Part { files, pages, ..Part::default() })
    }
}

/// How many of the first ranges a file of `bytes` has too.
pub(super) fn matching(ranges: &[Range], bytes: u64, read: Read<'_>) -> io::Result<usize> {
    let mut offset = 0;
    for (index, range) in ranges.iter().enumerate() {
        let end = offset + u64::from(range.bytes);
        match (end <= bytes).then(|| read(offset, range.bytes.into())) {
            Some(Ok(chunk)) if Digest::of(&chunk) == range.digest => offset = end,
            Some(Err(error)) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
            _ => return Ok(index),
        }
    }
    Ok(ranges.len())
}
