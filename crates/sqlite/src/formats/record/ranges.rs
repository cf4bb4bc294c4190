//! Delta encoding of one page in a version 3 record: the byte ranges that differ from its previous image, or from
//! zeros.
//!
//! A range overwrites bytes, whatever they were. Replaying a run of commits therefore gives the same page from any
//! mix of the images that it had during that run, which is what a torn write leaves.

use super::RecordError;

/// Pages are compared in blocks of this size. A range costs four bytes, so shorter equal runs are not worth skipping.
const BLOCK_BYTES: usize = 32;
/// In the count of ranges: they apply to a page of zeros.
const FROM_ZEROS: u16 = 1 << 15;
/// The most by which a page's encoding exceeds the page: the count, and the offset and length of one range.
pub(super) const OVERHEAD_BYTES_MAX: usize = 6;

static ZEROS: [u8; 65_536] = [0; 65_536];

/// Appends the encoding of `image`. Without `previous`, or if most of the page changed, it needs no earlier image.
pub(super) fn encode(previous: Option<&[u8]>, image: &[u8], out: &mut Vec<u8>) {
    if let Some(previous) = previous {
        let start = out.len();
        encode_differences(previous, image, 0, out);
        if out.len() - start <= image.len() / 4 * 3 {
            return;
        }
        out.truncate(start);
    }
    encode_differences(&ZEROS[..image.len()], image, FROM_ZEROS, out);
}

fn encode_differences(previous: &[u8], image: &[u8], flags: u16, out: &mut Vec<u8>) {
    let (old_blocks, _) = previous.as_chunks::<BLOCK_BYTES>();
    let (new_blocks, _) = image.as_chunks::<BLOCK_BYTES>();
    let count_at = out.len();
    out.extend_from_slice(&[0; 2]);
    let mut count = 0;
    let mut block = 0;
    while block < new_blocks.len() {
        if old_blocks[block] == new_blocks[block] {
            block += 1;
            continue;
        }
        let mut start = block * BLOCK_BYTES;
        while block < new_blocks.len() && old_blocks[block] != new_blocks[block] {
            block += 1;
        }
        let mut last = block * BLOCK_BYTES - 1;
        while previous[start] == image[start] {
            start += 1;
        }
        while previous[last] == image[last] {
            last -= 1;
        }
        out.extend_from_slice(&(start as u16).to_le_bytes());
        out.extend_from_slice(&((last - start) as u16).to_le_bytes());
        out.extend_from_slice(&image[start..=last]);
        count += 1;
    }
    out[count_at..count_at + 2].copy_from_slice(&(flags | count).to_le_bytes());
}

/// Whether the page at the start of `input` applies to its previous image.
pub(super) fn needs_previous(mut input: &[u8]) -> Result<bool, RecordError> {
    Ok(take_u16(&mut input)? & FROM_ZEROS == 0)
}

/// Consumes one page of `input` and writes it over `page`, which holds the previous image if that is needed.
pub(super) fn apply(input: &mut &[u8], page: &mut [u8]) -> Result<(), RecordError> {
    let count = take_u16(input)?;
    if count & FROM_ZEROS != 0 {
        page.fill(0);
    }
    let mut end = 0;
    for _ in 0..count & !FROM_ZEROS {
        let start = usize::from(take_u16(input)?);
        let length = usize::from(take_u16(input)?) + 1;
        if start < end || start + length > page.len() {
            return Err(RecordError::Field("page range"));
        }
        end = start + length;
        let bytes = input.split_off(..length).ok_or(RecordError::Field("page range"))?;
        page[start..end].copy_from_slice(bytes);
    }
    Ok(())
}

fn take_u16(input: &mut &[u8]) -> Result<u16, RecordError> {
    let (field, rest) = input.split_first_chunk().ok_or(RecordError::Field("page range"))?;
    *input = rest;
    Ok(u16::from_le_bytes(*field))
}
