//! SQLite's rollback journal.
//!
//! Source: SQLite, "Database File Format", section 3.

use crate::formats::record::is_page_size;
use highwater_disk::File;
use std::collections::BTreeMap;
use std::io;

const MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];
const HEADER_BYTES: usize = 28;
const SECTOR_BYTES: u32 = 512;
const PATH_BYTES_MAX: u64 = 4_096;
/// Where a database's header says which journal it has, and the two values.
pub(crate) const JOURNAL_MODE: u64 = 18;
pub(crate) const ROLLBACK_JOURNAL: [u8; 2] = [1, 1];
pub(crate) const WRITE_AHEAD_LOG: [u8; 2] = [2, 2];

/// The start of a segment: one sector, which the segment's page records follow.
pub(crate) struct Header {
    pub records: u32,
    nonce: u32,
    /// The size of the database's file before the transaction.
    pages: u32,
    sector_bytes: u32,
    page_size: u32,
}

impl Header {
    /// A segment without records.
    pub fn new(page_size: u32, pages: u32) -> Self {
        Self { records: 0, nonce: 0, pages, sector_bytes: SECTOR_BYTES, page_size }
    }

    /// `None` if no segment starts there.
    fn read(journal: &dyn File, offset: u64) -> io::Result<Option<Self>> {
        let mut bytes = [0; HEADER_BYTES];
        if journal.read_at(&mut bytes, offset)? < HEADER_BYTES || !bytes.starts_with(&MAGIC) {
            return Ok(None);
        }
        let [records, nonce, pages, sector_bytes, page_size] = [8, 12, 16, 20, 24].map(|at| number(&bytes[at..]));
        let valid = is_page_size(page_size) && sector_bytes.is_power_of_two() && (32..=65_536).contains(&sector_bytes);
        Ok(valid.then_some(Self { records, nonce, pages, sector_bytes, page_size }))
    }

    pub fn encode(&self) -> Vec<u8> {
        let fields = [self.records, self.nonce, self.pages, self.sector_bytes, self.page_size].map(u32::to_be_bytes);
        [&MAGIC, fields.as_flattened()].concat()
    }

    /// The size of the segment.
    pub fn bytes(&self) -> u64 {
        u64::from(self.sector_bytes) + u64::from(self.records) * u64::from(self.page_size + 8)
    }

    pub fn encode_record(&self, page_number: u32, page: &[u8]) -> Vec<u8> {
        let sampled = page.iter().rev().skip(199).step_by(200);
        let checksum = sampled.fold(self.nonce, |sum, byte| sum.wrapping_add(u32::from(*byte)));
        [&page_number.to_be_bytes(), page, &checksum.to_be_bytes()].concat()
    }
}

