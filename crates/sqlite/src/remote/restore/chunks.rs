//! Downloads a snapshot image (a copy of the database) that is stored as chunks of pages.
//!
//! Chunks that an interrupted attempt left in the file are kept. If the snapshot is replaced meanwhile, the missing
//! ones come from a later image, and the replay of the commits up to that image makes the file consistent.

use super::source::{Meter, RESTARTS_MAX, Source};
use super::width::Width;
use super::workers;
use crate::formats::batch::Until;
use crate::formats::batch::chunks::Chunked;
use crate::formats::batch::manifest::Image;
use crate::local::bind::{BindError, Restoring};
use crate::remote::replicator::StreamError;
use highwater_base::Digest;
use highwater_disk::File;
use std::collections::BTreeSet;

/// The device starts writing after this many bytes, instead of at the final sync.
const WRITEBACK_BYTES: u64 = 16 << 20;

/// The file being filled.
struct Target<'a> {
    file: &'a dyn File,
    /// Its length before this attempt.
    leftover_bytes: u64,
    /// The positions of the chunks that it lacks.
    missing: BTreeSet<usize>,
}

impl<'a> Source<'a> {
    /// Loads an image. Returns the later source that it was finished from, if the snapshot was replaced.
    pub(super) fn load_chunks(
        &self,
        (first, chunked): (&Image, &Chunked),
        until: Until,
        width: &Width,
        restoring: &mut Restoring,
        meter: &mut Meter<'_>,
    ) -> Result<Option<Source<'a>>, StreamError> {
        let not_found = || StreamError::NotFound { url: self.remote.url() };
        let file = restoring.file();
        let leftover_bytes = file.length().map_err(BindError::Io)?;
        let mut target = Target { file: &*file, leftover_bytes, missing: (0..chunked.count()).collect() };
        let mut later: Option<Source<'a>> = None;
        let mut current = chunked.clone();
        let mut attempts_without_progress = 0;
        loop {
            let source = later.as_ref().unwrap_or(self);
            let missing_before = target.missing.len();
            let error = match source.copy_missing(&current, width, &mut target, meter) {
                Ok(()) => break,
                Err(error @ StreamError::Damaged { .. }) => error,
                Err(error) => return Err(error),
            };
            let next = Source::open(self.remote)?;
            if next.found.head.incarnation != self.found.head.incarnation {
                return Err(StreamError::Replaced { url: self.remote.url() });
            }
            let is_listed = next.manifest.images.iter().any(|image| image.chunked.as_ref() == Some(&current));
            if is_listed || next.snapshot.digest == source.snapshot.digest {
                return Err(error);
            }
            attempts_without_progress =
                if target.missing.len() < missing_before { 0 } else { attempts_without_progress + 1 };
            if attempts_without_progress > RESTARTS_MAX || next.snapshot.head.retained > first.boundary.offset {
                return Err(not_found());
            }
            let usable = next
                .manifest
                .images
                .iter()
                .filter(|image| image.fits(until) && image.boundary.lsn >= first.boundary.lsn);
            let continues = |image: &&Chunked| {
                (image.page_size, image.chunk_pages) == (chunked.page_size, chunked.chunk_pages)
                    && image.consistent_lsn >= current.consistent_lsn
            };
            // The oldest image needs the shortest replay.
            current = usable.filter_map(|image| image.chunked.as_ref()).rfind(continues).ok_or_else(not_found)?.clone();
            later = Some(next);
        }
        let loaded = Chunked { consistent_lsn: current.consistent_lsn, ..chunked.clone() };
        restoring.adopt_image(first.boundary.lsn, &loaded).map_err(BindError::Io)?;
        Ok(later)
    }

    fn copy_missing(
        &self,
        image: &Chunked,
        width: &Width,
        target: &mut Target<'_>,
        meter: &mut Meter<'_>,
    ) -> Result<(), StreamError> {
        let store = self.chunks();
        let chunks = store.list(image)?;
        let Target { file, leftover_bytes, missing } = target;
        // A later image may be shorter. The commits up to it cut the pages that it lacks.
        let positions = Vec::from_iter(missing.range(..chunks.len()).copied());
        let copy = |position: usize| {
            let range = image.range(position);
            if range.end <= *leftover_bytes {
                let mut pages = vec![0; (range.end - range.start) as usize];
                file.read_exact_at(&mut pages, range.start).map_err(BindError::Io)?;
                if Digest::of(&pages) == chunks[position].content {
                    return Ok(false);
                }
            }
            file.write_at(&store.pages(image, position, &chunks[position])?, range.start).map_err(BindError::Io)?;
            if range.end / WRITEBACK_BYTES > range.start / WRITEBACK_BYTES {
                file.start_writeback();
            }
            Ok(true)
        };
        workers::for_each_on(
            width.workers(self.remote),
            &positions,
            image.chunk_bytes(),
            copy,
            |position, downloaded| {
                missing.remove(&position);
                let bytes = chunks[position].stored_bytes as usize;
                if downloaded { meter.add(bytes, 0) } else { meter.skip(bytes) }
            },
        )
    }
}
