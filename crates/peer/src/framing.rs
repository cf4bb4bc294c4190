//! Frames and their fragments on a connection (`docs/formats/peer.md`).

use crate::compression::Decompressor;
use bytes::{Buf as _, Bytes, BytesMut};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;

/// Bytes of one frame: twice the largest request.
pub const FRAME_BYTES_MAX: usize = 64 << 20;

/// The protocol version that added fragments and compressed frames.
pub(crate) const FRAGMENTS_VERSION: u16 = 8;

/// Bytes of a frame in one fragment. They take 7 ms at 20 Mbit/s.
pub(crate) const FRAGMENT_BYTES: usize = 16 << 10;

/// The sizes of all incomplete frames of a connection together. No sender queues more.
pub(crate) const INCOMPLETE_BYTES_MAX: usize = 4 * FRAME_BYTES_MAX;

/// Set in the length of a fragment.
const FRAGMENT_FLAG: u32 = 1 << 31;

/// Set in the length of a compressed frame.
const COMPRESSED_FLAG: u32 = 1 << 30;

/// A fragment's flow, and the length of its frame.
const FRAGMENT_HEADER_BYTES: usize = 12;

pub(crate) fn write_length(out: &mut Vec<u8>, length: usize) {
    out.extend_from_slice(&(length as u32).to_le_bytes());
}

pub(crate) fn write_compressed(out: &mut Vec<u8>, compressed: &[u8]) {
    out.extend_from_slice(&(COMPRESSED_FLAG | compressed.len() as u32).to_le_bytes());
    out.extend_from_slice(compressed);
}

pub(crate) fn write_fragment(out: &mut Vec<u8>, flow: u64, frame_length: usize, fragment: &[u8]) {
    out.extend_from_slice(&(FRAGMENT_FLAG | (FRAGMENT_HEADER_BYTES + fragment.len()) as u32).to_le_bytes());
    out.extend_from_slice(&flow.to_le_bytes());
    write_length(out, frame_length);
    out.extend_from_slice(fragment);
}

struct Incomplete {
    length: usize,
    received: Vec<u8>,
}

/// Turns the bytes of a connection into frames.
#[derive(Default)]
pub struct FrameReader {
    buffer: BytesMut,
    incomplete: BTreeMap<u64, Incomplete>,
    incomplete_bytes: usize,
    decompressor: Option<Decompressor>,
    /// How many fragments have arrived.
    pub(crate) fragments: u64,
}

impl FrameReader {
    /// Adds received bytes.
    pub fn extend(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Takes the frames that are complete.
    /// # Errors
    /// If a length is invalid. The connection must then be closed.
    pub fn take_frames(&mut self) -> io::Result<Vec<Bytes>> {
        let mut frames = Vec::new();
        while let Some(header) = self.buffer.first_chunk() {
            let header = u32::from_le_bytes(*header);
            let length = (header & !(FRAGMENT_FLAG | COMPRESSED_FLAG)) as usize;
            if length > FRAME_BYTES_MAX {
                return Err(io::Error::other(format!("a frame of {length} bytes exceeds the limit")));
            }
            if self.buffer.len() < 4 + length {
                break;
            }
            self.buffer.advance(4);
            let body = self.buffer.split_to(length).freeze();
            if header & FRAGMENT_FLAG != 0 {
                frames.extend(self.add_fragment(body)?);
            } else if header & COMPRESSED_FLAG != 0 {
                frames.push(self.decompressor.get_or_insert_with(Decompressor::new).decompress(&body)?);
            } else if length > 0 {
                // An empty frame is a keepalive.
                frames.push(body);
            }
            if length > 1 << 20 {
                // Do not keep the allocation of a large frame.
                self.buffer = BytesMut::from(&self.buffer[..]);
            }
        }
        Ok(frames)
    }

    fn add_fragment(&mut self, mut fragment: Bytes) -> io::Result<Option<Bytes>> {
        let invalid = || io::Error::other("a fragment has an invalid length");
        let flow = fragment.try_get_u64_le().map_err(|_| invalid())?;
        let length = fragment.try_get_u32_le().map_err(|_| invalid())? as usize;
        let mut entry = match self.incomplete.entry(flow) {
            Entry::Occupied(entry) => entry,
            Entry::Vacant(entry) => {
                self.incomplete_bytes += length;
                if length <= FRAGMENT_BYTES || length > FRAME_BYTES_MAX || self.incomplete_bytes > INCOMPLETE_BYTES_MAX
                {
                    return Err(invalid());
                }
                entry.insert_entry(Incomplete { length, received: Vec::with_capacity(length) })
            }
        };
        let frame = entry.get_mut();
        if frame.length != length || frame.received.len() + fragment.len() > length {
            return Err(invalid());
        }
        frame.received.extend_from_slice(&fragment);
        self.fragments += 1;
        if frame.received.len() < length {
            return Ok(None);
        }
        self.incomplete_bytes -= length;
        Ok(Some(entry.remove().received.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragments_with_invalid_lengths_close_the_connection() {
        let read = |fragments: &[(u64, usize, usize)]| {
            let mut bytes = Vec::new();
            for (flow, frame_length, length) in fragments {
                write_fragment(&mut bytes, *flow, *frame_length, &vec![0; *length]);
            }
            let mut reader = FrameReader::default();
            reader.extend(&bytes);
            reader.take_frames().map(|frames| frames.len()).ok()
        };
        assert_eq!(read(&[(1, 20_000, 15_000), (1, 20_000, 5_000)]), Some(1));
        assert_eq!(read(&[(1, 20_000, 15_000), (1, 20_000, 5_001)]), None);
        assert_eq!(read(&[(1, 20_000, 15_000), (1, 20_001, 1)]), None);
        assert_eq!(read(&[(1, FRAME_BYTES_MAX + 1, 1)]), None);
        assert_eq!(read(&[1, 2, 3, 4, 5].map(|flow| (flow, FRAME_BYTES_MAX, 1))), None);
    }
}
