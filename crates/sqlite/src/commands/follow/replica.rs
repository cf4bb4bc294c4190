//! Updates a plain SQLite file the way SQLite would, with its locks and a rollback journal. Readers therefore see
//! whole commits, even after a crash.
//!
//! Source: SQLite, "Database File Format", sections 1.3 and 3, and "File Locking And Concurrency".

use super::position::{HEADER_BYTES, Position, Saved};
use crate::formats::batch::Boundary;
use crate::formats::first_page::other_page_size;
use crate::formats::journal_format;
use crate::formats::record::lock_page;
use crate::local::bind::install::require_vacant;
use crate::local::bind::{BindError, Restoring};
use crate::local::engine::file_locks::{PENDING_BYTE, lock_process};
use crate::local::engine::open::{bytes_of, is_hot};
use crate::local::engine::{Layout, PageNumber};
use highwater_base::Incarnation;
use highwater_client::Head;
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Header bytes 18 and 19: SQLite does not write a file of write version 3, and read version 1 means no WAL.
const READ_ONLY: [u8; 2] = [3, 1];

const PENDING: (u64, u64) = (PENDING_BYTE, 1);
const RESERVED: (u64, u64) = (PENDING_BYTE + 1, 1);
const READERS: (u64, u64) = (PENDING_BYTE + 2, 510);

/// New readers are held back this long while open ones finish, and then let in for [`READERS_FIRST`].
const DRAIN: Duration = Duration::from_millis(50);
const READERS_FIRST: Duration = Duration::from_secs(1);

/// Offsets in the database header.
const CHANGE_COUNTER: usize = 24;
const PAGE_COUNT: usize = 28;
const SCHEMA_COOKIE: usize = 40;
const VALID_FOR: usize = 92;

pub(super) struct Replica<'a> {
    disk: &'a Arc<dyn Disk>,
    layout: &'a Layout,
    url: String,
    /// The commit that the file holds, once that is known.
    position: Option<Position>,
    _lock: Arc<dyn File>,
}

/// The header fields by which open readers notice a change. They count the replica's own updates, because the stream's
/// values can repeat after a server restore.
#[derive(Clone, Copy)]
struct Counters {
    changes: u32,
    schema: u32,
}

impl<'a> Replica<'a> {
    /// Accepts a free path, or an earlier replica of the same stream, also from before a server restore.
    pub fn open(disk: &'a Arc<dyn Disk>, layout: &'a Layout, url: &str, head: &Head) -> Result<Self, BindError> {
        let mut versions = [0; 2];
        drop(disk.open(&layout.database, OpenMode::Read).and_then(|file| file.read_at(&mut versions, 18)));
        let mut same_stream = disk.exists(&marker(layout, head.incarnation))?;
        if let Some((previous, _)) = head.previous {
            same_stream |= disk.exists(&marker(layout, previous))? || Saved::read(&**disk, layout).url == url;
        }
        if versions != READ_ONLY || !same_stream {
            require_vacant(&**disk, layout)?;
        }
        disk.create_directory(&layout.folder)?;
        let replica = Self { disk, layout, url: url.to_owned(), position: None, _lock: lock_process(&**disk, layout)? };
        if disk.exists(&layout.sidecar("-journal"))? {
            replica.roll_back()?;
        }
        Ok(replica)
    }

    /// A working copy built from the replica's own file, if the stream continues it.
    pub fn resume(&mut self, head: &Head) -> Result<Option<(Restoring, Boundary)>, BindError> {
        self.position = None;
        let Ok(file) = self.disk.open(&self.layout.database, OpenMode::Read) else { return Ok(None) };
        for position in Saved::read(&**self.disk, self.layout).positions {
            if position.is_in(head)
                && position.boundary.offset >= head.retained
                && let Some(copy) = position.load(self.disk, self.layout, &*file)?
            {
                let boundary = position.boundary;
                self.position = Some(position);
                return Ok(Some((copy, boundary)));
            }
        }
        Ok(None)
    }

