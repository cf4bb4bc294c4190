//! SQLite's rollback journal.
//!
//! Source: SQLite, "Database File Format", section 3.

use crate::formats::record::is_page_size;
use highwater_disk::File;
use std::io;

const MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];
const HEADER_BYTES: usize = 28;
const SECTOR_BYTES: u32 = 512;

/// The start of a segment: one sector, which the segment's page records follow.
pub(crate) struct Header {
    pub records: u32,
    nonce: u32,
    /// The size of the database before the transaction.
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
    let Some(first) = Header::read(journal, 0)? else { return Ok(false) };
    let mut trailer = [0; MAGIC.len()];
    journal.read_exact_at(&mut trailer, journal.length()? - MAGIC.len() as u64)?;
    // Such a journal ends with the name of a super-journal, which decides whether the transaction committed.
    if trailer == MAGIC {
        return Ok(false);
    }
    restore_pages(journal, database, &first)?;
    database.set_length(u64::from(first.pages) * u64::from(first.page_size))?;
    database.sync_all()?;
    Ok(true)
}

/// Stops at the first record that was not written whole. The database file was not changed beyond it.
fn restore_pages(journal: &dyn File, database: &dyn File, first: &Header) -> io::Result<()> {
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
                return Ok(());
            }
            if page_number <= first.pages {
                database.write_at(page, u64::from(page_number - 1) * page_bytes as u64)?;
            }
            offset += record.len() as u64;
        }
        offset = offset.next_multiple_of(first.sector_bytes.into());
    }
    Ok(())
}
