//! Tells whether a stream has changed since its database was renamed or deleted (`docs/formats/capture.md`).

use super::options::{CaptureError, Options};
use crate::formats::meta::Meta;
use crate::remote::replicator::connect::RemoteStream;
use serde::{Deserialize, Serialize};
use std::time::Instant;

/// Where a stream ended when its database left it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamEnd {
    pub(super) incarnation: u64,
    pub(super) offset: u64,
    /// The database checksum of its last commit.
    pub(super) checksum: u64,
    /// The Unix milliseconds at which the entry was recorded, or 0 before that.
    pub recorded_ms: u64,
}

impl StreamEnd {
    /// The end of a mirror's stream, whose last commit has this checksum.
    pub(super) fn of(meta: &Meta, checksum: u64) -> Self {
        Self { incarnation: meta.binding.incarnation.get(), offset: meta.stream_end.0, checksum, recorded_ms: 0 }
    }

    /// Whether it is the same end as `other`, or a later one of the same stream.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        self.incarnation == other.incarnation && self.offset >= other.offset
    }

    /// Whether nothing has been appended to the stream at `url` since, not even a claim.
    /// # Errors
    /// The stream could not be examined.
    pub fn is_current(&self, url: &str, options: &Options) -> Result<bool, CaptureError> {
        let remote = RemoteStream::new(url, options.client())?.until(Instant::now().checked_add(options.timeout));
        let head = remote.find()?.map(|found| found.head);
        Ok(head.is_some_and(|head| head.incarnation.get() == self.incarnation && head.next.0 == self.offset))
    }
}