    /// Copies a replica from before a server restore to `lost/`. It may be the only file with the last commits.
    pub fn keep_if_ahead(&self, head: &Head) -> io::Result<Option<PathBuf>> {
        let positions = Saved::read(&**self.disk, self.layout).positions;
        let current = self.disk.exists(&marker(self.layout, head.incarnation))?;
        let covered = positions.first().map_or(current, |position| position.is_in(head));
        let length = bytes_of(&**self.disk, &self.layout.database)?;
        let path = self.layout.lost().join(format!("before-{}.db", head.incarnation));
        if covered || length == 0 || self.disk.exists(&path)? {
            return Ok(None);
        }
        let replica = self.disk.open(&self.layout.database, OpenMode::Read)?;
        let copy = self.disk.open(&self.layout.database_new, OpenMode::Create)?;
        let mut block = vec![0; 1 << 20];
        for offset in (0..length).step_by(block.len()) {
            let read = replica.read_at(&mut block, offset)?;
            copy.write_at(&block[..read], offset)?;
        }
        copy.set_length(length)?;
        copy.sync_all()?;
        self.disk.create_directory(&self.layout.lost())?;
        self.disk.rename(&self.layout.database_new, &path)?;
        self.disk.sync_directory(&self.layout.lost())?;
        Ok(Some(path))
    }

    fn roll_back(&self) -> io::Result<()> {
        let file = self.lock_out_readers()?;
        let path = self.layout.sidecar("-journal");
        // A reader may have rolled it back first.
        if !is_hot(&**self.disk, &path)? {
            return Ok(());
        }
        let journal = self.disk.open(&path, OpenMode::Read)?;
        if !journal_format::roll_back(&*journal, &*file)? {
            return Err(io::Error::other("the replica's journal is corrupt; delete the replica and follow again"));
        }
        self.disk.remove(&path)
    }

    /// Copies what changed in `source`, as one transaction. Waits for open read transactions.
    pub fn update(&mut self, source: &mut Restoring, incarnation: Incarnation, boundary: Boundary) -> io::Result<()> {
        let page_size = source.page_size();
        let mut changed = source.take_changed();
        let mut header = vec![0; page_size as usize];
        source.read_page(1, &mut header)?;
        header.truncate(HEADER_BYTES);
        let lock_pages = PageNumber::from(source.pages() >= lock_page(page_size));
        // A commit of the whole file may come from another database that has the same cookie.
        let all_changed = changed.len() as PageNumber + lock_pages >= source.pages();
        let cookie = |header: &[u8]| header.get(SCHEMA_COOKIE..SCHEMA_COOKIE + 4).map(<[u8]>::to_vec);
        let new_schema = all_changed || self.position.as_ref().is_none_or(|old| cookie(&old.header) != cookie(&header));
        let pages = source.pages();
        let checksum = source.checksum();
        self.announce(Position { incarnation: incarnation.get(), boundary, page_size, pages, checksum, header })?;
        self.disk.open(&marker(self.layout, incarnation), OpenMode::Create)?;

        let before = (bytes_of(&**self.disk, &self.layout.database)? / u64::from(page_size)) as PageNumber;
        if before == 0 {
            let counters = Counters { changes: 1, schema: 1 };
            write(&*self.disk.open(&self.layout.database_new, OpenMode::Create)?, source, 1..=pages, counters)?;
            self.disk.sync_directory(&self.layout.folder)?;
            return self.disk.rename(&self.layout.database_new, &self.layout.database);
        }
        changed.insert(1);
        changed.extend(pages + 1..=before);
        changed.remove(&lock_page(page_size));
        let file = self.disk.open(&self.layout.database, OpenMode::Write)?;
        lock(&*file, RESERVED)?;
        let counters = Counters {
            changes: number_at(&*file, CHANGE_COUNTER as u64)?.wrapping_add(1),
            schema: number_at(&*file, SCHEMA_COOKIE as u64)?.wrapping_add(new_schema.into()),
        };
        self.write_journal(&*file, changed.range(..=before).copied(), (page_size, before))?;
        let _exclusive = self.lock_out_readers()?;
        write(&*file, source, changed.range(..=pages).copied(), counters)?;
        self.disk.remove(&self.layout.sidecar("-journal"))
    }

