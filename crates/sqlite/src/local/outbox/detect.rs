//! Finds out from a database's pages whether it may have an outbox.
//!
//! Asking SQLite would take a connection, whose locks could make the application's statements busy. A database without
//! an outbox must not pay that price. A false positive costs one query.

use crate::formats::record::header_page_size;
use highwater_disk::{Disk, File, OpenMode};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// How the table's row in `sqlite_schema` starts, in UTF-8. SQLite keeps at least 39 bytes of a row on its page.
const SCHEMA_ROW: &[u8] = b"tablehighwater_outbox";
/// The start of the same text in UTF-16, of either byte order.
const SCHEMA_ROW_UTF16: &[u8] = b"t\0a\0b\0l\0e\0h\0i\0g\0h\0w\0a\0t\0e";

/// Bytes of the file header, which precedes the b-tree header on page 1.
const FILE_HEADER_BYTES: usize = 100;
const INTERIOR_PAGE: u8 = 5;
const LEAF_PAGE: u8 = 13;
const INTERIOR_HEADER_BYTES: usize = 12;

/// Whether a page may hold the outbox's schema row.
#[must_use]
pub fn mentions_outbox(page: &[u8]) -> bool {
    [SCHEMA_ROW, SCHEMA_ROW_UTF16].iter().any(|text| memchr::memmem::find(page, text).is_some())
}

/// Walks the schema's b-tree in a database file that nothing is writing. A malformed tree counts as having an outbox.
/// # Errors
/// Any I/O error.
pub fn may_have_outbox(file: &dyn File, page_size: u32) -> io::Result<bool> {
    let mut page = vec![0; page_size as usize];
    let mut pending = vec![1_u32];
    let mut visited = BTreeSet::new();
    while let Some(number) = pending.pop() {
        if number == 0 || !visited.insert(number) {
            return Ok(true);
        }
        file.read_exact_at(&mut page, u64::from(number - 1) * u64::from(page_size))?;
        let header = if number == 1 { FILE_HEADER_BYTES } else { 0 };
        match page.get(header) {
            Some(&LEAF_PAGE) if !mentions_outbox(&page) => {}
            Some(&INTERIOR_PAGE) => match children(&page, header) {
                Some(children) => pending.extend(children),
                None => return Ok(true),
            },
            _ => return Ok(true),
        }
    }
    Ok(false)
}

/// [`may_have_outbox`] for a closed database file.
/// # Errors
/// Any I/O error.
pub fn file_may_have_outbox(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut header = [0; FILE_HEADER_BYTES];
    file.read_exact_at(&mut header, 0)?;
    may_have_outbox(&*file, header_page_size(&header))
}

/// The pages below an interior page. `None` if it is malformed.
fn children(page: &[u8], header: usize) -> Option<Vec<u32>> {
    let u16_at = |at: usize| Some(usize::from(u16::from_be_bytes(*page.get(at..)?.first_chunk()?)));
    let u32_at = |at: usize| Some(u32::from_be_bytes(*page.get(at..)?.first_chunk()?));
    let rightmost = u32_at(header + 8)?;
    let mut children = vec![rightmost];
    for cell in 0..u16_at(header + 3)? {
        let cell_offset = u16_at(header + INTERIOR_HEADER_BYTES + 2 * cell)?;
        children.push(u32_at(cell_offset)?);
    }
    Some(children)
}
