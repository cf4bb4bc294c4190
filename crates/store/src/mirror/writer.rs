//! Writes a mirror's data files.

use super::source::PayloadReader;
use super::tail::Tail;
use crate::data::{
    BLOCK_BYTES, BLOCK_PAYLOAD_BYTES, FILE_BYTES_MAX, PAGE_BYTES, encode_block, encode_file_header, run_bytes,
};
use crate::extent::FileExtent;
use crate::names;
use highwater_base::OwnerId;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

/// Appends bytes to the mirror's file with this name, and creates it if necessary.
pub type Append<'a> = &'a mut dyn FnMut(&str, &[u8]) -> io::Result<()>;

/// Writes bytes at a position of the mirror's file with this name, which then ends with them. A position before the
/// file's end is where an earlier update, or this one, began to write to it.
pub type WriteAt<'a> = &'a mut dyn FnMut(&str, u64, &[u8]) -> io::Result<()>;

pub(super) struct DataFiles {
    pub owner: OwnerId,
    pub bytes_max: u64,
    pub lengths: BTreeMap<u32, u64>,
    pub next: u32,
    /// The file that takes new blocks.
    pub active: Option<u32>,
    /// A file with only a header. Ranges that the source had lost are recorded as extents in it, so reading them fails.
    pub holes: Option<u32>,
    pub tail: Tail,
}

pub(super) fn end_position(extent: &FileExtent) -> u64 {
    u64::from(extent.position) + run_bytes(extent.length.into())
}

impl DataFiles {
    pub fn new(owner: OwnerId, bytes_max: u64) -> Self {
        Self { owner, bytes_max, lengths: BTreeMap::new(), next: 1, active: None, holes: None, tail: Tail::default() }
    }

    /// Whether a merge of the tail can still include this extent.
    pub fn is_in_tail(&self, extent: &FileExtent) -> bool {
        self.active == Some(extent.file) && self.tail.holds(extent)
    }

    pub fn is_hole(&self, extent: &FileExtent) -> bool {
        self.holes == Some(extent.file)
    }

    /// The blocks of an extent that its file has.
    pub fn stored_part(&self, extent: &FileExtent) -> Option<FileExtent> {
        let length = *self.lengths.get(&extent.file)?;
        if end_position(extent) <= length || self.is_hole(extent) {
            return Some(*extent);
        }
        let blocks = length.saturating_sub(extent.position.into()) as usize / BLOCK_BYTES;
        (blocks > 0).then(|| FileExtent { length: (blocks * BLOCK_PAYLOAD_BYTES) as u32, ..*extent })
    }

    /// Copies parts of the source's extents, and adds their new extents to `out`, also if it fails later.
    pub fn copy(
        &mut self,
        key: u64,
        parts: &[(FileExtent, Range<u64>)],
        reader: &mut PayloadReader<'_>,
        write: WriteAt<'_>,
        out: &mut Vec<FileExtent>,
    ) -> io::Result<()> {
        let mut start = 0;
        let mut pending = Vec::new();
        for (extent, range) in parts {
            reader.read(key, extent, range.clone(), &mut |range, bytes| {
                if bytes.is_none() || range.start != start + pending.len() as u64 {
                    self.write_block(key, start, &pending, write, out)?;
                    pending.clear();
                    start = range.start;
                }
                let Some(bytes) = bytes else { return self.write_hole(range, write, out) };
                pending.extend_from_slice(bytes);
                if pending.len() >= BLOCK_PAYLOAD_BYTES {
                    self.write_block(key, start, &pending[..BLOCK_PAYLOAD_BYTES], write, out)?;
                    pending.drain(..BLOCK_PAYLOAD_BYTES);
                    start += BLOCK_PAYLOAD_BYTES as u64;
                }
                Ok(())
            })?;
        }
        self.write_block(key, start, &pending, write, out)
    }

    fn create(&mut self, write: WriteAt<'_>) -> io::Result<u32> {
        let file = self.next;
        self.next += 1;
        write(&names::file_name(file), 0, &encode_file_header(self.owner, file))?;
        self.lengths.insert(file, PAGE_BYTES.into());
        Ok(file)
    }

    fn write_block(
        &mut self,
        key: u64,
        start: u64,
        payload: &[u8],
        write: WriteAt<'_>,
        out: &mut Vec<FileExtent>,
    ) -> io::Result<()> {
        if payload.is_empty() {
            return Ok(());
        }
        let bytes = run_bytes(payload.len() as u64);
        let (file, from) = match self.active.take().filter(|file| self.lengths[file] + bytes <= self.bytes_max) {
            Some(file) => (file, self.lengths[&file]),
            None => (self.create(write)?, 0),
        };
        let mut block = Vec::with_capacity(bytes as usize);
        encode_block(&mut block, file, key, start, payload);
        let position = self.lengths[&file];
        write(&names::file_name(file), position, &block)?;
        self.tail.push(file, from, (key, position, payload));
        self.lengths.insert(file, position + bytes);
        self.active = Some(file);
        let length = payload.len() as u32;
        match out.last_mut().filter(|last| (last.length as usize).is_multiple_of(BLOCK_PAYLOAD_BYTES)) {
            Some(last) if (last.file, last.end(), end_position(last)) == (file, start, position) => {
                last.length += length
            }
            _ => out.push(FileExtent { start, length, file, position: position as u32 }),
        }
        Ok(())
    }

    fn write_hole(&mut self, range: Range<u64>, write: WriteAt<'_>, out: &mut Vec<FileExtent>) -> io::Result<()> {
        let file = match self.holes {
            Some(file) => file,
            None => self.create(write)?,
        };
        self.holes = Some(file);
        let length = (range.end - range.start) as u32;
        match out.last_mut().filter(|last| last.length < FILE_BYTES_MAX / 2) {
            Some(last) if (last.file, last.end()) == (file, range.start) => last.length += length,
            _ => out.push(FileExtent { start: range.start, length, file, position: PAGE_BYTES }),
        }
        Ok(())
    }
}
