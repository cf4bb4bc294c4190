//! Creates and binds a new database: one page, as SQLite writes it for an empty database in WAL mode.

use super::{BindError, BindOptions, Bound, BoundStream, Lineage, install};
use crate::formats::meta::{Checkpoint, Meta};
use crate::formats::record::{encode_image, is_page_size};
use crate::local::engine::Layout;
use crate::local::engine::open::fingerprint;
use highwater_base::Millis;
use highwater_disk::{Disk, OpenMode};
use std::sync::Arc;

/// The writer version stored in the header: the oldest supported SQLite.
const SQLITE_VERSION: u32 = 3_040_001;

pub(super) fn bind(
    disk: &Arc<dyn Disk>,
    layout: &Layout,
    options: BindOptions,
    stream: &BoundStream,
    (lineage, time): (Lineage, Option<Millis>),
) -> Result<Bound, BindError> {
    let io_error = BindError::io(layout);
    check_options(options)?;
    install::require_vacant(&**disk, layout)?;
    let page = empty_page(options.page_size, options.auto_vacuum);
    let file = disk.open(&layout.database_new, OpenMode::Create).map_err(&io_error)?;
    file.write_at(&page, 0).and_then(|()| file.sync_all()).map_err(&io_error)?;
    let binding = install::new_binding(stream, options.page_size, lineage);
    let mut segment = install::FirstSegment::create(&**disk, layout, binding.lineage, 1).map_err(&io_error)?;
    let mut read = |_, buffer: &mut [u8]| {
        buffer.copy_from_slice(&page);
        Ok(())
    };
    let checksum = encode_image(1, time, (options.page_size, 1), &mut read, &mut |bytes| segment.write(bytes))
        .map_err(&io_error)?;
    segment.sync(&**disk, layout).map_err(&io_error)?;
    let checkpoint = Checkpoint { position: segment.end, lsn: 1, pages: 1, checksum };
    let fingerprint = Some(fingerprint(&*file).map_err(&io_error)?);
    install::commit(&**disk, layout, &Meta { fingerprint, ..Meta::new(binding, checkpoint, stream.end) })?;
    Ok(Bound::Created)
}

pub(super) fn check_options(options: BindOptions) -> Result<(), BindError> {
    if !is_page_size(options.page_size) {
        return Err(BindError::Option("page_size must be a power of two from 512 to 65536"));
    }
    if options.auto_vacuum > 2 {
        return Err(BindError::Option("auto_vacuum must be 0 (none), 1 (full) or 2 (incremental)"));
    }
    Ok(())
}

/// Page 1 of an empty database in WAL mode.
///
/// Source: SQLite, "Database File Format", sections 1.3 and 1.6.
pub(crate) fn empty_page(page_size: u32, auto_vacuum: u8) -> Vec<u8> {
    let mut page = vec![0; page_size as usize];
    page[..16].copy_from_slice(b"SQLite format 3\0");
    // 65536 is stored as 1.
    let size = if page_size == 65_536 { 1 } else { page_size as u16 };
    page[16..18].copy_from_slice(&size.to_be_bytes());
    page[18..24].copy_from_slice(&[2, 2, 0, 64, 32, 32]);
    let mut number = |at: usize, value: u32| page[at..at + 4].copy_from_slice(&value.to_be_bytes());
    number(24, 1);
    number(28, 1);
    number(52, u32::from(auto_vacuum > 0));
    number(64, u32::from(auto_vacuum == 2));
    number(92, 1);
    number(96, SQLITE_VERSION);
    // An empty table leaf. Its cell area starts at the end of the page; 65536 is stored as 0.
    page[100] = 0x0d;
    page[105..107].copy_from_slice(&(page_size as u16).to_be_bytes());
    page
}
