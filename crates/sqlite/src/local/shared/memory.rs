//! The layout of the shared memory: a header, and tables that grow without moving.
//!
//! The header and each table's first chunk get disk space only as far as they are used, so that a small database stays
//! small. Release 0.1.0 allocates all of each, at the same offsets.
//!
//! A member is a process that has the database open. Each has a unique ID, and a slot in the member table.

use highwater_disk::memory::{self, Memory};
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock, Weak};

/// Each process locks one of SQLite's 510 reader bytes.
pub(crate) const PROCESSES_MAX: usize = 510;

/// Builds with another value refuse to attach. It follows the number of fields; change the digit with their order or meaning.
const MAGIC: u64 = magic(b'2');
/// The same layout, created by a release that knows neither version 3 records nor version 2 batches.
const MAGIC_OLD_FORMATS: u64 = magic(b'1');

const fn magic(digit: u8) -> u64 {
    u64::from_le_bytes([b'H', b'W', b'S', b'H', b'M', digit, Word::Progress as u8, TABLES as u8])
}

/// Words in the header and in a table's first chunk. Each further chunk is twice as large.
const CHUNK_WORDS: usize = 8 << 10;
/// Enough for two words for each of 2^32 pages.
const CHUNKS_MAX: usize = 21;
const TABLES: usize = Table::PageHashes as usize + 1;

/// The part of the header that has disk space.
pub(super) const HEADER_WORDS: usize = 5 << 10;
/// SQLite uses the wal-index in regions of this size.
pub(super) const WAL_REGION_WORDS: usize = 4 << 10;

// Sections of the header, in words.
const ALLOCATED: usize = 40;
pub(super) const LOCKS: usize = 48;
pub(super) const POSITIONS: usize = 64;
const MEMBERS: usize = 128;
pub(super) const TEXTS: usize = MEMBERS + PROCESSES_MAX;
const _: () = assert!((Word::Takeovers as usize) < ALLOCATED && ALLOCATED + TABLES <= LOCKS);
const _: () = assert!(POSITIONS + 3 * 9 <= Word::Depositions as usize && (Word::IncomingEnd as usize) < MEMBERS);

/// A single shared value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Word {
    Magic,
    /// Identifies the boot and this very file, so that a copy or a file from before a power loss is not trusted.
    Origin,
    /// The commit of the checkpoint in `meta`.
    Checkpoint,
    /// The last member ID issued. IDs are not reused.
    LastMember,
    /// Entries of the member table that were ever used.
    Slots,
    /// Start of the newest log segment.
    Segment,
    /// Start of the newest segment whose name and header are durable.
    SyncedSegment,
    /// The log below this position is durable.
    Synced,
    SyncFailed,
    /// The log below this position was promised a background sync.
    SyncDue,
    /// File offset at which the zeros ahead of the log end.
    Zeroed,
    /// The member whose commit is undecided, or 0.
    Writer,
    /// That commit's last `-wal` frame.
    CommitFrame,
    /// That commit writes a gap: a page that an earlier commit added without writing it.
    WritesGap,
    /// No page below this one is a gap; 0 if there are none.
    FirstGap,
    /// The database file has disk space up to here.
    Reserved,
    /// The database file holds the log below this position, perhaps unsynced.
    Backfilled,
    /// Every page of the database file has a checksum.
    Verifying,
    DatabasePages,
    WalPages,
    /// `MetaFile::state`.
    MetaFile,
    /// Overrides `max_pending_bytes` unless 0.
    BacklogMax,

    /// One of the attached processes claimed the stream under the epoch in `meta`, so any of them can continue it.
    Claimed,
    /// Counts replication steps that make another process's replicator state stale.
    ReplicationSteps,
    /// The highest commit that a `synced()` call waits for.
    SyncTarget,
    /// `synced()` calls made, and how many of them have resolved.
    SyncRequested,
    SyncResolved,
    /// Changes whenever a waiting `synced()` should look again.
    Progress,

    // Release 0.1.0 ignores the words from here on, so its processes can share the memory.
    /// No process has written since the database was restored or caught up.
    Standby,
    /// The server's clock at the last claim.
    ClaimTime,
    /// When a standby last saw the stream grow; 0 if the stream has since been idle for a while.
    OwnerSeenAt,
    /// The last commit that may have inserted outbox rows; 0 if the database has no outbox.
    OutboxCommit,
    /// Counts the saves of the relay's state.
    OutboxVersion,
    /// A write has failed for lack of space, and no commit has succeeded since.
    DiskFull,
    /// The `Role`, as a number.
    Role,
    /// When a standby last read its stream, in Unix milliseconds.
    ContactAt,
    /// How often the database has taken its stream over since the first process attached.
    Takeovers,
    // These follow the positions.
    /// Changes when the owner learns that it was replaced without its consent.
    Depositions = 96,
    /// When the last takeover ended, in Unix milliseconds.
    TookOverAt,
    /// When the server last said that the database has no writer, in Unix milliseconds; 0 if it has one.
    VacantAt,
    /// Changes when the server responds again after a failure.
    Reconnects,
    /// When the running download began, in Unix milliseconds, or 0.
    DownloadingSince,
    /// The range of the stream that the file `incoming` holds.
    IncomingStart,
    IncomingEnd,
}

