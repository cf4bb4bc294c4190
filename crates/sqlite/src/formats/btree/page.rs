//! Decodes one page of a SQLite b-tree.

use crate::formats::types::PageNumber;
use std::ops::Range;

const FILE_HEADER_BYTES: usize = 100;
const CELL_BYTES_MIN: usize = 4;

// Page types.
const INDEX_INTERIOR: u8 = 2;
const TABLE_INTERIOR: u8 = 5;
const INDEX_LEAF: u8 = 10;
const TABLE_LEAF: u8 = 13;

pub(super) struct Page<'a> {
    pub has_row_ids: bool,
    pub cells: Vec<Cell<'a>>,
    /// `None` on a leaf.
    pub rightmost: Option<PageNumber>,
}

#[derive(Default)]
pub(super) struct Cell<'a> {
    pub child: Option<PageNumber>,
    pub row_id: Option<i64>,
    pub payload_bytes: u64,
    /// The part of the payload that is on this page.
    pub local: &'a [u8],
    /// 0 if there is no overflow page.
    pub overflow: PageNumber,
}

/// The big-endian number at an offset that the caller has checked.
pub(super) fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn short(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u16::from_be_bytes(*bytes.get(at..)?.first_chunk()?).into())
}

fn take_word(bytes: &mut &[u8]) -> Option<u32> {
    bytes.split_off(..4).map(|taken| word(taken, 0))
}

pub(super) fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for _ in 0..8 {
        let byte = *bytes.split_off_first()?;
        value = value << 7 | u64::from(byte & 0x7f);
        if byte < 0x80 {
            return Some(value);
        }
    }
    Some(value << 8 | u64::from(*bytes.split_off_first()?))
}

impl<'a> Page<'a> {
    /// `bytes` is the page without its reserved space. `None` unless cells and free space fill it exactly.
    pub fn decode(bytes: &'a [u8], number: PageNumber) -> Option<Self> {
        let header = if number == 1 { FILE_HEADER_BYTES } else { 0 };
        let kind = bytes[header];
        let (rightmost, pointers) = match kind {
            INDEX_INTERIOR | TABLE_INTERIOR => (Some(word(bytes, header + 8)), header + 12),
            INDEX_LEAF | TABLE_LEAF => (None, header + 8),
            _ => return None,
        };
        let count = short(bytes, header + 3)?;
        let content = short(bytes, header + 5).map(|start| if start == 0 { 1 << 16 } else { start })?;
        let mut extents = free_blocks(bytes, short(bytes, header + 1)?)?;
        let mut cells = Vec::new();
        for index in 0..count {
            let start = short(bytes, pointers + 2 * index)?;
            let mut rest = bytes.get(start..)?;
            cells.push(Cell::take(&mut rest, kind, bytes.len() as u64)?);
            extents.push(start..(bytes.len() - rest.len()).max(start + CELL_BYTES_MIN));
        }
        let is_exact = fragmented_bytes(extents, content..bytes.len())? == usize::from(bytes[header + 7]);
        let has_row_ids = matches!(kind, TABLE_INTERIOR | TABLE_LEAF);
        (is_exact && pointers + 2 * count <= content).then_some(Self { has_row_ids, cells, rightmost })
    }
}

fn free_blocks(bytes: &[u8], mut start: usize) -> Option<Vec<Range<usize>>> {
    let mut blocks = Vec::new();
    while start != 0 {
        blocks.push(start..start + short(bytes, start + 2)?);
        let next = short(bytes, start)?;
        if (1..=start).contains(&next) {
            return None;
        }
        start = next;
    }
    Some(blocks)
}

/// The bytes of `area` that are in no extent. `None` if extents overlap or leave it.
fn fragmented_bytes(mut extents: Vec<Range<usize>>, area: Range<usize>) -> Option<usize> {
    extents.sort_by_key(|extent| extent.start);
    let mut end = area.start;
    let mut unused = 0;
    for extent in extents {
        unused += extent.start.checked_sub(end)?;
        end = extent.end;
    }
    Some(unused + area.end.checked_sub(end)?)
}

impl<'a> Cell<'a> {
    fn take(bytes: &mut &'a [u8], kind: u8, usable_bytes: u64) -> Option<Self> {
        let mut cell = Self::default();
        if matches!(kind, INDEX_INTERIOR | TABLE_INTERIOR) {
            cell.child = Some(take_word(bytes)?);
        }
        if kind != TABLE_INTERIOR {
            cell.payload_bytes = take_varint(bytes)?;
        }
        if matches!(kind, TABLE_INTERIOR | TABLE_LEAF) {
            cell.row_id = Some(take_varint(bytes)? as i64);
        }
        let local_bytes = local_bytes(cell.payload_bytes, kind, usable_bytes);
        cell.local = bytes.split_off(..local_bytes as usize)?;
        if local_bytes < cell.payload_bytes {
            cell.overflow = take_word(bytes)?;
        }
        Some(cell)
    }
}

/// How much of a payload stays on its page, by the formulas of section 1.6.
fn local_bytes(payload_bytes: u64, kind: u8, usable_bytes: u64) -> u64 {
    let most = if kind == TABLE_LEAF { usable_bytes - 35 } else { (usable_bytes - 12) * 64 / 255 - 23 };
    if payload_bytes <= most {
        return payload_bytes;
    }
    let least = (usable_bytes - 12) * 32 / 255 - 23;
    let remainder = least + (payload_bytes - least) % (usable_bytes - 4);
    if remainder <= most { remainder } else { least }
}
