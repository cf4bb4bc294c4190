//! Writes the pages of commit records into a database file, in recovery and in a restore.

use crate::formats::record::{Event, lock_page};
use crate::local::engine::PageNumber;
use highwater_disk::File;
use std::io;
use std::sync::Arc;

/// The device starts writing each time the file has grown by this much, instead of at the final sync.
const WRITEBACK_BYTES: u64 = 16 << 20;

/// Writes the pages of records into a database file.
///
/// The file is truncated only at the end. An intermediate shrink therefore never frees space that a later growth needs,
/// and recovery works on a full disk. Pages that a growth adds without writing them are zeroed instead.
pub struct Applier {
    file: Arc<dyn File>,
    page_size: u32,
    /// Pages of the database after the last whole record.
    pages: PageNumber,
    /// The first page of this record's growth that was not written yet.
    next: PageNumber,
    length: u64,
}

impl Applier {
    /// Applies to a file that is at a record boundary, or somewhere between that one and a later one.
    /// # Errors
    /// Any I/O error.
    pub fn new(file: Arc<dyn File>, page_size: u32, pages: PageNumber) -> io::Result<Self> {
        let length = file.length()?;
        Ok(Self { file, page_size, pages, next: pages.saturating_add(1), length })
    }

    /// Takes the next event of a decoder.
    /// # Errors
    /// Any I/O error, or `InvalidData` for a record of another page size.
    pub fn event(&mut self, event: &Event<'_>) -> io::Result<()> {
        match event {
            Event::Begin(header) if header.page_size != self.page_size => {
                Err(io::Error::new(io::ErrorKind::InvalidData, "a record has another page size than its database"))
            }
            Event::Begin(_) => {
                self.next = self.pages.saturating_add(1);
                Ok(())
            }
            Event::Pages { numbers, images } => self.write(numbers, images),
            Event::Commit { header, .. } => {
                self.fill_gap(header.pages_after.saturating_add(1))?;
                self.pages = header.pages_after;
                Ok(())
            }
        }
    }

    fn write(&mut self, numbers: &[PageNumber], images: &[u8]) -> io::Result<()> {
        let page_bytes = self.page_size as usize;
        let mut at = 0;
        while at < numbers.len() {
            let run = (at + 1..numbers.len()).take_while(|i| numbers[*i] == numbers[at] + (i - at) as u32).count() + 1;
            if numbers[at] >= self.next {
                self.fill_gap(numbers[at])?;
                self.next = numbers[at] + run as u32;
            } else if numbers[at] + run as u32 > self.next {
                self.next = numbers[at] + run as u32;
            }
            let offset = self.offset(numbers[at]);
            self.file.write_at(&images[at * page_bytes..(at + run) * page_bytes], offset)?;
            let end = offset + (run * page_bytes) as u64;
            if end / WRITEBACK_BYTES > self.length / WRITEBACK_BYTES {
                self.file.start_writeback();
            }
            self.length = self.length.max(end);
            at += run;
        }
        Ok(())
    }

    /// Zeroes what the file holds of the pages from `next` to before `until`.
    fn fill_gap(&mut self, until: PageNumber) -> io::Result<()> {
        while self.next < until {
            let offset = self.offset(self.next);
            if offset >= self.length {
                break;
            }
            if self.next != lock_page(self.page_size) {
                let length = u64::from(self.page_size).min(self.length - offset);
                self.file.write_at(&vec![0; length as usize], offset)?;
            }
            self.next += 1;
        }
        self.next = self.next.max(until);
        Ok(())
    }

    fn offset(&self, number: PageNumber) -> u64 {
        u64::from(number - 1) * u64::from(self.page_size)
    }

    /// Gives the file its size and syncs it.
    /// # Errors
    /// Any I/O error.
    pub fn finish(self) -> io::Result<()> {
        let length = u64::from(self.pages) * u64::from(self.page_size);
        if self.file.length()? != length {
            self.file.set_length(length)?;
        }
        self.file.sync_all()
    }
}
