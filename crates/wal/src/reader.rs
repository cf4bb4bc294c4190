//! Reads frames by location.

use crate::format::SegmentId;
use crate::format::batch::{BATCH_HEADER, FRAME_HEADER, FrameHeader};
use crate::format::sector::{DATA, PAGE_DATA, SECTOR, data_offset, file_offset};
use crate::types::{Location, ReadError};
use bytes::Bytes;
use highwater_disk::File;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

/// A larger frame is read in parts, so that `scratch` never holds a second copy of it.
const READ_BYTES: u64 = 2 << 20;

/// Reads frames from any thread, concurrently with appends.
#[derive(Clone)]
pub struct LogReader {
    identity: u64,
    segments: Arc<RwLock<BTreeMap<u64, OpenSegment>>>,
}

#[derive(Clone)]
struct OpenSegment {
    file: Arc<dyn File>,
    bytes: u64,
}

impl LogReader {
    pub(crate) fn new(identity: u64) -> Self {
        Self { identity, segments: Arc::default() }
    }

    pub(crate) fn add(&self, segment: u64, file: Arc<dyn File>, bytes: u64) {
        let mut segments = self.segments.write().unwrap_or_else(PoisonError::into_inner);
        segments.insert(segment, OpenSegment { file, bytes });
    }

    pub(crate) fn remove(&self, segment: u64) {
        self.segments.write().unwrap_or_else(PoisonError::into_inner).remove(&segment);
    }

    /// Reads a frame's payload, synced or not, and verifies its checksums.
    /// # Errors
    /// `Reclaimed` if its segment is gone, `Damaged` if a checksum fails, or `Io`.
    pub fn read(&self, location: Location) -> Result<Bytes, ReadError> {
        let mut payload = Vec::with_capacity(location.length as usize);
        self.read_into(location, &mut payload, &mut Vec::new())?;
        Ok(payload.into())
    }

    /// As [`Self::read`], but appends to `out`. `scratch` is a buffer that the caller reuses between reads.
    /// # Errors
    /// As [`Self::read`]; `out` is then unchanged.
    pub fn read_into(&self, location: Location, out: &mut Vec<u8>, scratch: &mut Vec<u8>) -> Result<(), ReadError> {
        let Location { segment, offset, length } = location;
        let OpenSegment { file, bytes } = self.readable(segment)?;
        let corrupt = ReadError::Damaged { segment, offset };
        // Check the bounds before allocating.
        if offset % SECTOR >= DATA || offset >= bytes {
            return Err(corrupt);
        }
        let payload = data_offset(offset);
        let end = file_offset(payload + u64::from(length));
        if payload < PAGE_DATA + BATCH_HEADER + FRAME_HEADER || end > bytes {
            return Err(corrupt);
        }
        let start = file_offset(payload - FRAME_HEADER);
        let begun = out.len();
        let mut header = [0; FRAME_HEADER as usize];
        let mut from = start;
        while from < end {
            let to = end.min((from + READ_BYTES) / SECTOR * SECTOR);
            let raw_bytes = (to - from) as usize;
            if scratch.len() < raw_bytes {
                scratch.resize(raw_bytes, 0);
            }
            let raw = &mut scratch[..raw_bytes];
            if let Err(error) = file.read_exact_at(raw, from) {
                out.truncate(begun);
                return Err(ReadError::Io { segment, error });
            }
            gather(raw, from, if from == start { &mut header } else { &mut [] }, out);
            from = to;
        }
        let segment_id = SegmentId { identity: self.identity, segment };
        let header = FrameHeader::decode(&header, segment_id, start).filter(|header| header.length == length);
        let body = &out[begun..];
        match header {
            Some(header) if body.len() == length as usize && crc32c::crc32c(body) == header.payload_crc => Ok(()),
            // The file may have been recycled during the read.
            _ => {
                out.truncate(begun);
                self.readable(segment).and(Err(corrupt))
            }
        }
    }

    /// Reads a part of a frame's payload. The caller must verify it: it may be corrupt, or from a recycled segment.
    /// `None` after any failure, which [`Self::read`] explains.
    #[must_use]
    pub fn read_unverified(&self, location: Location, within: std::ops::Range<u32>) -> Option<Vec<u8>> {
        let OpenSegment { file, bytes } = self.readable(location.segment).ok()?;
        if location.offset % SECTOR >= DATA || location.offset >= bytes || within.end > location.length {
            return None;
        }
        let [start, end] =
            [within.start, within.end].map(|at| file_offset(data_offset(location.offset) + u64::from(at)));
        let mut raw = vec![0; end.min(bytes).checked_sub(start)? as usize];
        file.read_exact_at(&mut raw, start).ok()?;
        let mut part = Vec::with_capacity(within.len());
        gather(&raw, start, &mut [], &mut part);
        Some(part)
    }

    fn readable(&self, segment: u64) -> Result<OpenSegment, ReadError> {
        let segments = self.segments.read().unwrap_or_else(PoisonError::into_inner);
        segments.get(&segment).cloned().ok_or(ReadError::Reclaimed(segment))
    }
}

/// Strips the sector marks from bytes at file offset `start`. Fills `header`, and appends the rest to `payload`.
fn gather(bytes: &[u8], start: u64, header: &mut [u8], payload: &mut Vec<u8>) {
    let (mut from, mut headed) = (0, 0);
    while from < bytes.len() {
        let within = (start as usize + from) % SECTOR as usize;
        let data = (DATA as usize).saturating_sub(within).min(bytes.len() - from);
        let sector_data = &bytes[from..from + data];
        let (head, rest) = sector_data.split_at(sector_data.len().min(header.len() - headed));
        header[headed..headed + head.len()].copy_from_slice(head);
        headed += head.len();
        payload.extend_from_slice(rest);
        from += data + (SECTOR - DATA) as usize;
    }
}
