//! Updates a plain SQLite file the way SQLite would, with its locks and a rollback journal. Readers therefore see
//! whole commits, even after a crash.
//!
//! Source: SQLite, "Database File Format", sections 1.3 and 3, and "File Locking And Concurrency".

use crate::bind::laydown::require_vacant;
use crate::bind::{BindError, Restoring};
use crate::engine::file_locks::{PENDING_BYTE, lock_process};
use crate::engine::open::{bytes_of, is_hot};
use crate::engine::{Layout, PageNumber};
use crate::record::{is_page_size, lock_page};
use highwater_base::Incarnation;
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Header bytes 18 and 19: SQLite does not write a file of write version 3, and read version 1 means no WAL.
const READ_ONLY: [u8; 2] = [3, 1];
const JOURNAL_MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];
const SECTOR_BYTES: u32 = 512;

const PENDING: (u64, u64) = (PENDING_BYTE, 1);
const RESERVED: (u64, u64) = (PENDING_BYTE + 1, 1);
const EXCLUSIVE: (u64, u64) = (PENDING_BYTE, 512);

pub(super) struct Replica<'a> {
    disk: &'a dyn Disk,
    layout: &'a Layout,
    _lock: Arc<dyn File>,
}

impl<'a> Replica<'a> {
    /// Accepts a free path, or an earlier replica of the same stream.
    pub fn open(disk: &'a dyn Disk, layout: &'a Layout, incarnation: Incarnation) -> Result<Self, BindError> {
        let (marker, mut versions) = (layout.folder.join(format!("replica-of-{incarnation}")), [0; 2]);
        drop(disk.open(&layout.database, OpenMode::Read).and_then(|file| file.read_at(&mut versions, 18)));
        if versions != READ_ONLY || !disk.exists(&marker)? {
            require_vacant(disk, layout)?;
        }
        disk.create_directory(&layout.folder)?;
        let replica = Self { disk, layout, _lock: lock_process(disk, layout)? };
        disk.open(&marker, OpenMode::Create)?;
        disk.sync_directory(&layout.folder)?;
        if disk.exists(&layout.beside("-journal"))? {
            replica.roll_back()?;
        }
        Ok(replica)
    }

    fn roll_back(&self) -> io::Result<()> {
        let (file, path) = (self.disk.open(&self.layout.database, OpenMode::Write)?, self.layout.beside("-journal"));
        lock(&*file, EXCLUSIVE)?;
        // A reader may have rolled it back first.
        if !is_hot(self.disk, &path)? {
            return Ok(());
        }
        let journal = self.disk.open(&path, OpenMode::Read)?;
        let (records, pages, page_size) =
            (number_at(&*journal, 8)?, number_at(&*journal, 16)?, number_at(&*journal, 24)?);
        if !is_page_size(page_size) {
            return Err(io::Error::other("the replica's journal is corrupt; delete the replica and follow again"));
        }
        let mut page = vec![0; page_size as usize];
        for at in (0..records).map(|index| record_offset(index, page_size)) {
            journal.read_exact_at(&mut page, at + 4)?;
            file.write_at(&page, page_offset(number_at(&*journal, at)?, page_size))?;
        }
        file.set_length(u64::from(pages) * u64::from(page_size))?;
        file.sync_all()?;
        self.disk.remove(&path)
    }

    /// Copies what changed in `source`, as one transaction. Waits for open read transactions.
    pub fn update(&self, source: &mut Restoring) -> io::Result<()> {
        let (page_size, mut changed) = (source.page_size(), source.take_changed());
        let before = (bytes_of(self.disk, &self.layout.database)? / u64::from(page_size)) as PageNumber;
        changed.insert(1);
        changed.extend(source.pages() + 1..=before);
        changed.remove(&lock_page(page_size));
        if before == 0 {
            write(&*self.disk.open(&self.layout.database_new, OpenMode::Create)?, source, 1..=source.pages())?;
            return self.disk.rename(&self.layout.database_new, &self.layout.database);
        }
        let file = self.disk.open(&self.layout.database, OpenMode::Write)?;
        lock(&*file, RESERVED)?;
        self.write_journal(&*file, changed.range(..=before).copied(), (page_size, before))?;
        lock(&*file, PENDING).and_then(|()| lock(&*file, EXCLUSIVE))?;
        write(&*file, source, changed.range(..=source.pages()).copied())?;
        self.disk.remove(&self.layout.beside("-journal"))
    }

    fn write_journal(
        &self,
        file: &dyn File,
        numbers: impl Iterator<Item = PageNumber>,
        (page_size, pages): (u32, PageNumber),
    ) -> io::Result<()> {
        let journal = self.disk.open(&self.layout.record_new, OpenMode::Create)?;
        let (mut page, mut records) = (vec![0; page_size as usize], 0);
        for number in numbers {
            file.read_exact_at(&mut page, page_offset(number, page_size))?;
            let checksum: u32 = page.iter().rev().skip(199).step_by(200).map(|byte| u32::from(*byte)).sum();
            journal.write_at(
                &[&number.to_be_bytes(), &page[..], &checksum.to_be_bytes()].concat(),
                record_offset(records, page_size),
            )?;
            records += 1;
        }
        let fields = [records, 0, pages, SECTOR_BYTES, page_size].map(u32::to_be_bytes);
        journal.write_at(&[&JOURNAL_MAGIC, fields.as_flattened()].concat(), 0)?;
        journal.set_length(record_offset(records, page_size))?;
        journal.sync_data()?;
        self.disk.rename(&self.layout.record_new, &self.layout.beside("-journal"))?;
        self.disk.sync_directory(&self.layout.parent())
    }
}

fn write(file: &dyn File, source: &Restoring, numbers: impl Iterator<Item = PageNumber>) -> io::Result<()> {
    let mut page = vec![0; source.page_size() as usize];
    for number in numbers {
        source.read_page(number, &mut page)?;
        if number == 1 {
            page[18..20].copy_from_slice(&READ_ONLY);
            // A new change counter makes readers drop their cache.
            for (at, value) in [(24, source.lsn() as u32), (28, source.pages()), (92, source.lsn() as u32)] {
                page[at..at + 4].copy_from_slice(&value.to_be_bytes());
            }
        }
        file.write_at(&page, page_offset(number, source.page_size()))?;
    }
    file.set_length(u64::from(source.pages()) * u64::from(source.page_size()))?;
    file.sync_data()
}

fn lock(file: &dyn File, (offset, length): (u64, u64)) -> io::Result<()> {
    while !file.try_lock_range(offset, length)? {
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

fn number_at(file: &dyn File, offset: u64) -> io::Result<u32> {
    let mut bytes = [0; 4];
    file.read_exact_at(&mut bytes, offset).map(|()| u32::from_be_bytes(bytes))
}

fn page_offset(number: PageNumber, page_size: u32) -> u64 {
    u64::from(number.saturating_sub(1)) * u64::from(page_size)
}

fn record_offset(index: u32, page_size: u32) -> u64 {
    u64::from(SECTOR_BYTES) + u64::from(index) * u64::from(page_size + 8)
}
