//! Verifies a snapshot image whose pages come from several commits, by a trial restore.
//!
//! The trial replays the commits that make the image consistent. To save disk space, it stores only the pages that
//! those commits change.

use super::uploader::Uploader;
use crate::formats::batch::chunks::Chunked;
use crate::formats::batch::{Boundary, Until};
use crate::formats::record::page_hash;
use crate::local::bind::{BindError, Restoring};
use crate::remote::replicator::StreamError;
use crate::remote::restore::source::{Meter, Report, Source};
use crate::remote::restore::workers;
use highwater_disk::Disk;
use std::path::Path;
use std::sync::Arc;

pub(super) struct TrialRestore<'a> {
    pub disk: &'a Arc<dyn Disk>,
    /// The path of the sparse working copy.
    pub path: &'a Path,
    pub source: &'a Source<'a>,
    pub uploader: &'a Uploader<'a>,
    pub boundary: Boundary,
    pub image: &'a Chunked,
}

impl TrialRestore<'_> {
    /// `Damaged` unless the image and the commits after it give the database checksum of its consistent commit.
    pub fn run(&self, report: Report<'_>) -> Result<(), StreamError> {
        let (changed, pages_after) = self.with_copy(|probe| {
            probe.take_changed();
            self.replay(probe, &Chunked { consistent_lsn: u64::MAX, ..self.image.clone() })?;
            Ok((probe.take_changed(), probe.pages()))
        })?;
        self.with_copy(|copy| {
            let file = copy.file();
            let chunks = self.uploader.chunks(self.image);
            let load = |position: usize| {
                let pages = self.uploader.store.pages(self.image, position, &chunks[position])?;
                let mut omitted = 0;
                for (number, page) in self.image.pages_of(position, &pages) {
                    if changed.contains(&number) {
                        file.write_at(page, u64::from(number - 1) * page.len() as u64).map_err(BindError::Io)?;
                    } else if number <= pages_after {
                        omitted ^= page_hash(number, page);
                    }
                }
                Ok(omitted)
            };
            let chunk_bytes = self.image.chunk_bytes();
            let mut meter = Meter::new(chunks.len() as u64 * chunk_bytes, report);
            let mut omitted = 0;
            workers::for_each(
                self.source.remote,
                &Vec::from_iter(0..chunks.len()),
                chunk_bytes,
                load,
                |_, checksum| {
                    omitted ^= checksum;
                    meter.add(chunk_bytes as usize, 0);
                },
            )?;
            copy.omit_pages(omitted);
            self.replay(copy, self.image)?;
            if copy.is_consistent() {
                Ok(())
            } else {
                Err(self.uploader.store.corrupt("the stream ends before an image"))
            }
        })
    }

    fn replay(&self, copy: &mut Restoring, image: &Chunked) -> Result<(), StreamError> {
        copy.adopt_image(self.boundary.lsn, image).map_err(BindError::Io)?;
        let mut reader = self.source.reader(self.boundary, Until::commit(self.image.consistent_lsn));
        self.source.replay(&mut reader, copy, &mut |_, _| ())
    }

    fn with_copy<T>(&self, work: impl FnOnce(&mut Restoring) -> Result<T, StreamError>) -> Result<T, StreamError> {
        let mut copy = Restoring::begin(self.disk, self.path)?;
        let result = work(&mut copy);
        copy.abandon().map_err(BindError::Io)?;
        result
    }
}
