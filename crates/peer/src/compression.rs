//! Compresses frames that mostly repeat earlier ones, such as the reports and heartbeats of an idle node.
//!
//! The compressed frames of a connection form one zstd stream, which is flushed after each.

use bytes::Bytes;
use std::io::{self, Write as _};
use zstd::stream::raw::{DParameter, Decoder, InBuffer, Operation as _, OutBuffer};
use zstd::stream::write::Encoder;

/// How far back a frame may refer: 256 KiB, which holds the reports of over a thousand replicas.
const WINDOW_LOG: u32 = 18;

/// Larger frames are not compressed.
pub(crate) const PLAIN_BYTES_MAX: usize = 1 << WINDOW_LOG;

pub(crate) struct Compressor(Encoder<'static, Vec<u8>>);

impl Compressor {
    pub fn new() -> Self {
        let mut encoder = Encoder::new(Vec::new(), 1).expect("level 1 exists");
        encoder.window_log(WINDOW_LOG).expect("a supported window");
        Self(encoder)
    }

    pub fn compress(&mut self, frame: &[u8]) -> Vec<u8> {
        self.0.write_all(frame).and_then(|()| self.0.flush()).expect("a vector takes every write");
        std::mem::take(self.0.get_mut())
    }
}

pub(crate) struct Decompressor {
    decoder: Decoder<'static>,
    plain: Vec<u8>,
}

impl Decompressor {
    pub fn new() -> Self {
        let mut decoder = Decoder::new().expect("memory for a decoder");
        decoder.set_parameter(DParameter::WindowLogMax(WINDOW_LOG)).expect("a supported window");
        Self { decoder, plain: Vec::with_capacity(PLAIN_BYTES_MAX + 1) }
    }

    pub fn decompress(&mut self, compressed: &[u8]) -> io::Result<Bytes> {
        self.plain.clear();
        let mut input = InBuffer::around(compressed);
        self.decoder.run(&mut input, &mut OutBuffer::around(&mut self.plain))?;
        if input.pos() < compressed.len() || !(1..=PLAIN_BYTES_MAX).contains(&self.plain.len()) {
            return Err(io::Error::other("a compressed frame has an invalid length"));
        }
        Ok(Bytes::copy_from_slice(&self.plain))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_cannot_expand_beyond_the_limit() {
        let expand = |length| Decompressor::new().decompress(&Compressor::new().compress(&vec![0; length])).ok();
        assert_eq!(expand(PLAIN_BYTES_MAX).map(|frame| frame.len()), Some(PLAIN_BYTES_MAX));
        assert_eq!((expand(PLAIN_BYTES_MAX + 1), expand(8 << 20)), (None, None));
    }
}
