//! Checks the structure of a SQLite database, to recognize a file that mixes pages of different commits.
//!
//! It checks what `PRAGMA integrity_check` does without evaluating SQL. So it needs none of the application's
//! collations and functions, and compares an index with its table only by their sizes.
//!
//! Source: SQLite, "Database File Format", sections 1.3 to 2.6.

mod page;
mod schema;
pub(crate) mod unwritten;

use super::record::lock_page;
use super::types::PageNumber;
use page::{Cell, Page, word};
use schema::Object;
use std::collections::BTreeMap;
use std::io;

// Fields of the database header.
const RESERVED_BYTES: usize = 20;
const CHANGE_COUNTER: usize = 24;
const PAGE_COUNT: usize = 28;
const FIRST_TRUNK: usize = 32;
const FREE_PAGES: usize = 36;
const LARGEST_ROOT: usize = 52;
const COUNT_VALID_FOR: usize = 92;

const USABLE_BYTES_MIN: usize = 480;
const POINTER_BYTES: usize = 5;
/// Only this much of a row of `sqlite_schema` is read.
const SCHEMA_ROW_BYTES_MAX: usize = 1 << 20;
/// The only defect that is not in the bytes of the page that it names.
const INDEX_SIZE_DEFECT: &str = "is an index of another size than its table";

/// Fills the buffer with a page.
pub type ReadPage<'a> = &'a mut dyn FnMut(PageNumber, &mut [u8]) -> io::Result<()>;

/// Why a database did not pass.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CheckError {
    /// The structure is broken.
    #[error("page {0} {1}")]
    Broken(PageNumber, &'static str),
    /// A page could not be read.
    #[error(transparent)]
    Io(#[from] io::Error),
}

type Checked<T = ()> = Result<T, CheckError>;

fn require(holds: bool, page: PageNumber, defect: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(CheckError::Broken(page, defect)) }
}

/// What a page is used for. The numbers are those of the pointer map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Use {
    Root = 1,
    Free = 2,
    FirstOverflow = 3,
    LaterOverflow = 4,
    Child = 5,
}

/// The use of each page of an intact database.
#[derive(Debug)]
pub struct Uses {
    pages: Vec<Option<Use>>,
    /// SQLite works with a page that nothing refers to, but it can be the only sign of a lost write.
    pub(crate) first_unused: Option<PageNumber>,
}

impl Uses {
    /// Whether the page is on the free list, so that it holds no data.
    #[must_use]
    pub fn is_free(&self, page: PageNumber) -> bool {
        self.pages.get(page as usize) == Some(&Some(Use::Free))
    }
}

/// Checks a database of up to `pages` pages. It reads each page in use once. Public for its fuzz target.
/// # Errors
/// The first defect, or an error of `read`.
pub fn check(page_size: u32, pages: PageNumber, read: ReadPage<'_>) -> Checked<Uses> {
    let uses = check_references(page_size, pages, read)?;
    uses.first_unused.map_or(Ok(uses), |page| Err(CheckError::Broken(page, "is never used")))
}

/// Like [`check`], but an unused page is no defect.
pub(crate) fn check_references(page_size: u32, pages: PageNumber, read: ReadPage<'_>) -> Checked<Uses> {
    let mut first = vec![0; page_size as usize];
    read(1, &mut first)?;
    let is_count_valid = word(&first, CHANGE_COUNTER) == word(&first, COUNT_VALID_FOR) && word(&first, PAGE_COUNT) > 0;
    let stated_pages = if is_count_valid { word(&first, PAGE_COUNT) } else { pages };
    require(stated_pages <= pages, 1, "counts more pages than there are")?;
    let usable_bytes = first.len() - usize::from(first[RESERVED_BYTES]);
    require(usable_bytes >= USABLE_BYTES_MIN, 1, "reserves too much space")?;
    let mut walk = Walk {
        read,
        page_size,
        usable_bytes,
        has_pointer_map: word(&first, LARGEST_ROOT) != 0,
        pointer_map: None,
        uses: vec![None; stated_pages as usize + 1],
        schema: Vec::new(),
    };
    walk.free_list(word(&first, FIRST_TRUNK), word(&first, FREE_PAGES))?;
    walk.trees()?;
    let first_unused = (1..=stated_pages).find(|page| walk.uses[*page as usize].is_none() && !walk.is_set_apart(*page));
    Ok(Uses { pages: walk.uses, first_unused })
}

struct Walk<'a> {
    read: ReadPage<'a>,
    page_size: u32,
    usable_bytes: usize,
    has_pointer_map: bool,
    /// The page of the pointer map that was read last.
    pointer_map: Option<(PageNumber, Vec<u8>)>,
    uses: Vec<Option<Use>>,
    schema: Vec<Object>,
}

/// A page of a b-tree that is still to be checked. Its row IDs must be above `after`, and at most `last`.
struct Subtree {
    page: PageNumber,
    depth: u32,
    after: Option<i64>,
    last: i64,
}

