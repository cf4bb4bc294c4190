//! Splits a segment's data into 512-byte sectors, each with 508 bytes of data and a 4-byte trailer called its *mark*.
//!
//! Segment files are recycled. The mark identifies the segment that wrote the sector, which distinguishes a torn write
//! from corruption.

use super::{PAGE, SegmentId};

/// Bytes of a sector.
pub(crate) const SECTOR: u64 = 512;
/// Bytes of data in a sector.
pub(crate) const DATA: u64 = 508;
/// Bytes of data in a page.
pub(crate) const PAGE_DATA: u64 = DATA * (PAGE / SECTOR);

const SPREAD: u32 = 0x9e37_79b1;
/// The inverse of `SPREAD` modulo 2^32, which recovers the segment number from a mark.
const GATHER: u32 = inverse(SPREAD);

const fn inverse(odd: u32) -> u32 {
    // Each Newton iteration doubles the number of correct bits. An odd number is its own inverse modulo 8.
    let mut result = odd;
    let mut round = 0;
    while round < 5 {
        result = result.wrapping_mul(2u32.wrapping_sub(odd.wrapping_mul(result)));
        round += 1;
    }
    result
}

const _: () = assert!(SPREAD.wrapping_mul(GATHER) == 1);

/// What a sector's mark says about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SectorState {
    /// Written for this segment.
    Written,
    /// At least its end is unused, or left from an earlier segment.
    Unwritten,
    /// Corrupt or unreadable.
    Garbage,
}

/// Converts a data offset to a file offset.
pub(crate) fn file_offset(data: u64) -> u64 {
    data / DATA * SECTOR + data % DATA
}

/// Converts a file offset, which must not be inside a mark, to a data offset.
pub(crate) fn data_offset(file: u64) -> u64 {
    file / SECTOR * DATA + file % SECTOR
}

fn sector_hash(segment_id: SegmentId, sector: u64) -> u32 {
    let product = (segment_id.identity ^ sector).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (product >> 32) as u32 ^ product as u32
}

/// The mark of a sector.
pub(crate) fn mark(segment_id: SegmentId, sector: u64) -> u32 {
    (segment_id.segment as u32).wrapping_mul(SPREAD) ^ sector_hash(segment_id, sector)
}

/// Classifies a sector by its 512 bytes.
pub(crate) fn classify(segment_id: SegmentId, sector: u64, bytes: &[u8]) -> SectorState {
    let found = super::u32_at(bytes, DATA as usize);
    let set = |bytes: &[u8]| bytes.iter().map(|byte| byte.count_ones()).sum::<u32>();
    // A mark can be nearly zero, so the sector must also be closer to it than to an unused one.
    let off = (found ^ mark(segment_id, sector)).count_ones();
    if off <= 2 && (off < found.count_ones() || off < set(bytes)) {
        return SectorState::Written;
    }
    // A write that failed inside the sector left the old mark: an earlier segment's, or zeros in a new file.
    let cut_short = found.count_ones() <= 1 || is_stale_mark(segment_id, sector, found);
    if cut_short || set(bytes) <= 2 { SectorState::Unwritten } else { SectorState::Garbage }
}

/// Whether a mark is an earlier segment's, with at most one flipped bit.
fn is_stale_mark(segment_id: SegmentId, sector: u64, found: u32) -> bool {
    let segment = |found: u32| (found ^ sector_hash(segment_id, sector)).wrapping_mul(GATHER);
    let variants = std::iter::once(found).chain((0..32).map(|bit| found ^ 1 << bit));
    variants.map(segment).any(|segment| segment != 0 && u64::from(segment) < segment_id.segment)
}

/// Splits data into marked sectors, starting at a page boundary.
pub(crate) struct SectorWriter<'a> {
    segment_id: SegmentId,
    /// File offset of `bytes[0]`.
    start: u64,
    bytes: &'a mut Vec<u8>,
}

impl<'a> SectorWriter<'a> {
    /// Clears the buffer and starts at file offset `start`, which must be a page boundary.
    pub(crate) fn new(segment_id: SegmentId, start: u64, bytes: &'a mut Vec<u8>) -> Self {
        assert!(start.is_multiple_of(PAGE), "offset {start} is not a page boundary");
        bytes.clear();
        Self { segment_id, start, bytes }
    }

