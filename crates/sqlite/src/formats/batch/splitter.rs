//! Splits a stream's bytes into batches.
//!
//! A batch is the body of one append. It holds either commit log bytes or a claim, by which a writer takes ownership.

use super::codec::{Batch, Body, Claim, Fault, HEADER_BYTES, Header};
use bytes::Bytes;

/// Splits arbitrary chunks of a stream into batches. Buffers at most one batch.
#[derive(Debug, Default)]
pub struct Splitter {
    held: Vec<u8>,
    /// The stream offset of the first byte held.
    offset: u64,
}

impl Splitter {
    /// A splitter for bytes from `offset` on, where a batch starts.
    #[must_use]
    pub fn at(offset: u64) -> Self {
        Self { held: Vec::new(), offset }
    }

    /// The end offset of the last batch returned.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The buffered bytes of an incomplete batch.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.held.len()
    }

    /// Consumes input from the front of `bytes`, and returns the next batch once it is complete. Call it until it
    /// returns `None` and `bytes` is empty.
    /// # Errors
    /// If the batch at [`Splitter::offset`] is invalid. The splitter must not be used afterwards.
    pub fn next(&mut self, bytes: &mut &[u8]) -> Result<Option<Batch>, Fault> {
        self.take(bytes, HEADER_BYTES);
        let Some(header) = self.held.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let header = Header::decode(header)?;
        self.take(bytes, header.batch_bytes());
        if self.held.len() < header.batch_bytes() {
            return Ok(None);
        }
        let complete = Bytes::from(std::mem::take(&mut self.held));
        let batch = Batch::decode(&complete)?;
        self.offset += complete.len() as u64;
        Ok(Some(batch))
    }

    fn take(&mut self, bytes: &mut &[u8], upto: usize) {
        let wanted = upto.saturating_sub(self.held.len()).min(bytes.len());
        let (taken, rest) = bytes.split_at(wanted);
        self.held.extend_from_slice(taken);
        *bytes = rest;
    }
}

/// What the first bytes of a stream show.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Opening {
    /// Nothing: the stream is empty.
    Empty,
    /// A database's stream of this format.
    Ours(Claim),
    /// Anything else.
    Foreign(Fault),
}

/// Classifies a stream by its first bytes. Pass at least the length of a claim, if the stream has that many.
#[must_use]
pub fn opening(bytes: &[u8]) -> Opening {
    if bytes.is_empty() {
        return Opening::Empty;
    }
    let mut rest = bytes;
    match Splitter::at(0).next(&mut rest) {
        Ok(Some(Batch { body: Body::Claim(claim), .. })) => Opening::Ours(claim),
        Ok(_) => Opening::Foreign(Fault::Magic),
        Err(fault) => Opening::Foreign(fault),
    }
}
