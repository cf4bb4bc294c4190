//! Reads a stream up to its first corrupt byte.
//!
//! The server fails a whole read if any of its bytes is corrupt, so the reads narrow down on the first of those.

use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::replicator::retry::ATTEMPTS_MAX;
use highwater_base::{Incarnation, Offset};
use highwater_client::ReadResponse;

pub(super) struct IntactReads<'a> {
    remote: &'a RemoteStream,
    incarnation: Incarnation,
    /// The end of the last read that failed.
    suspect_end: Offset,
}

impl<'a> IntactReads<'a> {
    pub fn new(remote: &'a RemoteStream, incarnation: Incarnation) -> Self {
        Self { remote, incarnation, suspect_end: Offset(0) }
    }

    /// Up to `bytes_max` bytes. `None` if the byte at `at` is corrupt.
    pub fn read(&mut self, at: Offset, bytes_max: u64) -> Result<Option<ReadResponse>, StreamError> {
        loop {
            let bytes = if at < self.suspect_end { self.suspect_end.since(at).div_ceil(2) } else { bytes_max };
            if bytes == 1 {
                // A cluster may move to an intact replica meanwhile.
                return self.remote.read_unless_corrupt(at, 1, self.incarnation, ATTEMPTS_MAX);
            }
            match self.remote.read_unless_corrupt(at, bytes, self.incarnation, 1)? {
                None => self.suspect_end = Offset(at.0 + bytes),
                chunk => return Ok(chunk),
            }
        }
    }
}