    /// Records the position that the file is about to have.
    fn announce(&mut self, next: Position) -> io::Result<()> {
        let mut positions = vec![next.clone()];
        let previous = self.position.replace(next);
        if let Some(previous) = previous {
            positions.push(previous);
        }
        Saved { url: self.url.clone(), positions }.write(&**self.disk, self.layout)
    }

    /// Returns a handle that keeps readers out until it is dropped. During a long read transaction, new readers are
    /// blocked only briefly.
    fn lock_out_readers(&self) -> io::Result<Arc<dyn File>> {
        let open = || self.disk.open(&self.layout.database, OpenMode::Write);
        loop {
            let file = open()?;
            lock(&*file, PENDING)?;
            if lock_within(&*file, READERS, DRAIN)? {
                return Ok(file);
            }
            drop(file);
            let file = open()?;
            if lock_within(&*file, READERS, READERS_FIRST)? {
                return Ok(file);
            }
        }
    }

    fn write_journal(
        &self,
        file: &dyn File,
        numbers: impl Iterator<Item = PageNumber>,
        (page_size, pages): (u32, PageNumber),
    ) -> io::Result<()> {
        let journal = self.disk.open(&self.layout.record_new, OpenMode::Create)?;
        let mut page = vec![0; page_size as usize];
        let mut header = journal_format::Header::new(page_size, pages);
        for number in numbers {
            file.read_exact_at(&mut page, page_offset(number, page_size))?;
            journal.write_at(&header.encode_record(number, &page), header.bytes())?;
            header.records += 1;
        }
        journal.write_at(&header.encode(), 0)?;
        journal.set_length(header.bytes())?;
        journal.sync_data()?;
        self.disk.rename(&self.layout.record_new, &self.layout.sidecar("-journal"))?;
        self.disk.sync_directory(&self.layout.parent())
    }
}

/// An empty file that ties the replica to one history of its stream.
fn marker(layout: &Layout, incarnation: Incarnation) -> PathBuf {
    layout.folder.join(format!("replica-of-{incarnation}"))
}

fn write(
    file: &dyn File,
    source: &Restoring,
    numbers: impl Iterator<Item = PageNumber>,
    counters: Counters,
) -> io::Result<()> {
    let mut page = vec![0; source.page_size() as usize];
    for number in numbers {
        source.read_page(number, &mut page)?;
        if number == 1 {
            page[18..20].copy_from_slice(&READ_ONLY);
            let Counters { changes, schema } = counters;
            // The stream's pages are then not SQLite's, and only the header has their number.
            let is_resized = other_page_size(&page, source.page_size()).is_some();
            let pages =
                if is_resized { u32::from_be_bytes(page.as_chunks().0[PAGE_COUNT / 4]) } else { source.pages() };
            let fields =
                [(CHANGE_COUNTER, changes), (PAGE_COUNT, pages), (SCHEMA_COOKIE, schema), (VALID_FOR, changes)];
            for (at, value) in fields {
                page[at..at + 4].copy_from_slice(&value.to_be_bytes());
            }
        }
        file.write_at(&page, page_offset(number, source.page_size()))?;
    }
    file.set_length(u64::from(source.pages()) * u64::from(source.page_size()))?;
    file.sync_data()
}

fn lock(file: &dyn File, range: (u64, u64)) -> io::Result<()> {
    lock_within(file, range, Duration::MAX).map(drop)
}

fn lock_within(file: &dyn File, (offset, length): (u64, u64), timeout: Duration) -> io::Result<bool> {
    let started = Instant::now();
    while !file.try_lock_range(offset, length)? {
        if started.elapsed() >= timeout {
            return Ok(false);
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(true)
}

fn number_at(file: &dyn File, offset: u64) -> io::Result<u32> {
    let mut bytes = [0; 4];
    file.read_exact_at(&mut bytes, offset).map(|()| u32::from_be_bytes(bytes))
}

fn page_offset(number: PageNumber, page_size: u32) -> u64 {
    u64::from(number.saturating_sub(1)) * u64::from(page_size)
}