fn number(bytes: &[u8]) -> u32 {
    u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

/// Undoes the journal's transaction, durably. The caller holds the database's exclusive lock, and then deletes the journal.
///
/// Returns `false`, and changes nothing, if the journal has no valid header or its transaction spans several databases.
/// # Errors
/// Any I/O error.
pub fn roll_back(journal: &dyn File, database: &dyn File) -> io::Result<bool> {
    let Some(undo) = Undo::read(journal)?.filter(|undo| !undo.has_super_journal) else { return Ok(false) };
    let mut page = vec![0; undo.page_size as usize];
    for (number, offset) in undo.offsets {
        journal.read_exact_at(&mut page, offset)?;
        database.write_at(&page, u64::from(number - 1) * u64::from(undo.page_size))?;
    }
    database.set_length(u64::from(undo.pages) * u64::from(undo.page_size))?;
    database.sync_all()?;
    Ok(true)
}

/// The database as it was before a journal's transaction.
pub(crate) struct Undo {
    pub page_size: u32,
    pub pages: u32,
    /// Where the journal has each page that the transaction may have changed.
    pub offsets: BTreeMap<u32, u64>,
    /// The journal ends with the name of another, which decides whether the transaction committed.
    pub has_super_journal: bool,
}

impl Undo {
    /// `None` if the journal has no valid header.
    pub fn read(journal: &dyn File) -> io::Result<Option<Self>> {
        let Some(first) = Header::read(journal, 0)? else { return Ok(None) };
        let offsets = find_pages(journal, &first)?;
        let has_super_journal = has_super_journal(journal)?;
        Ok(Some(Self { page_size: first.page_size, pages: first.pages, offsets, has_super_journal }))
    }

    /// Whether it is the journal of a database's first transaction, which has not committed. One across several
    /// databases commits once its super-journal no longer `exists`.
    pub fn empties_database(journal: &dyn File, exists: impl FnOnce(&[u8]) -> bool) -> io::Result<bool> {
        let is_first = Header::read(journal, 0)?.is_some_and(|first| first.pages == 0);
        Ok(is_first && (!has_super_journal(journal)? || super_journal(journal)?.is_some_and(|path| exists(&path))))
    }
}

/// The random number of the transaction that has begun to write the journal. Unlike the header's magic number, it is
/// there before the first sync.
pub(crate) fn transaction_nonce(journal: &dyn File) -> io::Result<Option<u32>> {
    let mut bytes = [0; HEADER_BYTES];
    journal.read_at(&mut bytes, 0)?;
    Ok(is_page_size(number(&bytes[24..])).then(|| number(&bytes[12..])))
}

/// SQLite writes the database file only under a journal with a valid header.
pub(crate) fn has_header(journal: &dyn File) -> io::Result<bool> {
    Ok(Header::read(journal, 0)?.is_some())
}

/// The free pages that `page` lists, if it can be a trunk of the free list in a database of `pages` pages.
///
/// Source: SQLite, "Database File Format", section 1.5. Public for its fuzz target.
#[must_use]
pub fn free_leaves(page: &[u8], pages: u32) -> Vec<u32> {
    let mut words = page.as_chunks().0.iter().copied().map(u32::from_be_bytes);
    match (words.next(), words.next()) {
        (Some(next_trunk), Some(count)) if next_trunk <= pages && count as usize <= words.len() => {
            words.take(count as usize).filter(|leaf| (2..=pages).contains(leaf)).collect()
        }
        _ => Vec::new(),
    }
}

/// The path of the file that decides a transaction across several databases, by being deleted at its commit. Public for
/// its fuzz target.
/// # Errors
/// Any I/O error.
pub fn super_journal(journal: &dyn File) -> io::Result<Option<Vec<u8>>> {
    let mut trailer = [0; 8 + MAGIC.len()];
    let end = journal.length()?.saturating_sub(trailer.len() as u64);
    journal.read_at(&mut trailer, end)?;
    let bytes = u64::from(number(&trailer));
    if !trailer.ends_with(&MAGIC) || bytes > end.min(PATH_BYTES_MAX) {
        return Ok(None);
    }
    let mut path = vec![0; bytes as usize];
    journal.read_at(&mut path, end - bytes)?;
    Ok(Some(path))
}

fn has_super_journal(journal: &dyn File) -> io::Result<bool> {
    let mut trailer = [0; MAGIC.len()];
    journal.read_at(&mut trailer, journal.length()?.saturating_sub(MAGIC.len() as u64))?;
    Ok(trailer == MAGIC)
}

/// Stops at the first record that was not written whole. The database file was not changed beyond it.
fn find_pages(journal: &dyn File, first: &Header) -> io::Result<BTreeMap<u32, u64>> {
    let mut offsets = BTreeMap::new();
    let page_bytes = first.page_size as usize;
    let mut record = vec![0; page_bytes + 8];
    let mut offset = 0;
    while let Some(segment) = Header::read(journal, offset)? {
        offset += u64::from(first.sector_bytes);
        for _ in 0..segment.records {
            let complete = journal.read_at(&mut record, offset)? == record.len();
            let page_number = number(&record);
            let page = &record[4..4 + page_bytes];
            if !complete || page_number == 0 || record != segment.encode_record(page_number, page) {
                return Ok(offsets);
            }
            if page_number <= first.pages {
                offsets.insert(page_number, offset + 4);
            }
            offset += record.len() as u64;
        }
        offset = offset.next_multiple_of(first.sector_bytes.into());
    }
    Ok(offsets)
}
