//! Replicates a database whose page size is not its stream's.
//!
//! A stream keeps its first page size. Such a file is cut into pages of that size, and the last is padded with zeros,
//! which SQLite ignores. Its frames do not fit those pages, so it is only watched.

use super::context::Context;
use crate::formats::btree::ReadPage;
use crate::formats::first_page::has_other_page_size;
use crate::local::bind::bound_to;
use crate::local::engine::{Layout, PageNumber};
use highwater_disk::OpenMode;
use std::io;

/// `None` if the source has no stream yet.
pub(super) fn stream_page_size(context: &Context) -> Option<u32> {
    let binding = bound_to(&*context.disk, &context.mirror.database).ok().flatten();
    binding.or_else(|| Some(context.predecessor()?.meta.binding)).map(|binding| binding.page_size)
}

/// Whether the source, or the mirror, holds such a database.
pub(super) fn is_resized(context: &Context, layout: &Layout) -> bool {
    let differs = |size| has_other_page_size(&*context.disk.open(&layout.database, OpenMode::Read)?, size);
    layout.database.is_file() && stream_page_size(context).is_some_and(|size| differs(size).unwrap_or(false))
}

/// Fills `buffer` with the bytes at `offset` of a file that `read` yields in pages of `page_size`.
pub(super) fn read_bytes(page_size: u32, read: ReadPage<'_>, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    let mut page = vec![0; page_size as usize];
    let mut done = 0;
    while done < buffer.len() {
        let at = offset + done as u64;
        read((at / u64::from(page_size) + 1) as PageNumber, &mut page)?;
        let rest = &page[(at % u64::from(page_size)) as usize..];
        let bytes = rest.len().min(buffer.len() - done);
        buffer[done..][..bytes].copy_from_slice(&rest[..bytes]);
        done += bytes;
    }
    Ok(())
}
