//! The commit log: segments of records. It is the only local durable copy of a commit until the database file has it.
//!
//! There is one writer, serialized by SQLite's write lock. Reads of confirmed bytes and syncs run concurrently with it.
//! Positions satisfy `synced <= written` and `confirmed <= written`. `confirmed` is the end of the committed records.
//! Between it and `written` there is at most one record, which may still be rolled back. See
//! `docs/formats/commit-log.md` for the format.

mod index;
mod scan;
mod segment;
mod view;

pub use index::{Entry, Index};
pub(crate) use scan::read_blocks;
pub use scan::{ScanError, Scanned, read_records, read_records_onto, scan};
pub use segment::{SEGMENT_HEADER_BYTES, SegmentHeader};

use crate::formats::layout::Layout;
use crate::formats::meta::Checkpoint;
use crate::formats::record::{Decoder, Event, PreviousPage};
use crate::formats::types::LogPosition;
use crate::local::shared::{Lock, Position, Shared, Word};
use crate::sys::guard::lock;
use highwater_base::planted::{Bug, active};
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use view::View;

/// The size at which a segment takes no further record.
///
/// Large enough that creating one (two syncs) is rare, and small enough that space is reclaimed soon after replication.
pub const SEGMENT_BYTES: u64 = 16 << 20;

/// Bytes of zeros that are written ahead of the log's end, at first and at most.
///
/// A sync of bytes inside the file's length costs one write to the disk; one that makes the file longer costs a
/// journal commit of the file system besides, which doubled a FULL commit (115 against 265 µs for 9 KB on ext4). The
/// first step keeps a small database small; the largest one is written once for a hundred usual commits.
const ZEROS_BYTES: std::ops::RangeInclusive<u64> = 64 << 10..=1 << 20;
/// Bytes of one write of those zeros. Linux sizes its cache folios by it, and each commit dirties a whole folio.
const ZEROS_WRITE_BYTES: usize = 16 << 10;
/// The chunk size for rewriting the end of the log.
const REWRITE_BYTES: u64 = 1 << 20;

/// A log that is open for appending. Its positions are shared with the database's other processes.
pub struct Log {
    disk: Arc<dyn Disk>,
    layout: Layout,
    lineage: [u8; 16],
    segment_bytes: u64,
    shared: Arc<Shared>,
    view: Mutex<View>,
}

/// A record that is being written at the end of the log.
pub struct Appending {
    file: Arc<dyn File>,
    segment: LogPosition,
    /// Its first byte.
    pub start: LogPosition,
    /// The byte after the last one written.
    pub end: LogPosition,
    /// Every log byte below was synced when it was begun.
    pub synced: LogPosition,
    /// Its lsn.
    pub lsn: u64,
}

impl Appending {
    /// Writes the record's next bytes.
    /// # Errors
    /// Any I/O error. The caller must then call [`Log::abandon`].
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(bytes, SEGMENT_HEADER_BYTES + self.end.since(self.segment))?;
        self.end = self.end.plus(bytes.len() as u64);
        Ok(())
    }
}

/// Whether an open failed for lack of file descriptors. That loses no write, so the operation can be repeated.
pub(crate) fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// Creates a segment at `header.position`, without syncing. Overwrites the leftovers of an earlier attempt.
pub(crate) fn create_segment(disk: &dyn Disk, layout: &Layout, header: &SegmentHeader) -> io::Result<Arc<dyn File>> {
    let file = disk.open(&layout.segment(header.position), OpenMode::Create)?;
    file.set_length(0)?;
    file.write_at(&header.encode(), 0)?;
    Ok(file)
}

/// Rewrites a range of a file with its current contents.
///
/// After a failed sync, the OS marks the unwritten pages clean. Reads still see them and the next sync skips them, so a
/// power loss drops them. Rewriting makes them dirty again.
fn rewrite_range(file: &dyn File, range: Range<u64>) -> io::Result<()> {
    let mut chunk = vec![0; REWRITE_BYTES.min(range.end.saturating_sub(range.start)) as usize];
    let mut offset = range.start;
    while offset < range.end {
        let part = &mut chunk[..REWRITE_BYTES.min(range.end - offset) as usize];
        file.read_exact_at(part, offset)?;
        file.write_at(part, offset)?;
        offset += part.len() as u64;
    }
    Ok(())
}

