//! Binds an existing, non-empty database to a stream, which sets it up for replication. All of its pages become the
//! first commit.

use super::parallel::encode_image;
use super::{BindError, BindProgress, Bound, BoundStream, Lineage, install};
use crate::formats::journal_format;
use crate::formats::meta::{Checkpoint, Meta};
use crate::formats::record::{Sink, header_page_size, is_page_size};
use crate::local::engine::Layout;
use crate::local::engine::open::{fingerprint, is_hot};
use highwater_base::Millis;
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::sync::Arc;

/// Pages between two calls of `progress`.
const PROGRESS_PAGES: u32 = 1024;

/// The page size, page count and journal mode of a database file, read from its header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileGeometry {
    pub page_size: u32,
    pub pages: u32,
    /// The first 100 bytes, converted to WAL mode.
    pub header: [u8; 100],
    /// Whether the file is already in WAL mode.
    is_wal: bool,
}

/// Rejects a database whose last transactions are still in a journal or `-wal`.
pub(crate) fn reject_journals(disk: &dyn Disk, layout: &Layout) -> Result<(), BindError> {
    for suffix in ["-wal", "-journal"] {
        let journal = layout.sidecar(suffix);
        if is_hot(disk, &journal).map_err(BindError::io(layout))? {
            return Err(BindError::HotJournal { journal: journal.display().to_string() });
        }
    }
    Ok(())
}

/// Undoes the transaction of a hot journal, if there is one. The caller has locked SQLite out.
pub(crate) fn roll_back_journal(disk: &dyn Disk, layout: &Layout, database: &dyn File) -> Result<(), BindError> {
    let journal = layout.sidecar("-journal");
    if is_hot(disk, &journal)? {
        if !journal_format::roll_back(&*disk.open(&journal, OpenMode::Read)?, database)? {
            return Err(BindError::HotJournal { journal: journal.display().to_string() });
        }
        disk.remove(&journal)?;
        disk.sync_directory(&layout.parent())?;
    }
    Ok(())
}

pub(super) fn bind(
    disk: &Arc<dyn Disk>,
    layout: &Layout,
    database: &dyn File,
    stream: &BoundStream,
    (lineage, time): (Lineage, Option<Millis>),
    progress: BindProgress<'_>,
) -> Result<Bound, BindError> {
    let io_error = BindError::io(layout);
    let shape = FileGeometry::of(database, layout)?;
    let binding = install::new_binding(stream, shape.page_size, lineage);
    let mut segment = install::FirstSegment::create(&**disk, layout, binding.lineage, 1).map_err(&io_error)?;
    let checksum = shape.encode(database, (1, time), &mut |bytes| segment.write(bytes), progress).map_err(&io_error)?;
    segment.sync(&**disk, layout).map_err(&io_error)?;
    if !shape.is_wal {
        // A single sector, so the write is atomic. A crash from here on leaves an unbound database in WAL mode, which
        // any SQLite can read.
        database.write_at(&shape.header, 0).map_err(&io_error)?;
    }
    // Sync even if the header was not written: an interrupted earlier attempt, or the program that copied the file, may
    // have left it unsynced.
    database.sync_all().map_err(&io_error)?;
    let checkpoint = Checkpoint { position: segment.end, lsn: 1, pages: shape.pages, checksum };
    let fingerprint = Some(fingerprint(database).map_err(&io_error)?);
    let meta = Meta { fingerprint, image_end: segment.end, ..Meta::new(binding, checkpoint, stream.end) };
    install::commit(&**disk, layout, &meta)?;
    Ok(Bound::Existing { pages: shape.pages })
}

impl FileGeometry {
    pub fn of(database: &dyn File, layout: &Layout) -> Result<Self, BindError> {
        let io_error = BindError::io(layout);
        let length = database.length().map_err(&io_error)?;
        let mut header = [0; 100];
        let read = database.read_at(&mut header, 0).map_err(&io_error)?;
        read_shape(header, read, length).map_err(|why| BindError::NotADatabase {
            path: layout.database.display().to_string(),
            why: why.to_string(),
        })
    }

    pub fn read_page(&self, database: &dyn File, number: u32, page: &mut [u8]) -> io::Result<()> {
        database.read_exact_at(page, u64::from(number - 1) * u64::from(self.page_size))?;
        if number == 1 {
            page[..100].copy_from_slice(&self.header);
        }
        Ok(())
    }

    /// Encodes all pages as one commit. Returns the database checksum.
    pub fn encode(
        &self,
        database: &dyn File,
        (lsn, time): (u64, Option<Millis>),
        sink: Sink<'_>,
        progress: BindProgress<'_>,
    ) -> io::Result<u64> {
        let mut read = |number: u32, page: &mut [u8]| {
            self.read_page(database, number, page)?;
            if number.is_multiple_of(PROGRESS_PAGES) || number == self.pages {
                progress(number.into(), self.pages.into());
            }
            Ok(())
        };
        encode_image(lsn, time, (self.page_size, self.pages), &mut read, sink)
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidHeader {
    #[error("it does not begin with SQLite's header; an encrypted database cannot be bound")]
    Magic,
    #[error("its page size is {0}")]
    PageSize(u32),
    #[error("its format versions are {0} and {1}")]
    Versions(u8, u8),
    #[error("its header says {pages} pages, but the file has {on_disk}")]
    PageCount { pages: u64, on_disk: u64 },
    #[error("it exceeds SQLite's maximum page count")]
    TooLarge,
}

/// Reads the header of a database file.
///
/// Source: SQLite, "Database File Format", section 1.3.
pub(crate) fn read_shape(mut header: [u8; 100], read: usize, length: u64) -> Result<FileGeometry, InvalidHeader> {
    if read < 100 || header[..16] != *b"SQLite format 3\0" {
        return Err(InvalidHeader::Magic);
    }
    let number = |at: usize| u32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
    let page_size = header_page_size(&header[..]);
    if !is_page_size(page_size) {
        return Err(InvalidHeader::PageSize(page_size));
    }
    if header[18] > 2 || header[19] > 2 || header[18] == 0 || header[19] == 0 {
        return Err(InvalidHeader::Versions(header[18], header[19]));
    }
    let counter = number(24);
    let stated = number(28);
    let valid_for = number(92);
    let on_disk = length / u64::from(page_size);
    // The header's page count is valid only if the last writer updated it.
    let pages = if stated > 0 && counter == valid_for { u64::from(stated) } else { on_disk };
    if pages == 0 || pages > on_disk {
        return Err(InvalidHeader::PageCount { pages, on_disk });
    }
    let pages = u32::try_from(pages).map_err(|_| InvalidHeader::TooLarge)?;
    let is_wal = header[18] == 2 && header[19] == 2;
    if !is_wal {
        header[18..20].copy_from_slice(&[2, 2]);
        // Increment the change counter, as SQLite does for a new journal mode, so that other connections drop their
        // caches.
        let counter = counter.wrapping_add(1).to_be_bytes();
        header[24..28].copy_from_slice(&counter);
        header[28..32].copy_from_slice(&pages.to_be_bytes());
        header[92..96].copy_from_slice(&counter);
    }
    Ok(FileGeometry { page_size, pages, header, is_wal })
}
