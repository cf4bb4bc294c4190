//! Tells whether a stream has changed since its database was renamed or deleted (`docs/formats/capture.md`).

use super::options::{CaptureError, Options};
use crate::formats::batch::{Body, Splitter};
use crate::formats::meta::Meta;
use crate::formats::record::Decoder;
use crate::local::engine::{Engine, wall};
use crate::remote::replicator::connect::RemoteStream;
use highwater_base::{Millis, Offset};
use highwater_client::Head;
use highwater_disk::Disk;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

/// Enough for a claim and a small batch after it.
const READ_BYTES: u64 = 128 << 10;

/// Where a stream ended when its database left it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamEnd {
    pub(super) incarnation: u64,
    pub(super) offset: u64,
    /// The database checksum of its last commit.
    pub(super) checksum: u64,
    /// The Unix milliseconds at which the entry was recorded, or 0 before that.
    pub recorded_ms: u64,
    /// A rollback has taken the database away, because it did not exist at that time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) by_rollback: bool,
}

impl StreamEnd {
    /// The end of a mirror's stream, whose last commit has this checksum.
    pub(super) fn of(meta: &Meta, checksum: u64) -> Self {
        let (incarnation, offset) = (meta.binding.incarnation.get(), meta.stream_end.0);
        Self { incarnation, offset, checksum, recorded_ms: 0, by_rollback: false }
    }

    /// The entry with which a rollback takes a database away. The bound `copy` has fenced its stream.
    /// # Errors
    /// The copy cannot be opened.
    pub fn of_rollback(disk: &Arc<dyn Disk>, copy: &Path) -> Result<Self, CaptureError> {
        let engine = Engine::attach_for_command(disk, copy)?;
        let meta = engine.meta().clone();
        let end = Self::of(&meta, engine.last_commit().checksum);
        engine.close();
        Ok(Self { recorded_ms: wall().0, by_rollback: true, ..end })
    }

    /// Where the stream at `url` ends, or has ended a moment ago. It has no checksum, and so must not be recorded.
    /// # Errors
    /// The stream could not be read.
    #[doc(hidden)]
    pub fn read_recent(url: &str, options: &Options) -> Result<Option<Self>, CaptureError> {
        let remote = RemoteStream::new(url, options.client())?.until(Instant::now().checked_add(options.timeout));
        let of_head = |head: Head| Self {
            incarnation: head.incarnation.get(),
            offset: head.next.0,
            checksum: 0,
            recorded_ms: 0,
            by_rollback: false,
        };
        Ok(remote.find_recent()?.map(|found| of_head(found.head)))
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

    /// Whether the stream at `url` is certain to have had no later commit by `time`.
    /// # Errors
    /// The stream could not be read.
    pub fn was_last_at(&self, url: &str, time: Millis, options: &Options) -> Result<bool, CaptureError> {
        let remote = RemoteStream::new(url, options.client())?.until(Instant::now().checked_add(options.timeout));
        let has_end = |head: &Head| head.incarnation.get() == self.incarnation && head.next.0 >= self.offset;
        let Some(head) = remote.find()?.map(|found| found.head).filter(has_end) else { return Ok(false) };
        let (mut splitter, mut next) = (Splitter::at(self.offset), Offset(self.offset));
        while next < head.next {
            let read = remote.read_unless_corrupt(next, READ_BYTES, head.incarnation, 1)?;
            let Some(read) = read.filter(|read| !read.body.is_empty()) else { return Ok(false) };
            next = read.next;
            let mut bytes = &read.body[..];
            while let Some(batch) = splitter.next(&mut bytes).transpose() {
                match batch.map(|batch| batch.body) {
                    Ok(Body::Claim(_)) => {}
                    Ok(Body::Data(records)) => return Ok(first_commit_time(&records).is_some_and(|it| it > time)),
                    Err(_) => return Ok(false),
                }
            }
        }
        Ok(true)
    }
}

fn first_commit_time(mut records: &[u8]) -> Option<Millis> {
    let mut decoder = Decoder::checking();
    decoder.next(&mut records).ok()??;
    decoder.time()
}