    /// The file offset of the next byte of data.
    pub(crate) fn offset(&mut self) -> u64 {
        self.mark_if_full();
        self.start + self.bytes.len() as u64
    }

    pub(crate) fn write(&mut self, mut data: &[u8]) {
        while !data.is_empty() {
            self.mark_if_full();
            let free_bytes = DATA as usize - self.bytes.len() % SECTOR as usize;
            let (part, rest) = data.split_at(free_bytes.min(data.len()));
            self.bytes.extend_from_slice(part);
            data = rest;
        }
    }

    /// Passes the buffer's whole pages and their file offset to `write`, and drops them, once it holds `bytes_min`.
    pub(crate) fn drain(&mut self, bytes_min: usize, write: impl FnOnce(&[u8], u64)) {
        if self.bytes.len() >= bytes_min {
            let whole = self.bytes.len() / PAGE as usize * PAGE as usize;
            write(&self.bytes[..whole], self.start);
            self.bytes.drain(..whole);
            self.start += whole as u64;
        }
    }

    fn mark_if_full(&mut self) {
        if self.bytes.len() as u64 % SECTOR == DATA {
            let sector = (self.start + self.bytes.len() as u64) / SECTOR;
            self.bytes.extend_from_slice(&mark(self.segment_id, sector).to_le_bytes());
        }
    }

    /// Fills the last page with zeros. Returns the file offset of the buffer.
    pub(crate) fn finish(mut self) -> u64 {
        const ZEROS: [u8; DATA as usize] = [0; DATA as usize];
        self.mark_if_full();
        while !(self.bytes.len() as u64).is_multiple_of(PAGE) {
            let free_bytes = DATA as usize - self.bytes.len() % SECTOR as usize;
            self.write(&ZEROS[..free_bytes]);
            self.mark_if_full();
        }
        self.start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT_ID: SegmentId = SegmentId { identity: 77, segment: 5 };

    #[test]
    fn data_round_trips_and_every_sector_is_marked() {
        let data: Vec<u8> = (0..10_000u32).map(|n| n as u8).collect();
        let mut bytes = Vec::new();
        let mut writer = SectorWriter::new(SEGMENT_ID, 8192, &mut bytes);
        data.chunks(333).for_each(|part| writer.write(part));
        writer.finish();
        assert_eq!(bytes.len() % PAGE as usize, 0);
        let back: Vec<u8> = bytes.chunks(512).flat_map(|sector| &sector[..508]).copied().collect();
        assert_eq!(back[..data.len()], data);
        assert!(back[data.len()..].iter().all(|byte| *byte == 0));
        for (index, sector) in bytes.chunks(512).enumerate() {
            assert_eq!(classify(SEGMENT_ID, 16 + index as u64, sector), SectorState::Written);
        }
    }

    #[test]
    fn mark_distinguishes_recycled_sector_from_corruption() {
        let mut sector = [7; 512];
        let mut marked = |segment| {
            sector[508..].copy_from_slice(&mark(SegmentId { segment, ..SEGMENT_ID }, 9).to_le_bytes());
            sector
        };
        assert_eq!(classify(SEGMENT_ID, 9, &marked(4)), SectorState::Unwritten);
        assert_eq!(
            classify(SEGMENT_ID, 9, &marked(6)),
            SectorState::Garbage,
            "a later segment's mark cannot come from a recycled file"
        );
        assert_eq!(classify(SEGMENT_ID, 10, &marked(5)), SectorState::Garbage, "a sector's mark includes its position");
        for bit in 0..32 {
            let mut flipped = marked(5);
            flipped[508 + bit / 8] ^= 1 << (bit % 8);
            assert_eq!(classify(SEGMENT_ID, 9, &flipped), SectorState::Written, "bit {bit}");
        }
        assert_eq!(classify(SEGMENT_ID, 9, &[0; 512]), SectorState::Unwritten);
        sector[508..].fill(0);
        assert_eq!(
            classify(SEGMENT_ID, 9, &sector),
            SectorState::Unwritten,
            "a sector without a mark should count as unwritten"
        );
    }

    #[test]
    fn offsets_convert_both_ways() {
        for data in 0..5_000 {
            let file = file_offset(data);
            assert!(file % SECTOR < DATA);
            assert_eq!(data_offset(file), data);
        }
    }
}
