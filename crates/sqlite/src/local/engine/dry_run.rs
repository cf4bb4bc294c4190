//! Computes the page hashes that a database file would have after recovery, without writing to it.

use super::pages::{Change, PageTable};
use crate::formats::record::{Event, PreviousPage, page_hash, pages_of};
use crate::formats::types::PageNumber;
use highwater_disk::File;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// Memory for pages that are rebuilt from logged byte ranges. The log is read once more for each such amount.
const REBUILT_BYTES_MAX: usize = if cfg!(test) { 4 << 10 } else { 32 << 20 };

/// Decodes the log from the checkpoint to its end.
pub(super) type Replay<'a> =
    &'a dyn Fn(PreviousPage<'_>, &mut dyn FnMut(Event<'_>) -> io::Result<()>) -> io::Result<()>;

/// Advances `table` from the checkpoint to the end of the log.
pub(super) fn advance(table: &mut PageTable, page_size: u32, file: &dyn File, replay: Replay<'_>) -> io::Result<()> {
    let page_bytes = page_size as usize;
    let mut partly_logged = BTreeSet::new();
    let mut hashes = Vec::new();
    // The hashes of these pages are wrong until they are replaced below.
    let mut note_page = |number: PageNumber, _: &mut [u8]| {
        partly_logged.insert(number);
        Ok(())
    };
    replay(&mut note_page, &mut |event| {
        match event {
            Event::Begin(_) => hashes.clear(),
            Event::Pages { numbers, images } => {
                let pages = numbers.iter().zip(images.chunks_exact(page_bytes));
                hashes.extend(pages.map(|(number, page)| (*number, page_hash(*number, page))));
            }
            Event::Commit { header, checksum, .. } => {
                table.apply(Change { pages_after: header.pages_after, checksum, hashes: std::mem::take(&mut hashes) });
            }
        }
        Ok(())
    })?;
    let partly_logged = Vec::from_iter(partly_logged);
    for numbers in partly_logged.chunks((REBUILT_BYTES_MAX / page_bytes).max(1)) {
        let pages = rebuild(numbers, page_bytes, file, replay)?;
        let hashes = pages.iter().map(|(number, page)| (*number, page_hash(*number, page))).collect();
        table.apply(Change { pages_after: table.pages(), checksum: table.checksum(), hashes });
    }
    Ok(())
}

/// The final images of the `wanted` pages, except those that were truncated after their last write.
fn rebuild(
    wanted: &[PageNumber],
    page_bytes: usize,
    file: &dyn File,
    replay: Replay<'_>,
) -> io::Result<BTreeMap<PageNumber, Vec<u8>>> {
    let is_wanted = |number: PageNumber| wanted.binary_search(&number).is_ok();
    let pages = RefCell::new(BTreeMap::<PageNumber, Vec<u8>>::new());
    let mut read_file = pages_of(file);
    let mut previous = |number: PageNumber, page: &mut [u8]| {
        match pages.borrow().get(&number) {
            Some(image) => page.copy_from_slice(image),
            None if is_wanted(number) => read_file(number, page)?,
            None => {}
        }
        Ok(())
    };
    replay(&mut previous, &mut |event| {
        let mut pages = pages.borrow_mut();
        match event {
            Event::Begin(_) => {}
            Event::Pages { numbers, images } => {
                for (number, image) in numbers.iter().zip(images.chunks_exact(page_bytes)) {
                    if is_wanted(*number) {
                        pages.insert(*number, image.to_vec());
                    }
                }
            }
            Event::Commit { header, .. } => drop(pages.split_off(&header.pages_after.saturating_add(1))),
        }
        Ok(())
    })?;
    Ok(pages.into_inner())
}