impl Log {
    /// Opens a scanned log: truncates a torn tail, removes obsolete segments, and rewrites bytes that may not be on
    /// disk.
    ///
    /// Afterwards the whole log is durable.
    /// # Errors
    /// Any I/O error.
    pub fn open(disk: Arc<dyn Disk>, layout: &Layout, lineage: [u8; 16], scanned: Scanned) -> io::Result<Self> {
        let end = scanned.index.end();
        let tail_start = *scanned.segments.back().ok_or(io::ErrorKind::NotFound)?;
        let tail = disk.open(&layout.segment(tail_start), OpenMode::Write)?;
        let mut removed = scanned.condemned.iter().chain(&scanned.obsolete);
        assert!(removed.all(|start| scanned.segments.binary_search(start).is_err()), "recovery keeps what it has read");
        for start in &scanned.condemned {
            disk.remove(&layout.segment(*start))?;
        }
        let length = SEGMENT_HEADER_BYTES + end.since(tail_start);
        if tail.length()? > length {
            tail.set_length(length)?;
        }
        if !scanned.clean {
            for (index, start) in scanned.segments.iter().enumerate() {
                let file = disk.open(&layout.segment(*start), OpenMode::Write)?;
                let end = SEGMENT_HEADER_BYTES + scanned.segments.get(index + 1).unwrap_or(&end).since(*start);
                let known = SEGMENT_HEADER_BYTES + scanned.durable.since(*start);
                rewrite_range(&*file, if scanned.durable > *start { known } else { 0 }..end)?;
                file.sync_data()?;
            }
            disk.sync_directory(&layout.log)?;
        }
        // Remove them only now: the segments after them may not have been synced before the process died.
        for start in &scanned.obsolete {
            disk.remove(&layout.segment(*start))?;
        }
        let mut log = Self::join(disk, layout, lineage, Shared::private());
        let view = log.view.get_mut().unwrap_or_else(std::sync::PoisonError::into_inner);
        view.index = scanned.index;
        view.segments = scanned.segments;
        view.tail = Some((tail_start, tail));
        let shared = log.shared.clone();
        Ok(log.share(shared))
    }

    /// Moves the positions of a log that was just opened into `shared`.
    pub(crate) fn share(mut self, shared: Arc<Shared>) -> Self {
        let view = lock(&self.view);
        let end = view.index.checkpoint_at(view.index.end()).unwrap_or(view.index.base());
        let tail = view.segments.back().map_or(0, |start| start.0);
        shared.set_position(Position::Released, view.index.base());
        shared.set_position(Position::Written, end);
        shared.set_position(Position::Confirmed, end);
        shared.set(Word::Synced, end.position.0);
        shared.set(Word::Segment, tail);
        shared.set(Word::SyncedSegment, tail);
        drop(view);
        self.shared = shared;
        self
    }

    /// Opens a log that another process has recovered.
    pub(crate) fn join(disk: Arc<dyn Disk>, layout: &Layout, lineage: [u8; 16], shared: Arc<Shared>) -> Self {
        let view = Mutex::new(View::new(disk.clone(), layout.clone(), shared.position(Position::Released)));
        Self { disk, layout: layout.clone(), lineage, segment_bytes: SEGMENT_BYTES, shared, view }
    }

    /// The database after the last confirmed record.
    pub(crate) fn confirmed(&self) -> Checkpoint {
        self.shared.position(Position::Confirmed)
    }

    /// The same, including an unconfirmed record.
    pub(crate) fn written(&self) -> Checkpoint {
        self.shared.position(Position::Written)
    }

    fn tail(&self) -> io::Result<(LogPosition, Arc<dyn File>)> {
        let start = LogPosition(self.shared.get(Word::Segment));
        Ok((start, lock(&self.view).file(&self.shared, start)?))
    }