/// An array of words, initially zero.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Table {
    WalIndex,
    DatabaseChecksums,
    WalChecksums,
    /// For each commit frame, the end of its log record.
    FrameEnds,
    PageHashes,
}

/// One process's view of the shared state.
pub(crate) struct Shared {
    /// This member's ID, which is also the byte it holds in the lock file.
    pub id: u64,
    /// Its index in the member table.
    pub slot: usize,
    /// `shm` and the lock file. `None` if no other process can attach.
    files: Option<(Arc<dyn File>, Weak<dyn File>)>,
    header: Arc<dyn Memory>,
    chunks: [[OnceLock<Arc<dyn Memory>>; CHUNKS_MAX]; TABLES],
    /// The words of each table's first chunk that this process has mapped and knows to have disk space.
    usable_words: [AtomicUsize; TABLES],
}

impl Shared {
    /// State for a database that one process has opened exclusively.
    pub fn private() -> Arc<Self> {
        Self::enter(None, memory::private(CHUNK_WORDS * 8), 0)
    }

    /// Maps `file`, which is empty for the first process.
    pub fn map(file: Arc<dyn File>, lock: &Arc<dyn File>, slot: usize) -> io::Result<Arc<Self>> {
        let header = file.map_sparse(0, CHUNK_WORDS * 8)?;
        header.allocate(whole_pages(HEADER_WORDS) * 8)?;
        if ![0, MAGIC, MAGIC_OLD_FORMATS].contains(&header.words()[Word::Magic as usize].load(SeqCst)) {
            return Err(io::Error::other(
                "another release of Highwater has it open; use one release for the command and all processes",
            ));
        }
        Ok(Self::enter(Some((file, Arc::downgrade(lock))), header, slot))
    }

    fn enter(files: Option<(Arc<dyn File>, Weak<dyn File>)>, header: Arc<dyn Memory>, slot: usize) -> Arc<Self> {
        let mut shared =
            Self { id: 0, slot, files, header, chunks: Default::default(), usable_words: Default::default() };
        if shared.get(Word::Magic) == 0 {
            shared.set(Word::Magic, MAGIC);
        }
        shared.id = shared.increment(Word::LastMember);
        shared.raise(Word::Slots, slot as u64 + 1);
        shared.members()[slot].store(shared.id << 32, SeqCst);
        Arc::new(shared)
    }

    /// Whether processes of an older release may be attached, so that only what they can read may be written.
    pub fn uses_old_formats(&self) -> bool {
        self.get(Word::Magic) == MAGIC_OLD_FORMATS
    }

    pub fn use_old_formats(&self) {
        self.set(Word::Magic, MAGIC_OLD_FORMATS);
    }

    pub fn is_private(&self) -> bool {
        self.files.is_none()
    }

    /// Whether a member is still attached. If that cannot be determined, it counts as attached and keeps its locks.
    pub fn is_alive(&self, id: u64) -> bool {
        let lock = self.files.as_ref().filter(|_| id != self.id).and_then(|(_, lock)| lock.upgrade());
        lock.is_none_or(|lock| lock.is_range_locked(id, 1).unwrap_or(true))
    }

    /// A word per process: its ID in the high half, its SQLite locks in the low half.
    pub fn members(&self) -> &[AtomicU64] {
        &self.header()[MEMBERS..][..self.get(Word::Slots) as usize]
    }

    pub fn processes(&self) -> usize {
        self.members()
            .iter()
            .map(|member| member.load(SeqCst) >> 32)
            .filter(|id| *id != 0 && self.is_alive(*id))
            .count()
    }

    pub(super) fn header(&self) -> &[AtomicU64] {
        self.header.words()
    }

