//! Scans and validates the commit log during recovery, and reads its records back.
//!
//! An invalid record is a torn tail (a write that a crash interrupted), unless `meta` or a later record shows that it
//! had been synced. Then it is corruption, and the log is rejected.

use super::{Entry, Index, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::formats::layout::Layout;
use crate::formats::meta::Checkpoint;
use crate::formats::record::{Decoder, Event, HEADER_BYTES, Header, PreviousPage, RecordError};
use crate::formats::types::LogPosition;
use highwater_disk::{Disk, File, OpenMode};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use thiserror::Error;

/// Bytes read at a time.
pub(super) const BLOCK_BYTES: usize = 256 << 10;

/// Why a log is rejected. Nothing was changed.
#[derive(Debug, Error)]
pub enum ScanError {
    /// A record that was durable is corrupt or missing.
    #[error("the record of commit {lsn} at log position {position} ({segment}) is corrupt: {why}")]
    Record {
        /// The commit that should be there.
        lsn: u64,
        /// Its first byte.
        position: LogPosition,
        /// The segment's file.
        segment: String,
        /// What is wrong.
        why: String,
    },
    /// The format version is unsupported.
    #[error("{segment} has unsupported format version {version}")]
    Version {
        /// The segment's file.
        segment: String,
        /// The version.
        version: u16,
    },
    /// A segment is not of this log.
    #[error("{segment} belongs to another log: files of two databases, or of a copy, were mixed")]
    Lineage {
        /// The segment's file.
        segment: String,
    },
    /// An I/O error.
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// What a scan found, and what [`super::Log::open`] does about it.
#[derive(Debug)]
pub struct Scanned {
    /// The segments to keep.
    pub segments: VecDeque<LogPosition>,
    /// The whole records from the start of the scan on.
    pub index: Index,
    /// Segments after a torn tail, to be deleted.
    pub condemned: Vec<LogPosition>,
    /// Segments before the start of the scan, which are no longer needed.
    pub obsolete: Vec<LogPosition>,
    /// Whether all of it was known to be durable already.
    pub clean: bool,
    /// The log below this position was durable, according to `meta` or a later record.
    pub durable: LogPosition,
}

/// The first invalid record.
struct InvalidRecord {
    error: RecordError,
}

/// Scans the log from `base`, a record boundary that is saved in `meta`.
///
/// `floor` is the position below which `meta` knows the log to be durable.
/// # Errors
/// See [`ScanError`].
pub fn scan(
    disk: &dyn Disk,
    layout: &Layout,
    lineage: [u8; 16],
    base: Checkpoint,
    floor: LogPosition,
) -> Result<Scanned, ScanError> {
    let mut starts = segments(disk, layout)?;
    let first = first_needed(disk, layout, &starts, base.position)?;
    let obsolete: Vec<_> = starts.drain(..first).collect();
    let mut scanned = Scanned {
        segments: VecDeque::new(),
        index: Index::new(base),
        condemned: Vec::new(),
        obsolete,
        clean: true,
        durable: floor,
    };
    let mut invalid = None;
    for (number, start) in starts.iter().enumerate() {
        let expected = if number == 0 { *start <= base.position } else { *start == scanned.index.end() };
        let file = disk.open(&layout.segment(*start), OpenMode::Read)?;
        invalid = match expected.then(|| header(&*file)).transpose()? {
            Some(Ok(header)) => {
                let belongs = check_segment(layout, lineage, *start, &header, number, &scanned.index)?;
                if belongs {
                    if file.length()? < SEGMENT_HEADER_BYTES + scanned.index.end().since(*start) {
                        // Only the first segment is read from the middle, at a position that was once durable.
                        break;
                    }
                    scanned.segments.push_back(*start);
                    segment(&*file, *start, &mut scanned)?
                } else {
                    Some(InvalidRecord { error: RecordError::Field("lsn") })
                }
            }
            Some(Err(RecordError::Version(version))) => {
                return Err(ScanError::Version { segment: name(layout, *start), version });
            }
            Some(Err(error)) => Some(InvalidRecord { error }),
            None => Some(InvalidRecord { error: RecordError::Magic }),
        };
        if invalid.is_some() {
            scanned.condemned = starts[number..].iter().copied().filter(|s| !scanned.segments.contains(s)).collect();
            break;
        }
    }
    // A segment without a byte below the floor may itself not be durable yet.
    let tail = scanned.segments.back().copied().unwrap_or(floor);
    scanned.clean = invalid.is_none() && scanned.index.end() <= floor && tail < floor;
    check_tail(disk, layout, &scanned, invalid, floor)?;
    Ok(scanned)
}

/// The first segment to scan. If the one that starts at `position` never became durable, it is the one before.
fn first_needed(disk: &dyn Disk, layout: &Layout, starts: &[LogPosition], position: LogPosition) -> io::Result<usize> {
    let first = starts.partition_point(|start| *start <= position).saturating_sub(1);
    if first > 0 && starts[first] == position {
        let file = disk.open(&layout.segment(position), OpenMode::Read)?;
        if matches!(header(&*file)?, Err(error) if !matches!(error, RecordError::Version(_))) {
            return Ok(first - 1);
        }
    }
    Ok(first)
}

/// Whether a later segment's header fits what came before; an error if it is of another log.
fn check_segment(
    layout: &Layout,
    lineage: [u8; 16],
    start: LogPosition,
    header: &SegmentHeader,
    number: usize,
    index: &Index,
) -> Result<bool, ScanError> {
    if header.lineage != lineage {
        return Err(ScanError::Lineage { segment: name(layout, start) });
    }
    Ok(header.position == start && (number == 0 || header.first_lsn == index.last_lsn() + 1))
}

/// Accepts a torn tail, and rejects corruption.
fn check_tail(
    disk: &dyn Disk,
    layout: &Layout,
    scanned: &Scanned,
    invalid: Option<InvalidRecord>,
    floor: LogPosition,
) -> Result<(), ScanError> {
    let position = scanned.index.end();
    let lsn = scanned.index.last_lsn() + 1;
    let segment = scanned.segments.back().copied().unwrap_or(position);
    let corrupt = |why: String| ScanError::Record { lsn, position, segment: name(layout, segment), why };
    let error = invalid.as_ref().map(|invalid| invalid.error);
    if let Some(RecordError::Version(version)) = error {
        return Err(ScanError::Version { segment: name(layout, segment), version });
    }
    if scanned.segments.is_empty() {
        return Err(corrupt("its segment is missing or truncated".into()));
    }
    if position < floor {
        let why = error.map_or("the log ends before it".to_owned(), |error| error.to_string());
        return Err(corrupt(format!("{why}, and the log was synced up to {floor}")));
    }
    let Some(error) = error else { return Ok(()) };
    let file = disk.open(&layout.segment(segment), OpenMode::Read)?;
    let after = SEGMENT_HEADER_BYTES + position.since(segment) + 1;
    let mut later_lsn = find_later_record(&*file, after, position, lsn)?;
    for later in &scanned.condemned {
        if later_lsn.is_none() {
            later_lsn = find_later_record(&*disk.open(&layout.segment(*later), OpenMode::Read)?, 0, position, lsn)?;
        }
    }
    match later_lsn {
        Some(later) => Err(corrupt(format!("{error}, and commit {later} was logged after it was synced"))),
        None => Ok(()),
    }
}

/// Searches from `offset` for a record that began after the bad one was synced, which proves corruption. Returns its
/// LSN.
fn find_later_record(file: &dyn File, offset: u64, invalid: LogPosition, lsn: u64) -> io::Result<Option<u64>> {
    let mut block = vec![0; BLOCK_BYTES];
    let mut offset = offset;
    loop {
        let read = file.read_at(&mut block, offset)?;
        for at in 0..(read + 1).saturating_sub(HEADER_BYTES) {
            if block[at] != b'H' {
                continue;
            }
            let mut bytes = [0; HEADER_BYTES];
            bytes.copy_from_slice(&block[at..at + HEADER_BYTES]);
            if let Ok(header) = Header::decode(&bytes)
                && header.synced > invalid.0
                && header.lsn > lsn
            {
                return Ok(Some(header.lsn));
            }
        }
        if read < BLOCK_BYTES {
            return Ok(None);
        }
        offset += (BLOCK_BYTES - HEADER_BYTES + 1) as u64;
    }
}

/// Where segments start, ascending.
pub(super) fn segments(disk: &dyn Disk, layout: &Layout) -> io::Result<Vec<LogPosition>> {
    let names = match disk.list(&layout.log) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names?,
    };
    let number = |name: &String| {
        let digits = name.strip_suffix(".log")?;
        let plain = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
        plain.then(|| digits.parse().ok().map(LogPosition)).flatten()
    };
    Ok(names.iter().filter_map(number).collect())
}

fn name(layout: &Layout, start: LogPosition) -> String {
    layout.segment(start).display().to_string()
}

fn header(file: &dyn File) -> io::Result<Result<SegmentHeader, RecordError>> {
    let mut bytes = [0; SEGMENT_HEADER_BYTES as usize];
    let read = file.read_at(&mut bytes, 0)?;
    Ok(if read < bytes.len() { Err(RecordError::HeaderChecksum) } else { SegmentHeader::decode(&bytes) })
}

/// Adds a segment's complete records to the index. Returns the error for any invalid bytes after them.
fn segment(file: &dyn File, start: LogPosition, scanned: &mut Scanned) -> io::Result<Option<InvalidRecord>> {
    let Scanned { index, durable, .. } = scanned;
    let mut decoder = Decoder::checking();
    let mut offset = SEGMENT_HEADER_BYTES + index.end().since(start);
    let mut block = vec![0; BLOCK_BYTES];
    loop {
        let read = file.read_at(&mut block, offset)?;
        offset += read as u64;
        let mut input = &block[..read];
        loop {
            match decoder.next(&mut input) {
                Ok(Some(Event::Begin(header))) if header.lsn != index.last_lsn() + 1 => {
                    return Ok(Some(InvalidRecord { error: RecordError::Field("lsn") }));
                }
                Ok(Some(Event::Commit { header, checksum, length })) => {
                    let entry = Entry { start: index.end(), pages_after: header.pages_after, checksum };
                    index.push(entry, index.end().plus(length));
                    *durable = (*durable).max(LogPosition(header.synced));
                }
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(error) => {
                    let end = SEGMENT_HEADER_BYTES + index.end().since(start);
                    let invalid = !zeros_from(file, end)?;
                    return Ok(invalid.then_some(InvalidRecord { error }));
                }
            }
        }
        if read < BLOCK_BYTES {
            let end = SEGMENT_HEADER_BYTES + index.end().since(start);
            let complete = decoder.at_boundary() || zeros_from(file, end)?;
            return Ok((!complete).then_some(InvalidRecord { error: RecordError::TrailerChecksum }));
        }
    }
}

/// Whether the file has only preallocated zeros from `offset` on. No record begins with a zero.
fn zeros_from(file: &dyn File, mut offset: u64) -> io::Result<bool> {
    let mut block = vec![0; BLOCK_BYTES];
    loop {
        let read = file.read_at(&mut block, offset)?;
        if block[..read].iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
        if read < BLOCK_BYTES {
            return Ok(true);
        }
        offset += read as u64;
    }
}

/// Gives every event of the records in `from..to`, both record boundaries of the scanned log, to `each`.
/// # Errors
/// Those of `each`, the system's, and `InvalidData` where bytes changed since the scan. A record that holds changed
/// ranges needs [`read_records_onto`].
pub fn read_records(
    disk: &dyn Disk,
    layout: &Layout,
    segments: &VecDeque<LogPosition>,
    range: (LogPosition, LogPosition),
    each: &mut dyn FnMut(Event<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let mut missing =
        |number, _: &mut [u8]| Err(io::Error::other(format!("the log holds only ranges of page {number}")));
    read_records_onto(disk, layout, segments, range, &mut missing, each)
}

/// Like [`read_records`], applying changed ranges to the pages that `previous` provides.
/// # Errors
/// Those of `previous`, and as [`read_records`].
pub fn read_records_onto(
    disk: &dyn Disk,
    layout: &Layout,
    segments: &VecDeque<LogPosition>,
    range: (LogPosition, LogPosition),
    previous: PreviousPage<'_>,
    each: &mut dyn FnMut(Event<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let mut decoder = Decoder::new()?;
    read_blocks(disk, layout, segments, range, &mut |mut block| {
        while let Some(event) = decoder.next_onto(&mut block, previous)? {
            each(event)?;
        }
        Ok(())
    })
}

/// Gives the bytes `from..to` of the scanned log to `each`, in order.
pub(crate) fn read_blocks(
    disk: &dyn Disk,
    layout: &Layout,
    segments: &VecDeque<LogPosition>,
    (from, to): (LogPosition, LogPosition),
    each: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut block = vec![0; BLOCK_BYTES.min(to.since(from) as usize)];
    let mut at = from;
    while at < to {
        let after = segments.partition_point(|start| *start <= at);
        let start = after.checked_sub(1).map(|index| segments[index]).ok_or(io::ErrorKind::NotFound)?;
        let until = segments.get(after).map_or(to, |next| to.min(*next));
        let file: Arc<dyn File> = disk.open(&layout.segment(start), OpenMode::Read)?;
        while at < until {
            let length = (until.since(at) as usize).min(BLOCK_BYTES);
            file.read_exact_at(&mut block[..length], SEGMENT_HEADER_BYTES + at.since(start))?;
            each(&block[..length])?;
            at = at.plus(length as u64);
        }
    }
    Ok(())
}
