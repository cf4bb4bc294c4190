//! Encodes the pages in which a file differs from the last commit.

use crate::formats::record::{Encoder, Header, Sink, lock_page, page_hash};
use crate::formats::types::PageNumber;
use crate::local::bind::existing::FileGeometry;
use crate::local::engine::wall;
use highwater_disk::File;
use std::io;

pub(super) struct Changes<'a> {
    file: &'a dyn File,
    shape: &'a FileGeometry,
    pages: Vec<PageNumber>,
    checksum: u64,
}

impl<'a> Changes<'a> {
    /// `None` unless `before` has the given page count and checksum, which are those of the last commit.
    pub fn find(
        file: &'a dyn File,
        shape: &'a FileGeometry,
        before: &dyn File,
        (pages_before, checksum_before): (PageNumber, u64),
    ) -> io::Result<Option<Self>> {
        let page_size = u64::from(shape.page_size);
        if before.length()? < u64::from(pages_before) * page_size {
            return Ok(None);
        }
        let mut changes = Self { file, shape, pages: Vec::new(), checksum: 0 };
        let mut old = vec![0; page_size as usize];
        let mut new = old.clone();
        let mut old_checksum = 0;
        for number in (1..=shape.pages.max(pages_before)).filter(|number| *number != lock_page(shape.page_size)) {
            if number <= pages_before {
                before.read_exact_at(&mut old, u64::from(number - 1) * page_size)?;
                old_checksum ^= page_hash(number, &old);
            }
            if number <= shape.pages {
                shape.read_page(file, number, &mut new)?;
                changes.checksum ^= page_hash(number, &new);
                if number == 1 || number > pages_before || new != old {
                    changes.pages.push(number);
                }
            }
        }
        Ok((old_checksum == checksum_before).then_some(changes))
    }

    /// Returns the database checksum.
    pub fn encode(&self, lsn: u64, sink: Sink<'_>) -> io::Result<u64> {
        let Self { file, shape, pages, checksum } = self;
        let header = Header {
            lsn,
            synced: 0,
            page_size: shape.page_size,
            pages_after: shape.pages,
            page_count: pages.len() as u32,
        };
        let mut encoder = Encoder::take()?;
        encoder.begin_at(header, Some(wall()));
        for number in pages {
            encoder.page(*number, &mut |page| shape.read_page(*file, *number, page), sink)?;
        }
        encoder.finish(*checksum, sink)?;
        encoder.release();
        Ok(*checksum)
    }
}