    pub fn word(&self, word: Word) -> &AtomicU64 {
        &self.header()[word as usize]
    }

    pub fn get(&self, word: Word) -> u64 {
        self.word(word).load(SeqCst)
    }

    pub fn set(&self, word: Word, value: u64) {
        self.word(word).store(value, SeqCst);
    }

    pub fn raise(&self, word: Word, value: u64) {
        self.word(word).fetch_max(value, SeqCst);
    }

    /// Returns the new value.
    pub fn increment(&self, word: Word) -> u64 {
        self.word(word).fetch_add(1, SeqCst) + 1
    }

    /// Wakes the callers of `synced()` in all processes.
    pub fn notify(&self) {
        self.increment(Word::Progress);
        memory::wake(self.word(Word::Progress));
    }

    /// The table from `index` on, which is allocated if necessary. It covers the entry's page, or its wal-index region.
    pub fn entries(&self, table: Table, index: usize) -> io::Result<&[AtomicU64]> {
        let usable = self.usable_words[table as usize].load(SeqCst);
        if index < usable
            && let Some(memory) = self.chunks[table as usize][0].get()
        {
            return Ok(&memory.words()[index..usable]);
        }
        let chunk = chunk_of(index);
        if chunk == 0 {
            self.extend_first_chunk(table, index)?;
            return self.entries(table, index);
        }
        let before = (CHUNK_WORDS << chunk) - CHUNK_WORDS;
        let cell = &self.chunks[table as usize][chunk];
        let memory = match cell.get() {
            Some(memory) => memory,
            None => {
                let bytes = (CHUNK_WORDS << chunk) * 8;
                let memory = match &self.files {
                    Some((file, _)) => file.map(offset_of(table, before), bytes)?,
                    None => memory::private(bytes),
                };
                self.header()[ALLOCATED + table as usize].fetch_or(1 << chunk, SeqCst);
                cell.get_or_init(|| memory)
            }
        };
        Ok(&memory.words()[index - before..])
    }

    #[cold]
    fn extend_first_chunk(&self, table: Table, index: usize) -> io::Result<()> {
        let cell = &self.chunks[table as usize][0];
        let memory = match (cell.get(), &self.files) {
            (Some(memory), _) => memory,
            (None, Some((file, _))) => {
                let memory = file.map_sparse(offset_of(table, 0), CHUNK_WORDS * 8)?;
                cell.get_or_init(|| memory)
            }
            (None, None) => cell.get_or_init(|| memory::private(CHUNK_WORDS * 8)),
        };
        let words_min = if matches!(table, Table::WalIndex) { WAL_REGION_WORDS } else { 1 };
        let words = whole_pages((index + 1).next_power_of_two().max(words_min));
        memory.allocate(words * 8)?;
        self.header()[ALLOCATED + table as usize].fetch_or(1, SeqCst);
        self.usable_words[table as usize].fetch_max(words, SeqCst);
        Ok(())
    }

    pub fn entry(&self, table: Table, index: usize) -> io::Result<&AtomicU64> {
        Ok(&self.entries(table, index)?[0])
    }

    /// Allocates the entries below `end`, so that using them cannot fail in this process.
    pub fn allocate(&self, table: Table, end: usize) -> io::Result<()> {
        self.entry(table, end.min(CHUNK_WORDS - 1))?;
        for chunk in 1..=chunk_of(end) {
            let first_entry = (CHUNK_WORDS << chunk) - CHUNK_WORDS;
            self.entry(table, first_entry)?;
        }
        Ok(())
    }

    pub fn is_allocated(&self, table: Table, index: usize) -> bool {
        index < self.usable_words[table as usize].load(SeqCst)
            || self.header()[ALLOCATED + table as usize].load(SeqCst) >> chunk_of(index) & 1 == 1
    }

    /// Reads an entry without needing disk space.
    pub fn read(&self, table: Table, index: usize) -> io::Result<u64> {
        if !self.is_allocated(table, index) {
            return Ok(0);
        }
        match (self.entry(table, index), &self.files) {
            (Ok(entry), _) => Ok(entry.load(SeqCst)),
            (Err(_), Some((file, _))) if index < CHUNK_WORDS => read_word(&**file, offset_of(table, index)),
            (Err(error), _) => Err(error),
        }
    }

