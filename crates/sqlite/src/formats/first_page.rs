//! What page 1 shows of a database, and whether that has taken another's place in a stream.
//!
//! Source: SQLite, "Database File Format", section 1.3.

use super::journal_format::{JOURNAL_MODE, WRITE_AHEAD_LOG};
use super::record::{header_page_size, is_page_size, is_zero};
use super::reserved::is_encrypted;
use highwater_disk::File;
use std::io;
use std::ops::Range;

pub(crate) const MAGIC: &[u8] = b"SQLite format 3\0";
pub(crate) const HEADER_BYTES: usize = 100;
const RESERVED_BYTES: usize = 20;
const CHANGE_COUNTER: Range<usize> = 24..28;
const PAGES: Range<usize> = 28..32;
const PAGES_VALID_FOR: Range<usize> = 92..96;
const FIRST_TRUNK: Range<usize> = 32..36;
const FREE_PAGES: Range<usize> = 36..40;
const LARGEST_ROOT: Range<usize> = 52..56;
const WRITER_VERSION: Range<usize> = 96..100;
const SCHEMA_COOKIE: Range<usize> = 40..44;

fn field(page: &[u8], bytes: Range<usize>) -> u32 {
    u32::from_be_bytes(page[bytes].as_chunks().0[0])
}

/// Whether a file with these first bytes is a database, or can be a copy of one that is still being written.
pub(crate) fn can_begin_database(start: &[u8]) -> bool {
    start.starts_with(MAGIC) || MAGIC.starts_with(start) || is_zero(start)
}

/// Each commit in rollback mode adds one, unless its connection has kept the exclusive lock since its last commit.
pub(crate) fn change_counter(page: &[u8]) -> u32 {
    field(page, CHANGE_COUNTER)
}

/// The size of a database whose file has this many pages. The file can be longer, as when it grows in chunks.
pub(crate) fn database_pages(page: &[u8], file_pages: u32) -> u32 {
    let is_valid = field(page, PAGES) > 0 && field(page, PAGES_VALID_FOR) == change_counter(page);
    if is_valid { field(page, PAGES).min(file_pages) } else { file_pages }
}

/// The `SQLITE_VERSION_NUMBER` of the library that raised the change counter last.
pub(crate) fn writer_version(page: &[u8]) -> u32 {
    field(page, WRITER_VERSION)
}

/// The first page of the free list, or 0.
pub(crate) fn first_trunk(page: &[u8]) -> u32 {
    field(page, FIRST_TRUNK)
}

/// What a database of this size holds besides its free pages. Those of an encrypted one count too.
pub(crate) fn used_bytes(page: &[u8], database_bytes: u64) -> u64 {
    let free_pages = if is_encrypted(page) { 0 } else { field(page, FREE_PAGES) };
    database_bytes.saturating_sub(u64::from(free_pages) * u64::from(header_page_size(page)))
}

pub(crate) fn has_auto_vacuum(page: &[u8]) -> bool {
    field(page, LARGEST_ROOT) != 0
}

pub(crate) fn is_in_wal_mode(page: &[u8]) -> bool {
    page[JOURNAL_MODE as usize..].starts_with(&WRITE_AHEAD_LOG)
}

/// Whether a database header has a format beyond WAL, as with SQLite's `wal2` branch or Turso's MVCC.
#[must_use]
pub fn has_later_format(header: &[u8]) -> bool {
    matches!(header.get(JOURNAL_MODE as usize..), Some([write, read, ..]) if write == read && *read > WRITE_AHEAD_LOG[0])
}

/// The size of SQLite's pages, if that is not `stream_page_size`.
pub(crate) fn other_page_size(page: &[u8], stream_page_size: u32) -> Option<u32> {
    let size = header_page_size(page);
    (page.starts_with(MAGIC) && is_page_size(size) && size != stream_page_size).then_some(size)
}

pub(crate) fn has_other_page_size(database: &dyn File, stream_page_size: u32) -> io::Result<bool> {
    let mut header = [0; HEADER_BYTES];
    database.read_at(&mut header, 0)?;
    Ok(other_page_size(&header, stream_page_size).is_some())
}

/// Checksums and encryption change the rest of the page with every write.
fn is_plain(page: &[u8]) -> bool {
    page.starts_with(MAGIC) && page[RESERVED_BYTES] == 0
}

/// Whether the schema table has changed under the same cookie, so that an open connection would keep the old schema.
pub(crate) fn hides_new_schema(before: &[u8], after: &[u8]) -> bool {
    let has_schema = before[SCHEMA_COOKIE] != [0; 4];
    // The stream's first page may hold several of SQLite's.
    let table = HEADER_BYTES..before.len().min(header_page_size(before) as usize).max(HEADER_BYTES);
    let has_same_cookie = before[SCHEMA_COOKIE] == after[SCHEMA_COOKIE];
    is_plain(before) && has_schema && has_same_cookie && before[table.clone()] != after[table]
}

/// SQLite only raises these big-endian counters.
pub(crate) fn has_gone_back(before: &[u8], after: &[u8]) -> bool {
    is_plain(before) && (after[CHANGE_COUNTER] < before[CHANGE_COUNTER] || after[SCHEMA_COOKIE] < before[SCHEMA_COOKIE])
}

/// Whether no commits of SQLite lead from one page to the other.
pub(crate) fn is_other_database(before: &[u8], after: &[u8]) -> bool {
    has_gone_back(before, after) || hides_new_schema(before, after)
}

/// Whether `after` is another database, and has no higher cookie that would make a connection read its schema.
pub(crate) fn may_keep_old_schema(before: &[u8], after: &[u8]) -> bool {
    after[SCHEMA_COOKIE] <= before[SCHEMA_COOKIE] && is_other_database(before, after)
}
