//! The space that a database can reserve at the end of each page, for a checksum or for encryption.
//!
//! Source: SQLite, "Database File Format", section 1.3.4, and "The Checksum VFS Shim".

use super::record::{header_page_size, is_page_size, is_zero};
use super::wal_format::Checksum;
use highwater_disk::File;
use std::io;
use std::ops::Range;

pub(crate) const RESERVED_BYTES: usize = 20;
/// What the checksum VFS reserves.
const CHECKSUM_BYTES: usize = 8;
/// Part of the header that is zero in plain text.
const UNUSED_HEADER: Range<usize> = 72..92;

/// Whether a checksum or a cipher covers the header, so that only the application's own SQLite may change it.
pub(crate) fn protects_header(database: &dyn File) -> io::Result<bool> {
    let mut header = [0; 100];
    database.read_at(&mut header, 0)?;
    let page_size = header_page_size(&header);
    if !header.starts_with(b"SQLite format 3\0") || !is_page_size(page_size) {
        return Ok(false);
    }
    let mut page = vec![0; page_size as usize];
    database.read_at(&mut page, 0)?;
    let (content, reserved) = page.split_at(page.len() - usize::from(header[RESERVED_BYTES]));
    if reserved.len() == CHECKSUM_BYTES && !is_encrypted(&header) {
        let sum = Checksum::default().update(content, false);
        return Ok(reserved == sum.0.map(u32::to_le_bytes).as_flattened());
    }
    Ok(!is_zero(reserved))
}

/// Whether only the start of this header is plain text, as SQLCipher can leave it.
pub(crate) fn is_encrypted(header: &[u8]) -> bool {
    header[RESERVED_BYTES] > 0 && !is_zero(&header[UNUSED_HEADER])
}
