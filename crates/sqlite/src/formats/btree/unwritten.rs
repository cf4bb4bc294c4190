//! Tells a database that is only partly written from one with other damage.
//!
//! A file that gets its final size first has zeros wherever its writer has yet to come.

use super::{CheckError, INDEX_SIZE_DEFECT, ReadPage, check_references};
use crate::formats::record::is_zero;
use crate::formats::types::PageNumber;
use std::io;

/// A page that begins or ends with this many zeros may have been written in part.
const ZERO_BYTES_MIN: usize = 8;

/// What is missing from the page of the first defect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unwritten {
    /// The database stays broken for as long as this page has only zeros.
    Page(PageNumber),
    PartOfPage(PageNumber),
}

/// `None` if the database is intact, or if zeros do not explain its first defect.
pub(crate) fn find(page_size: u32, pages: PageNumber, read: ReadPage<'_>) -> io::Result<Option<Unwritten>> {
    // As they were read, because the writer may fill a page right afterwards.
    let mut is_blank = vec![false; pages as usize + 1];
    let mut has_blank_end = vec![false; pages as usize + 1];
    let checked = check_references(page_size, pages, &mut |number, page| {
        read(number, page)?;
        let (start, end) = (&page[..ZERO_BYTES_MIN], &page[page.len() - ZERO_BYTES_MIN..]);
        has_blank_end[number as usize] = is_zero(start) || is_zero(end);
        is_blank[number as usize] = is_zero(start) && is_zero(page);
        Ok(())
    });
    match checked {
        Err(CheckError::Io(error)) => Err(error),
        Ok(_) | Err(CheckError::Broken(_, INDEX_SIZE_DEFECT)) => Ok(None),
        Err(CheckError::Broken(page, _)) if is_blank[page as usize] => Ok(Some(Unwritten::Page(page))),
        Err(CheckError::Broken(page, _)) => Ok(has_blank_end[page as usize].then_some(Unwritten::PartOfPage(page))),
    }
}