impl Walk<'_> {
    fn page(&mut self, number: PageNumber) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.page_size as usize];
        (self.read)(number, &mut bytes)?;
        bytes.truncate(self.usable_bytes);
        Ok(bytes)
    }

    /// The page of the pointer map that describes a page after the first.
    fn map_page(&self, page: PageNumber) -> PageNumber {
        let stride = (self.usable_bytes / POINTER_BYTES) as u32 + 1;
        let map = (page - 2) / stride * stride + 2;
        if map == lock_page(self.page_size) { map + 1 } else { map }
    }

    /// Whether nothing may refer to the page.
    fn is_set_apart(&self, page: PageNumber) -> bool {
        page == lock_page(self.page_size) || (self.has_pointer_map && page > 1 && self.map_page(page) == page)
    }

    /// Records a reference. Each page has only one, which also ends every cycle.
    fn refer(&mut self, page: PageNumber, usage: Use, parent: PageNumber) -> Checked {
        let exists = page > 0 && (page as usize) < self.uses.len() && !self.is_set_apart(page);
        require(exists, parent.max(1), "refers to a page that does not exist")?;
        let earlier = self.uses[page as usize].replace(usage);
        require(earlier.is_none(), page, "is used twice")?;
        if !self.has_pointer_map || page == 1 {
            return Ok(());
        }
        let map = self.map_page(page);
        let bytes = match self.pointer_map.take() {
            Some((cached, bytes)) if cached == map => bytes,
            _ => self.page(map)?,
        };
        let at = (page - map - 1) as usize * POINTER_BYTES;
        require(bytes[at] != 0, map, "lacks an entry of the pointer map")?;
        let matches = bytes[at] == usage as u8 && word(&bytes, at + 1) == parent;
        self.pointer_map = Some((map, bytes));
        require(matches, page, "does not match the pointer map")
    }

    fn free_list(&mut self, mut trunk: PageNumber, expected: u32) -> Checked {
        let mut found = 0;
        let mut last_trunk = 1;
        while trunk != 0 {
            self.refer(trunk, Use::Free, 0)?;
            let bytes = self.page(trunk)?;
            let leaves = word(&bytes, 4);
            require(leaves as usize <= bytes.len() / 4 - 2, trunk, "lists too many free pages")?;
            for leaf in 0..leaves as usize {
                let page = word(&bytes, 8 + 4 * leaf);
                require(page != 0, trunk, "lacks a free page")?;
                self.refer(page, Use::Free, 0)?;
            }
            found += 1 + leaves;
            last_trunk = trunk;
            trunk = word(&bytes, 0);
        }
        require(found == expected, last_trunk, "ends a free list of the wrong length")
    }

    fn trees(&mut self) -> Checked {
        self.tree(1)?;
        let mut rows = BTreeMap::new();
        let mut indexes = Vec::new();
        for object in std::mem::take(&mut self.schema).into_iter().filter(|object| object.root != 0) {
            let entries = self.tree(object.root)?;
            if object.is_table {
                rows.insert(object.table, entries);
            } else if !object.may_be_partial {
                indexes.push((object, entries));
            }
        }
        for (index, entries) in indexes {
            require(rows.get(&index.table) == Some(&entries), index.root, INDEX_SIZE_DEFECT)?;
        }
        Ok(())
    }

    /// Returns the number of entries.
    fn tree(&mut self, root: PageNumber) -> Checked<u64> {
        self.refer(root, Use::Root, 0)?;
        let mut unvisited = vec![Subtree { page: root, depth: 0, after: None, last: i64::MAX }];
        let mut entries = 0;
        let mut leaf_depth = None;
        let mut has_row_ids = None;
        while let Some(Subtree { page: number, depth, mut after, last }) = unvisited.pop() {
            let bytes = self.page(number)?;
            let page = Page::decode(&bytes, number).ok_or(CheckError::Broken(number, "is not a valid b-tree page"))?;
            let expects_row_ids = *has_row_ids.get_or_insert(page.has_row_ids);
            require(page.has_row_ids == expects_row_ids, number, "belongs to another kind of b-tree")?;
            for cell in &page.cells {
                let cell_last = cell.row_id.unwrap_or(last);
                require(
                    cell.row_id.is_none() || (after < cell.row_id && cell_last <= last),
                    number,
                    "is out of order",
                )?;
                if let Some(child) = cell.child {
                    self.refer(child, Use::Child, number)?;
                    unvisited.push(Subtree { page: child, depth: depth + 1, after, last: cell_last });
                }
                after = cell.row_id;
                if cell.child.is_none() || !page.has_row_ids {
                    entries += 1;
                    self.payload(cell, number, root == 1)?;
                }
            }
            if let Some(child) = page.rightmost {
                self.refer(child, Use::Child, number)?;
                unvisited.push(Subtree { page: child, depth: depth + 1, after, last });
            } else {
                let expected_depth = *leaf_depth.get_or_insert(depth);
                require(depth == expected_depth, number, "is at the wrong depth")?;
            }
        }
        Ok(entries)
    }

    /// Follows a cell's overflow pages.
    fn payload(&mut self, cell: &Cell<'_>, mut parent: PageNumber, is_schema: bool) -> Checked {
        let mut row = if is_schema { cell.local.to_vec() } else { Vec::new() };
        let mut missing_bytes = cell.payload_bytes - cell.local.len() as u64;
        let mut next = cell.overflow;
        let mut usage = Use::FirstOverflow;
        while missing_bytes > 0 {
            self.refer(next, usage, parent)?;
            let bytes = self.page(next)?;
            let taken = missing_bytes.min(bytes.len() as u64 - 4);
            if is_schema && row.len() < SCHEMA_ROW_BYTES_MAX {
                row.extend(&bytes[4..4 + taken as usize]);
            }
            missing_bytes -= taken;
            parent = next;
            next = word(&bytes, 0);
            usage = Use::LaterOverflow;
        }
        require(next == 0, parent, "continues a value that has ended")?;
        if is_schema {
            self.schema.push(Object::decode(&row).ok_or(CheckError::Broken(parent, "has an invalid schema row"))?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
