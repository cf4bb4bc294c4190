//! The layout of the shared memory: a header, and tables that grow without moving.
//!
//! A member is a process that has the database open. Each has a unique ID, and a slot in the member table.

use highwater_disk::memory::{self, Memory};
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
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

// Sections of the header, in words.
const ALLOCATED: usize = 40;
pub(super) const LOCKS: usize = 48;
pub(super) const POSITIONS: usize = 64;
const MEMBERS: usize = 128;
pub(super) const TEXTS: usize = MEMBERS + PROCESSES_MAX;
const _: () = assert!((Word::DiskFull as usize) < ALLOCATED && ALLOCATED + TABLES <= LOCKS);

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
}

impl Shared {
    /// State for a database that one process has opened exclusively.
    pub fn private() -> Arc<Self> {
        Self::enter(None, memory::private(CHUNK_WORDS * 8), 0)
    }

    /// Maps `file`, which is empty for the first process.
    pub fn map(file: Arc<dyn File>, lock: &Arc<dyn File>, slot: usize) -> io::Result<Arc<Self>> {
        let header = file.map(0, CHUNK_WORDS * 8)?;
        if ![0, MAGIC, MAGIC_OLD_FORMATS].contains(&header.words()[Word::Magic as usize].load(SeqCst)) {
            return Err(io::Error::other(
                "another release of Highwater has it open; use one release for the command and all processes",
            ));
        }
        Ok(Self::enter(Some((file, Arc::downgrade(lock))), header, slot))
    }

    fn enter(files: Option<(Arc<dyn File>, Weak<dyn File>)>, header: Arc<dyn Memory>, slot: usize) -> Arc<Self> {
        let mut shared = Self { id: 0, slot, files, header, chunks: Default::default() };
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

    /// The table from `index` to the end of its chunk, which is allocated if necessary.
    pub fn entries(&self, table: Table, index: usize) -> io::Result<&[AtomicU64]> {
        let chunk = chunk_of(index);
        let words = CHUNK_WORDS << chunk;
        let before = (CHUNK_WORDS << chunk) - CHUNK_WORDS;
        let cell = &self.chunks[table as usize][chunk];
        let memory = match cell.get() {
            Some(memory) => memory,
            None => {
                let offset = offset_of(table, before);
                let memory = match &self.files {
                    Some((file, _)) => file.map(offset, words * 8)?,
                    None => memory::private(words * 8),
                };
                self.header()[ALLOCATED + table as usize].fetch_or(1 << chunk, SeqCst);
                cell.get_or_init(|| memory)
            }
        };
        Ok(&memory.words()[index - before..])
    }

    pub fn entry(&self, table: Table, index: usize) -> io::Result<&AtomicU64> {
        Ok(&self.entries(table, index)?[0])
    }

    /// Allocates the entries below `end`, so that using them cannot fail in this process.
    pub fn allocate(&self, table: Table, end: usize) -> io::Result<()> {
        for chunk in 0..=chunk_of(end) {
            let first_entry = (CHUNK_WORDS << chunk) - CHUNK_WORDS;
            self.entry(table, first_entry)?;
        }
        Ok(())
    }

    pub fn is_allocated(&self, table: Table, index: usize) -> bool {
        self.header()[ALLOCATED + table as usize].load(SeqCst) >> chunk_of(index) & 1 == 1
    }

    /// Reads an entry without needing disk space.
    pub fn read(&self, table: Table, index: usize) -> io::Result<u64> {
        if self.is_allocated(table, index) { Ok(self.entry(table, index)?.load(SeqCst)) } else { Ok(0) }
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

/// The page checksums, by page index, that killed processes left in `path`. `None` unless they are still exact.
pub(crate) fn leftover_checksums(
    disk: &dyn Disk,
    path: &Path,
    checkpoint_lsn: u64,
) -> Option<impl Fn(usize) -> u32 + use<>> {
    let file = disk.open(path, OpenMode::Read).ok()?;
    let expected = [(Word::Origin, origin(disk, &*file)?), (Word::Checkpoint, checkpoint_lsn)];
    let read = move |offset| {
        let mut bytes = [0; 8];
        file.read_exact_at(&mut bytes, offset).map_or(0, |()| u64::from_ne_bytes(bytes))
    };
    let known_layout = [MAGIC, MAGIC_OLD_FORMATS].contains(&read(Word::Magic as u64 * 8));
    let exact = known_layout && expected.into_iter().all(|(word, value)| read(word as u64 * 8) == value);
    exact.then_some(move |index| read(offset_of(Table::DatabaseChecksums, index)) as u32)
}
