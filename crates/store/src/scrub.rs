//! The scrub reads all stored data, to find corruption before a client needs the bytes.
//!
//! It visits objects in key order, one slice at a time. The thread that applies commands lists the resident objects
//! ([`Store::plan_scrub`]). Another thread adds the evicted ones, verifies the data, and returns the next cursor
//! ([`StoreReader::scrub`]). Data that moves meanwhile is verified when it is copied, and again by the next scrub.

use crate::extent::{FileExtent, find};
use crate::files::Files;
use crate::index::{self, Position, View};
use crate::reader::StoreReader;
use crate::store::Store;
use highwater_disk::OpenMode;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The most resident objects, and extents, in a slice. Planning one then takes only microseconds.
const SLICE_EXTENTS_MAX: usize = 1024;

/// A scrub's position. The default is the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct ScrubCursor {
    object: u64,
    offset: u64,
}

/// A part of what a scrub reads.
#[derive(Debug)]
pub struct ScrubSlice {
    view: Arc<View>,
    from: ScrubCursor,
    /// Where it ends at the latest; `None` if it may reach the last object.
    until: Option<ScrubCursor>,
    bytes_max: u64,
    /// Resident objects, in order. Their entries in the index may be outdated.
    known: Vec<u64>,
    /// Their extents.
    extents: Vec<(u64, FileExtent)>,
}

/// The result of scrubbing a slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Scrubbed {
    /// Bytes of data files and of the index that were read.
    pub bytes: u64,
    /// Bytes of payload that were to be read.
    pub payload_bytes: u64,
    /// Where the next slice starts; `None` after the last one.
    pub next: Option<ScrubCursor>,
}

/// The extents of a slice, both of objects in memory and of those that are only in the index.
struct SliceExtents {
    extents: Vec<(u64, FileExtent)>,
    payload_bytes: u64,
    index_bytes: u64,
    next: Option<ScrubCursor>,
}

impl SliceExtents {
    fn push(&mut self, key: u64, extent: FileExtent) {
        self.payload_bytes += u64::from(extent.length);
        self.extents.push((key, extent));
    }

    /// Whether adding `extent` would exceed the limit.
    fn is_full(&self, extent: &FileExtent, bytes_max: u64) -> bool {
        !self.extents.is_empty() && self.payload_bytes + u64::from(extent.length) > bytes_max
    }
}

impl ScrubSlice {
    /// Merges evicted objects with the resident ones, up to `bytes_max` bytes of payload and as many of the index.
    fn gather(&self, path: &Path, faults: &mut Vec<Fault>) -> SliceExtents {
        let mut gathered = SliceExtents { extents: Vec::new(), payload_bytes: 0, index_bytes: 0, next: self.until };
        let mut known = self.extents.iter().copied().peekable();
        let mut objects = self.view.objects_from(self.from.object);
        let is_past_end = |key: u64| self.until.is_some_and(|until| key >= until.object);
        while let Some(object) = objects.next() {
            gathered.index_bytes = objects.bytes_read;
            let (key, entry) = match object {
                Ok((key, _)) if is_past_end(key) => break,
                Ok((key, _)) if self.known.binary_search(&key).is_ok() => continue,
                Ok(object) => object,
                Err(error) => {
                    faults.push(index_fault(path, error));
                    continue;
                }
            };
            while let Some((key, extent)) = known.next_if(|(known, _)| *known < key) {
                gathered.push(key, extent);
            }
            let offset = if key == self.from.object { self.from.offset } else { 0 };
            for extent in &entry.extents[find(&entry.extents, offset, FileExtent::end)..] {
                // Every slice of a huge object rereads its records, so take more of it at once.
                let few = entry.extents.len() > SLICE_EXTENTS_MAX && gathered.extents.len() < SLICE_EXTENTS_MAX;
                if gathered.is_full(extent, self.bytes_max) && !few {
                    gathered.next = Some(ScrubCursor { object: key, offset: extent.start });
                    return gathered;
                }
                gathered.push(key, *extent);
            }
            if gathered.payload_bytes + gathered.index_bytes > self.bytes_max
                && let Some(object) = key.checked_add(1).filter(|next| !is_past_end(*next))
            {
                gathered.next = Some(ScrubCursor { object, offset: 0 });
                return gathered;
            }
        }
        for (key, extent) in known {
            gathered.push(key, extent);
        }
        gathered
    }
}

/// The index file as it is now, to be verified.
#[derive(Debug, Clone)]
pub struct IndexSlice {
    position: Position,
}

/// A corrupt range of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The file.
    pub path: PathBuf,
    /// Position in it, in bytes.
    pub position: u64,
    /// What is wrong.
    pub what: String,
    /// The affected object's key and offsets. `None` if the index is corrupt.
    pub object: Option<(u64, Range<u64>)>,
}