    /// Closes the newest segment until it is needed again. It stays open while a sync could report a failed write.
    pub(crate) fn close_tail(&self) {
        if !self.needs_sync() {
            lock(&self.view).close_tail();
        }
    }

    /// Lets segments end after `bytes`.
    #[must_use]
    pub fn with_segment_bytes(self, bytes: u64) -> Self {
        Self { segment_bytes: bytes, ..self }
    }

    /// Begins a record at the end of the log, in a new segment if the newest is full.
    /// # Errors
    /// Any I/O error; nothing is begun then. `InvalidInput` while a record is unconfirmed.
    pub fn begin(&self) -> io::Result<Appending> {
        if self.has_unconfirmed() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the previous record is unconfirmed"));
        }
        let last = self.confirmed();
        let start = last.position;
        let lsn = last.lsn + 1;
        if self.tail_bytes() >= self.segment_bytes {
            // On a full disk this fails, and recovery removes a segment without a complete header.
            self.begin_segment()?;
        }
        let (segment, file) = self.tail()?;
        Ok(Appending { file, segment, start, end: start, synced: self.synced(), lsn })
    }

    /// The bytes of the confirmed records in the newest segment.
    pub(crate) fn tail_bytes(&self) -> u64 {
        self.confirmed().position.0.saturating_sub(self.shared.get(Word::Segment))
    }

    /// Begins an empty segment after the last record, which must be confirmed. After an error, no record may follow until
    /// this or [`Log::abandon_segment`] succeeds.
    pub(crate) fn begin_segment(&self) -> io::Result<()> {
        let last = self.confirmed();
        let header = SegmentHeader { lineage: self.lineage, position: last.position, first_lsn: last.lsn + 1 };
        create_segment(&*self.disk, &self.layout, &header)?;
        self.shared.set(Word::Zeroed, 0);
        self.shared.set(Word::Segment, last.position.0);
        Ok(())
    }

    /// Durably removes what a failed [`Log::begin_segment`] has left. Recovery would look there for the next records.
    pub(crate) fn abandon_segment(&self) -> io::Result<()> {
        assert!(self.tail_bytes() > 0, "the newest segment is never removed");
        match self.disk.remove(&self.layout.segment(self.confirmed().position)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| self.disk.sync_directory(&self.layout.log)),
        }
    }

    /// The record is written; it stays unconfirmed until [`Log::confirm`].
    pub fn finish(&self, record: &Appending, entry: Entry) {
        // The VFS catches a panic, stops the database and returns `SQLITE_IOERR`.
        assert_eq!(entry.start, record.start, "the index entry must describe this record");
        assert!(record.end > record.start, "a record is never empty");
        let end = SEGMENT_HEADER_BYTES + record.end.since(record.segment);
        let zeroed = self.shared.get(Word::Zeroed);
        if end >= zeroed {
            // Zeros only make syncs cheaper. If they do not fit, the rest of the segment does without.
            let length = zeroed.clamp(*ZEROS_BYTES.start(), *ZEROS_BYTES.end());
            let written = write_zeros(&*record.file, end..end + length);
            self.shared.set(Word::Zeroed, if written.is_ok() { end + length } else { u64::MAX });
        }
        let written =
            Checkpoint { position: record.end, lsn: record.lsn, pages: entry.pages_after, checksum: entry.checksum };
        self.shared.set_position(Position::Written, written);
    }

    /// Truncates the partial bytes of a failed record.
    /// # Errors
    /// Any I/O error; where the log ends is then unknown.
    pub fn abandon(&self, record: &Appending) -> io::Result<()> {
        assert!(record.start >= self.confirmed().position, "a confirmed record is never truncated");
        self.shared.set(Word::Zeroed, 0);
        record.file.set_length(SEGMENT_HEADER_BYTES + record.start.since(record.segment))
    }

    /// Commits the unconfirmed record and returns its end, or `None` if there is none.
    pub fn confirm(&self) -> Option<LogPosition> {
        let start = self.confirmed().position;
        let written = self.written();
        if written.position == start {
            return None;
        }
        assert!(written.position > start, "the confirmed position only advances");
        let mut view = lock(&self.view);
        if view.index.end() == start {
            view.index.push(Entry { start, pages_after: written.pages, checksum: written.checksum }, written.position);
        }
        self.shared.set_position(Position::Confirmed, written);
        Some(written.position)
    }

    /// Whether a record is unconfirmed.
    #[must_use]
    pub fn has_unconfirmed(&self) -> bool {
        self.written().position > self.confirmed().position
    }

    /// Durably truncates the unconfirmed record.
    /// # Errors
    /// Any I/O error; the record may come back then, and the caller must stop.
    pub fn cut(&self) -> io::Result<()> {
        if self.has_unconfirmed() { self.truncate() } else { Ok(()) }
    }

    /// Durably removes everything after the last confirmed record, including part of a record.
    pub(crate) fn truncate(&self) -> io::Result<()> {
        let _syncing = self.shared.lock(Lock::Sync);
        let last = self.confirmed();
        self.shared.set(Word::Synced, self.synced().min(last.position).0);
        self.shared.set_position(Position::Written, last);
        self.shared.set(Word::Zeroed, 0);
        let (segment, file) = self.tail()?;
        assert!(segment <= last.position, "an unconfirmed record is in the newest segment");
        file.set_length(SEGMENT_HEADER_BYTES + last.position.since(segment))?;
        let result = file.sync_data();
        if result.is_err() {
            self.shared.set(Word::SyncFailed, 1);
        }
        result
    }

    /// Makes everything written durable; a no-op if it already is.
    /// # Errors
    /// Any I/O error. What is durable is then unknown, and the caller must stop. Later syncs fail too, because the OS
    /// would report success after dropping the unwritten pages.
    pub fn sync(&self) -> io::Result<()> {
        let _syncing = self.shared.lock(Lock::Sync);
        if self.shared.get(Word::SyncFailed) != 0 {
            return Err(io::Error::other("an earlier sync failed"));
        }
        let result = self.sync_written();
        if let Err(error) = &result
            && !is_out_of_descriptors(error)
        {
            self.shared.set(Word::SyncFailed, 1);
        }
        result
    }

    /// What [`Log::sync`] does under its lock.
    fn sync_written(&self) -> io::Result<()> {
        let upto = self.written().position;
        let first = self.shared.get(Word::SyncedSegment);
        let tail = self.shared.get(Word::Segment);
        if self.synced() == upto && first == tail {
            return Ok(());
        }
        let segments = lock(&self.view).segments(&self.shared)?.clone();
        for start in segments.into_iter().filter(|start| (first..=tail).contains(&start.0)) {
            let file = lock(&self.view).file(&self.shared, start)?;
            file.sync_data()?;
        }
        if first < tail && !active(Bug::SkipDirectorySync) {
            self.disk.sync_directory(&self.layout.log)?;
        }
        // A truncation takes the same lock, so `upto` is still valid.
        self.shared.set(Word::SyncedSegment, tail);
        self.shared.set(Word::Synced, upto.0);
        Ok(())
    }

    /// Starts writing the newest segment to the device without waiting, so that the next sync takes less time.
    pub(crate) fn start_writeback(&self) {
        if self.needs_sync()
            && let Ok((_, file)) = self.tail()
        {
            file.start_writeback();
        }
    }

    /// Whether something written waits for a sync.
    #[must_use]
    pub fn needs_sync(&self) -> bool {
        self.synced() < self.written().position
    }

    /// Every log byte below is durable.
    #[must_use]
    pub fn synced(&self) -> LogPosition {
        LogPosition(self.shared.get(Word::Synced))
    }

    /// Runs `query` on the index of confirmed records.
    pub fn with_index<T>(&self, query: impl FnOnce(&Index) -> T) -> T {
        query(&lock(&self.view).index)
    }

    /// Adds the records of other processes to the index.
    pub(crate) fn refresh(&self) -> io::Result<()> {
        lock(&self.view).refresh(&self.shared)
    }

    /// Appends exactly `length` confirmed bytes from `from` on to `into`.
    /// # Errors
    /// `InvalidInput` for a range that is not in the log; or an I/O error.
    pub fn read(&self, from: LogPosition, length: usize, into: &mut Vec<u8>) -> io::Result<()> {
        let end = from.plus(length as u64);
        if end > self.confirmed().position {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{from}..{end} is not in the log")));
        }
        let filled = into.len();
        into.resize(filled + length, 0);
        let mut at = from;
        let mut rest = &mut into[filled..];
        while at < end {
            let (file, offset, length) = lock(&self.view).locate(&self.shared, at, end)?;
            let (now, later) = rest.split_at_mut(length as usize);
            file.read_exact_at(now, offset)?;
            at = at.plus(length);
            rest = later;
        }
        Ok(())
    }

    /// Decodes the records between two boundaries. The last one may be unconfirmed.
    pub(crate) fn decode(
        &self,
        (mut at, end): (LogPosition, LogPosition),
        previous: PreviousPage<'_>,
        each: &mut dyn FnMut(Event<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut decoder = Decoder::new()?;
        let mut block = Vec::new();
        while at < end {
            // The view keeps the newest segment open. After a rename, its path can lead to another database's log.
            let block_end = end.min(at.plus(scan::BLOCK_BYTES as u64));
            let (file, offset, length) = lock(&self.view).locate(&self.shared, at, block_end)?;
            block.resize(length as usize, 0);
            file.read_exact_at(&mut block, offset)?;
            let mut input = block.as_slice();
            while let Some(event) = decoder.next_onto(&mut input, previous)? {
                each(event)?;
            }
            at = at.plus(length);
        }
        Ok(())
    }

    /// Whether a segment ends below `needed`, so that [`Log::release`] would remove it.
    #[must_use]
    pub fn can_release(&self, needed: LogPosition) -> bool {
        lock(&self.view)
            .segments(&self.shared)
            .is_ok_and(|segments| segments.get(1).is_some_and(|next| *next <= needed))
    }

    /// Forgets records and removes segments below `needed`. The durable `meta` must no longer need them. Before a
    /// segment is removed, the next one and its directory entry must be durable: see [`Log::can_release`].
    /// # Errors
    /// Any I/O error; left-overs are removed at the next open.
    pub fn release(&self, needed: LogPosition) -> io::Result<()> {
        self.forget(needed);
        loop {
            let mut view = lock(&self.view);
            let Some(start) = view.pop_segment_below(needed.min(LogPosition(self.shared.get(Word::SyncedSegment))))
            else {
                return Ok(());
            };
            drop(view);
            assert!(start < needed && start.0 < self.shared.get(Word::Segment), "segment {start} is still needed");
            match self.disk.remove(&self.layout.segment(start)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
    }

    /// Drops the records below `needed` from the index of every process.
    pub(crate) fn forget(&self, needed: LogPosition) {
        let _releasing = self.shared.lock(Lock::Release);
        let mut view = lock(&self.view);
        view.index.trim(needed);
        if view.index.base().position > self.shared.position(Position::Released).position {
            self.shared.set_position(Position::Released, view.index.base());
        }
    }

    /// Bytes that the kept segments hold, headers aside.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let released = self.shared.position(Position::Released).position;
        let mut view = lock(&self.view);
        let first =
            view.segments(&self.shared).ok().and_then(|segments| segments.iter().rfind(|start| **start <= released));
        self.written().position.since(first.copied().unwrap_or(released))
    }

    /// Where the newest segment starts.
    #[cfg(test)]
    pub(crate) fn tail_for_test(&self) -> LogPosition {
        LogPosition(self.shared.get(Word::Segment))
    }
}

#[doc(hidden)]
#[deprecated = "renamed to `ScanError`"]
pub use self::ScanError as Damage;

fn write_zeros(file: &dyn File, range: Range<u64>) -> io::Result<()> {
    static ZEROS: [u8; ZEROS_WRITE_BYTES] = [0; ZEROS_WRITE_BYTES];
    for offset in range.clone().step_by(ZEROS_WRITE_BYTES) {
        let length = ZEROS_WRITE_BYTES.min((range.end - offset) as usize);
        file.write_at(&ZEROS[..length], offset)?;
    }
    Ok(())
}
