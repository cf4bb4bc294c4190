//! Segment headers and file names.

use super::{SegmentId, VERSION, u32_at, u64_at};

const MAGIC: [u8; 8] = *b"HWLOGSEG";
/// The size of the header, without its padding.
pub(crate) const SEGMENT_HEADER: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub segment_id: SegmentId,
    pub bytes: u64,
    /// Where the previous segment's last batch of frames ends; 0 if there is no previous segment.
    pub previous_end: u64,
    /// The offset of the previous segment's summary table, which is written when a segment is sealed; 0 if it has none.
    pub previous_table: u64,
}

/// The result of decoding a segment header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DecodedHeader {
    Valid(SegmentHeader),
    /// The header has an unsupported format version.
    Version(u16),
    Damaged,
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> [u8; SEGMENT_HEADER] {
        let mut bytes = [0; SEGMENT_HEADER];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..10].copy_from_slice(&VERSION.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.segment_id.segment.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.bytes.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.segment_id.identity.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.previous_end.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.previous_table.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[..60]);
        bytes[60..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> DecodedHeader {
        let Some(bytes) = bytes.get(..SEGMENT_HEADER) else { return DecodedHeader::Damaged };
        if bytes[..8] != MAGIC || u32_at(bytes, 60) != crc32c::crc32c(&bytes[..60]) {
            return DecodedHeader::Damaged;
        }
        let version = u16::from_le_bytes([bytes[8], bytes[9]]);
        if version != VERSION {
            return DecodedHeader::Version(version);
        }
        DecodedHeader::Valid(Self {
            segment_id: SegmentId { segment: u64_at(bytes, 16), identity: u64_at(bytes, 32) },
            bytes: u64_at(bytes, 24),
            previous_end: u64_at(bytes, 40),
            previous_table: u64_at(bytes, 48),
        })
    }
}

/// The name of a segment's file.
pub(crate) fn segment_name(number: u64) -> String {
    format!("{number:016x}.segment")
}

/// The file name of a quarantined segment. Such a segment is kept because it holds frames of an owner (a partition that
/// writes to the WAL) that is flagged as corrupt.
pub(crate) fn quarantined_name(number: u64) -> String {
    format!("{number:016x}.kept")
}

/// Parses a segment's file name.
pub(crate) fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".segment")?;
    let number = u64::from_str_radix(digits, 16).ok()?;
    (segment_name(number) == name).then_some(number)
}