/// A rate limiter. It is called with a byte count before each read, may sleep, and returns whether to continue.
pub type Pace<'a> = &'a mut dyn FnMut(u64) -> bool;

impl Store {
    /// The next slice of a scrub, of at most `bytes_max` bytes of payload but one extent at the least. Touches no disk.
    #[must_use]
    pub fn plan_scrub(&self, from: ScrubCursor, bytes_max: u64) -> ScrubSlice {
        let (known, until) = self.resident_from(from.object);
        let until = until.map(|object| ScrubCursor { object, offset: 0 });
        let view = Arc::clone(&self.index.view);
        let mut slice = ScrubSlice { view, from, until, bytes_max, known, extents: Vec::new() };
        let mut bytes = 0;
        'slice: for key in &slice.known {
            let offset = if *key == from.object { from.offset } else { 0 };
            for extent in self.extents_from(*key, offset) {
                let full = bytes + u64::from(extent.length) > bytes_max || slice.extents.len() == SLICE_EXTENTS_MAX;
                if full && !slice.extents.is_empty() {
                    slice.until = Some(ScrubCursor { object: *key, offset: extent.start });
                    break 'slice;
                }
                bytes += u64::from(extent.length);
                slice.extents.push((*key, *extent));
            }
        }
        slice
    }

    /// The first resident objects from `key`, and the key of the next one.
    fn resident_from(&self, key: u64) -> (Vec<u64>, Option<u64>) {
        let some = SLICE_EXTENTS_MAX + 1;
        let with_extents = self.residents.with_extents_from(key).map(|(key, _)| key).take(some);
        let without_extents = self.residents.without_extents_from(key).take(some);
        let mut known: Vec<u64> = with_extents.chain(without_extents).collect();
        known.sort_unstable();
        known.dedup();
        let next = known.get(SLICE_EXTENTS_MAX).copied();
        known.truncate(SLICE_EXTENTS_MAX);
        (known, next)
    }

    /// The index as it is now.
    #[must_use]
    pub fn plan_index_scrub(&self) -> IndexSlice {
        IndexSlice { position: self.index.clone() }
    }
}

impl StoreReader {
    /// Verifies every block of a slice, bypassing the page cache.
    ///
    /// Data that was deleted after the slice was planned is skipped.
    pub fn scrub(&self, slice: &ScrubSlice, pace: Pace<'_>, faults: &mut Vec<Fault>) -> Scrubbed {
        let SliceExtents { extents, payload_bytes, index_bytes, next } = slice.gather(&slice.view.path, faults);
        let read = if pace(index_bytes) { check_extents(&self.files, &extents, pace, faults) } else { 0 };
        Scrubbed { bytes: read + index_bytes, payload_bytes, next }
    }

    /// Verifies the index file and returns its size. An index that has been replaced is skipped.
    pub fn scrub_index(&self, slice: &IndexSlice, pace: Pace<'_>, faults: &mut Vec<Fault>) -> u64 {
        let IndexSlice { position } = slice;
        if !pace(position.end) {
            return 0;
        }
        let path = position.view.path.clone();
        let opened = self.files.disk.open(&path, OpenMode::Read);
        let checked = opened.map_err(Into::into).and_then(|file| {
            file.forget_cached(0, position.end)?;
            index::check(&*file, position)
        });
        match checked {
            Err(index::ScanError::Io(error)) if error.kind() == io::ErrorKind::NotFound => return 0,
            Err(error) => faults.push(index_fault(&path, error)),
            Ok(()) => {}
        }
        position.end
    }
}

fn index_fault(path: &Path, error: index::ScanError) -> Fault {
    let (position, what) = match error {
        index::ScanError::Corrupt { position, what } => (position, what),
        other => (0, other.to_string()),
    };
    Fault { path: path.into(), position, what, object: None }
}

/// Verifies extents; returns the bytes read.
pub(crate) fn check_extents(
    files: &Arc<Files>,
    extents: &[(u64, FileExtent)],
    pace: Pace<'_>,
    faults: &mut Vec<Fault>,
) -> u64 {
    let mut bytes = 0;
    // Each further request to an unavailable object store could take its whole timeout.
    let mut is_unreachable = false;
    for (object, extent) in extents {
        let mut report = |position: u64, range: Range<u64>, what: String| {
            let path = files.location(extent.file);
            // Merge adjacent blocks with the same fault, so that a lost file is one report and not a thousand.
            if let Some(Fault { path: last, what: last_what, object: Some((of, known)), .. }) = faults.last_mut()
                && (&*last, &*last_what, *of, known.end) == (&path, &what, *object, range.start)
            {
                known.end = range.end;
                return;
            }
            faults.push(Fault { path, position, what, object: Some((*object, range)) });
        };
        match files.check(*object, extent, pace, &mut report, &mut is_unreachable) {
            Some(read) => bytes += read,
            None => return bytes,
        }
    }
    bytes
}
