//! Downloads a snapshot image (a copy of the database) that is stored as one commit record. If the server replaces the
//! snapshot meanwhile, the remaining pages come from a later one.
//!
//! The pages then come from different commits. Each commit overwrites the bytes that it changed, so replaying the
//! stream from the first image's commit to the last one's makes the file consistent. It is verified there against the
//! last image's checksum.

use super::source::{ProgressCounter, RESTARTS_MAX, Source};
use super::store::corrupt_snapshot;
use crate::formats::batch::Until;
use crate::formats::batch::manifest::Image;
use crate::formats::record::{
    CHUNK_PREFIX_BYTES_MAX, Decoder, Event, HEADER_BYTES, TRAILER_BYTES, chunk_extent, trailer_checksum,
};
use crate::local::bind::Restoring;
use crate::remote::replicator::StreamError;
use std::ops::Range;

impl<'a> Source<'a> {
    /// Loads an image. Returns the later source that it was finished from, if the snapshot was replaced.
    pub(super) fn load(
        &self,
        image: &Image,
        until: Until,
        restoring: &mut Restoring,
        count: ProgressCounter<'_>,
    ) -> Result<Option<Source<'a>>, StreamError> {
        restoring.start_at(image.boundary.lsn);
        let read = self.read_snapshot(image.bytes.clone(), &mut |bytes| {
            count(bytes.len(), 0);
            restoring.push(bytes)
        });
        if matches!(read, Err(StreamError::NotFound { .. })) && restoring.last_image_page() > 0 {
            return self.finish_from_later(image, until, restoring, count).map(Some);
        }
        read?;
        if restoring.lsn() != image.boundary.lsn || restoring.partial_bytes() > 0 {
            return Err(corrupt_snapshot(self.remote, image.boundary.offset, "an image has the wrong length"));
        }
        Ok(None)
    }

    fn finish_from_later(
        &self,
        first: &Image,
        until: Until,
        restoring: &mut Restoring,
        count: ProgressCounter<'_>,
    ) -> Result<Source<'a>, StreamError> {
        let not_found = || StreamError::NotFound { url: self.remote.url() };
        let mut newest_lsn = first.boundary.lsn;
        let mut attempts_without_progress = 0;
        while attempts_without_progress < RESTARTS_MAX {
            let later = Source::open(self.remote)?;
            let continues = later.found.head.incarnation == self.found.head.incarnation
                && later.snapshot.head.retained <= first.boundary.offset;
            let usable = |image: &&Image| {
                continues && image.chunked.is_none() && image.fits(until) && image.boundary.lsn >= newest_lsn
            };
            // The oldest image needs the shortest replay.
            let image = later.manifest.images.iter().rfind(usable).ok_or_else(not_found)?;
            newest_lsn = image.boundary.lsn;
            let before = restoring.last_image_page();
            match later.copy_remaining_pages(image, restoring, count) {
                Ok(checksum) => {
                    let finished = restoring.finish_mixed_image(newest_lsn, checksum);
                    finished.map_err(|error| later.image_error(error))?;
                    return Ok(later);
                }
                Err(StreamError::NotFound { .. }) if restoring.last_image_page() > before => {
                    attempts_without_progress = 0
                }
                Err(StreamError::NotFound { .. }) => attempts_without_progress += 1,
                Err(error) => return Err(error),
            }
        }
        Err(not_found())
    }

    /// Copies the pages that `restoring` lacks. Returns the image's database checksum.
    fn copy_remaining_pages(
        &self,
        image: &Image,
        restoring: &mut Restoring,
        count: ProgressCounter<'_>,
    ) -> Result<u64, StreamError> {
        let corrupt = || corrupt_snapshot(self.remote, image.boundary.offset, "an image is corrupt");
        let mut start = image.bytes.start + HEADER_BYTES as u64;
        let end = image.bytes.end.checked_sub(TRAILER_BYTES as u64).ok_or_else(corrupt)?;
        let header = self.read_range(image.bytes.start..start)?;
        let checksum = trailer_checksum(&self.read_range(end..image.bytes.end)?).ok_or_else(corrupt)?;
        // An image has no index, but each chunk starts with its length and its page numbers.
        while start < end {
            let prefix = self.read_range(start..end.min(start + CHUNK_PREFIX_BYTES_MAX as u64))?;
            let (chunk_bytes, last_page) = chunk_extent(&prefix).ok_or_else(corrupt)?;
            if last_page > restoring.last_image_page() {
                break;
            }
            start += chunk_bytes;
        }
        let mut decoder = Decoder::new().map_err(|error| self.image_error(error))?;
        decoder.next(&mut &header[..]).map_err(|_| corrupt())?;
        self.read_snapshot(start..end, &mut |mut bytes| {
            count(bytes.len(), 0);
            while let Some(event) = decoder.next(&mut bytes)? {
                if let Event::Pages { numbers, images } = event {
                    restoring.add_image_pages(numbers, images)?;
                }
            }
            Ok(())
        })?;
        Ok(checksum)
    }

    fn read_range(&self, range: Range<u64>) -> Result<bytes::Bytes, StreamError> {
        let offset = self.snapshot.offset.unwrap_or_default();
        self.remote.request(|| self.snapshots().read(offset, range.clone()))
    }
}
