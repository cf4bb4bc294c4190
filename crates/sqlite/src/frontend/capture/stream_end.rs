//! Tells whether a stream has changed since its database was renamed (`docs/formats/capture.md`).

use super::context::{CaptureError, Options};
use crate::remote::replicator::connect::Remote;
use serde::{Deserialize, Serialize};
use std::time::Instant;

/// Where a stream ended when its database left it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamEnd {
    pub(super) incarnation: u64,
    pub(super) offset: u64,
    /// The database checksum of its last commit.
    pub(super) checksum: u64,
    /// The Unix milliseconds by which the database was replicated under its new name, or 0 until that is recorded.
    pub recorded_ms: u64,
}

impl StreamEnd {
    /// Whether nothing has been appended to the stream at `url` since, not even a claim.
    /// # Errors
    /// The stream could not be examined.
    pub fn is_current(&self, url: &str, options: &Options) -> Result<bool, CaptureError> {
        let remote = Remote::new(url, options.client())?.until(Instant::now().checked_add(options.timeout));
        let head = remote.find()?.map(|found| found.head);
        Ok(head.is_some_and(|head| head.incarnation.get() == self.incarnation && head.next.0 == self.offset))
    }
}