    /// Stops sharing the memory in a forked child, because SQLite writes to the wal-index when it rolls back an
    /// inherited transaction.
    pub fn unshare(&self) {
        self.header.unshare();
        for memory in self.chunks.iter().flatten().filter_map(OnceLock::get) {
            memory.unshare();
        }
    }
}

/// Rounds up to the pages of this machine, since a write through a mapping needs disk space for all of its page.
fn whole_pages(words: usize) -> usize {
    // SAFETY: the call only reads a constant.
    let page_bytes = usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(CHUNK_WORDS * 8);
    words.next_multiple_of(page_bytes / 8).min(CHUNK_WORDS)
}

/// Reads without a mapping. Holes and the space after the end read as zero.
fn read_word(file: &dyn File, offset: u64) -> io::Result<u64> {
    let mut bytes = [0; 8];
    file.read_at(&mut bytes, offset)?;
    Ok(u64::from_ne_bytes(bytes))
}

fn chunk_of(index: usize) -> usize {
    (index / CHUNK_WORDS + 1).ilog2() as usize
}

/// Where the file stores an entry.
fn offset_of(table: Table, index: usize) -> u64 {
    let words = CHUNK_WORDS << chunk_of(index);
    let before = words - CHUNK_WORDS;
    (CHUNK_WORDS + before * TABLES + words * table as usize + index - before) as u64 * 8
}

pub(crate) fn origin(disk: &dyn Disk, file: &dyn File) -> Option<u64> {
    Some(u128::from_le_bytes(highwater_disk::system::boot_id(disk)?) as u64 ^ file.identity().ok()??)
}

/// Whether an engine has created this very file during this boot.
pub(crate) fn is_original(disk: &dyn Disk, file: &dyn File) -> bool {
    read_word(file, Word::Origin as u64 * 8).is_ok_and(|found| found == origin(disk, file).unwrap_or(0))
}

/// The page checksums, by page index, that killed processes left in `path`. `None` unless they are still exact.
pub(crate) fn leftover_checksums(
    disk: &dyn Disk,
    path: &Path,
    checkpoint_lsn: u64,
) -> Option<impl Fn(usize) -> u32 + use<>> {
    let file = disk.open(path, OpenMode::Read).ok()?;
    let expected = [(Word::Origin, origin(disk, &*file)?), (Word::Checkpoint, checkpoint_lsn)];
    let read = move |offset| read_word(&*file, offset).unwrap_or(0);
    let known_layout = [MAGIC, MAGIC_OLD_FORMATS].contains(&read(Word::Magic as u64 * 8));
    let exact = known_layout && expected.into_iter().all(|(word, value)| read(word as u64 * 8) == value);
    exact.then_some(move |index| read(offset_of(Table::DatabaseChecksums, index)) as u32)
}

/// `Word::OutboxCommit` as running or killed processes have it in `path`. `None` unless it is still exact.
pub(crate) fn leftover_outbox_commit(disk: &dyn Disk, path: &Path) -> Option<u64> {
    let file = disk.open(path, OpenMode::Read).ok()?;
    let read = |word: Word| read_word(&*file, word as u64 * 8).ok();
    let is_exact = read(Word::Magic)? == MAGIC && read(Word::Origin)? == origin(disk, &*file)?;
    read(Word::OutboxCommit).filter(|_| is_exact)
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_disk::OsDisk;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn tables_get_disk_space_as_they_are_used_and_keep_their_offsets() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("shm");
        let file = OsDisk::new().open(&path, OpenMode::Create).expect("it opens");
        let first = Shared::map(file.clone(), &file, 0).expect("it maps");
        let second = Shared::map(file.clone(), &file, 1).expect("it maps");
        let allocated_words = || path.metadata().expect("it exists").blocks() as usize * 512 / 8;
        first.entry(Table::FrameEnds, 3).expect("space").store(7, SeqCst);
        assert!(allocated_words() <= whole_pages(HEADER_WORDS) + 2 * whole_pages(1));

        for index in [600, CHUNK_WORDS - 1, CHUNK_WORDS] {
            assert_eq!(second.read(Table::FrameEnds, index).expect("it reads"), 0);
            first.entry(Table::FrameEnds, index).expect("space").store(index as u64, SeqCst);
            assert_eq!(second.read(Table::FrameEnds, index).expect("it reads"), index as u64);
        }
        // As release 0.1.0 maps it.
        let whole_chunk = file.map(offset_of(Table::FrameEnds, 0), CHUNK_WORDS * 8).expect("it maps");
        assert_eq!(whole_chunk.words()[3].load(SeqCst), 7);
    }
}
