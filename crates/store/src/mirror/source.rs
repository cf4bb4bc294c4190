//! Reads the index and the payload of the checkpoint that a mirror follows.

use crate::data::{BLOCK_BYTES, BLOCK_HEADER_BYTES, BLOCK_PAYLOAD_BYTES, check_block, run_bytes};
use crate::extent::FileExtent;
use crate::index::memory::{self, Cursor};
use crate::index::{self, Head, Identity, Name, ObjectEntry, Record, ScanError};
use crate::names;
use bytes::Bytes;
use highwater_base::OwnerId;
use highwater_base::planted::{Bug, active};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;

/// Each read may be a request to another node, so it takes up to this much.
const READ_BYTES_MAX: u64 = 2 << 20;
/// Small objects of one checkpoint are neighbors, so reading ahead this far serves the next ones too.
const READ_AHEAD_BYTES: u64 = 64 << 10;
/// Read-ahead buffers. The objects of several checkpoints are read in turn.
const WINDOWS_MAX: usize = 64;

/// The files of a checkpoint, wherever they are.
pub struct Source<'a> {
    /// Their lengths, by name.
    pub files: BTreeMap<String, u64>,
    /// Reads up to a length of a file from an offset. The error `InvalidData` means that those bytes are lost.
    pub read: &'a dyn Fn(&str, u64, u64) -> io::Result<Bytes>,
}

/// What the source's index says of one object.
#[derive(Default)]
pub(super) struct Change {
    pub start_offset: u64,
    /// The offset from which `entry` lists the extents. Without one, they are unchanged.
    pub from: Option<u64>,
    pub has_state: bool,
    /// Whether its key was removed first. Only deltas show that, so no service may rely on it.
    pub is_recreated: bool,
    pub entry: ObjectEntry,
}

impl Change {
    fn whole(entry: ObjectEntry) -> Self {
        Self { start_offset: 0, from: Some(0), has_state: true, is_recreated: false, entry }
    }
}

/// The objects of a checkpoint: all, or those that changed after an earlier one.
pub struct Changes {
    pub(super) cursor: Cursor,
    pub(super) head: Head,
    pub(super) is_whole: bool,
    /// `None` for a removed one.
    pub(super) objects: BTreeMap<u64, Option<Change>>,
}

impl Changes {
    /// The caller's metadata of the checkpoint, and the position that it covers.
    #[must_use]
    pub fn meta(&self) -> (Bytes, u64) {
        (self.head.meta.clone(), self.head.applied)
    }

    /// Whether an object that existed before them is gone.
    #[must_use]
    pub fn removes(&self, key: u64) -> bool {
        self.objects.get(&key).map_or(self.is_whole, Option::is_none)
    }

    /// The keys and states of the objects. A state that did not change is empty.
    pub fn states(&self) -> impl Iterator<Item = (u64, Bytes)> {
        self.objects.iter().filter_map(|(key, change)| Some((*key, change.as_ref()?.entry.state.clone())))
    }
}

fn invalid(error: ScanError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the index is corrupt: {error}"))
}

fn fold(objects: &mut BTreeMap<u64, Option<Change>>, record: Record) -> Result<(), ScanError> {
    match record {
        Record::Object { key, state, start_offset, added } => {
            let change = objects.entry(key).or_insert_with(|| Some(Change::default()));
            let change =
                change.get_or_insert_with(|| Change { is_recreated: true, ..Change::whole(ObjectEntry::default()) });
            change.start_offset = change.start_offset.max(start_offset);
            change.from = change.from.into_iter().chain(added.first().map(|first| first.start)).min();
            change.has_state |= state.is_some();
            change.entry.apply(state, start_offset, &added)?;
        }
        Record::Removed { key } => drop(objects.insert(key, None)),
        Record::Checkpoint(_) => {}
    }
    Ok(())
}

impl Source<'_> {
    /// Reads the whole index.
    /// # Errors
    /// `InvalidData` if it is corrupt or missing, or that of a read.
    pub fn read_index(&self, owner: OwnerId) -> io::Result<Changes> {
        let newest = self.files.keys().rev().find_map(|name| match index::name(name) {
            Name::Generation(generation) => Some(generation),
            Name::Temporary | Name::Other => None,
        });
        let generation = newest.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the index is missing"))?;
        let mut objects = BTreeMap::new();
        let mut each = |key, entry| drop(objects.insert(key, Some(Change::whole(entry))));
        let bytes = self.read_to_end(&index::file_name(generation), 0)?;
        let (cursor, head) = memory::read_all(Identity { owner, generation }, bytes, &mut each).map_err(invalid)?;
        Ok(Changes { cursor, head, is_whole: true, objects })
    }

    /// Reads the deltas after `cursor`, where the head was `head`, or the whole index if it is another.
    pub(super) fn read_index_after(&self, mut cursor: Cursor, head: &Head) -> io::Result<Changes> {
        let name = index::file_name(cursor.identity.generation);
        if self.files.get(&name).is_none_or(|bytes| *bytes < cursor.end) {
            return self.read_index(cursor.identity.owner);
        }
        let mut objects = BTreeMap::new();
        let bytes = self.read_to_end(&name, cursor.end)?;
        let newer =
            memory::read_deltas(&mut cursor, bytes, &mut |record| fold(&mut objects, record)).map_err(invalid)?;
        Ok(Changes { cursor, head: newer.unwrap_or_else(|| head.clone()), is_whole: false, objects })
    }

    fn read_to_end(&self, name: &str, from: u64) -> io::Result<Vec<u8>> {
        let end = self.files[name];
        let mut bytes = Vec::new();
        for offset in (from..end).step_by(READ_BYTES_MAX as usize) {
            bytes.extend_from_slice(&(self.read)(name, offset, READ_BYTES_MAX.min(end - offset))?);
        }
        if bytes.len() as u64 == end - from { Ok(bytes) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

/// Receives consecutive ranges of an object, with their bytes unless those are corrupt.
type TakePayload<'a> = &'a mut dyn FnMut(Range<u64>, Option<&[u8]>) -> io::Result<()>;

pub(super) struct PayloadReader<'a> {
    source: &'a Source<'a>,
    /// File, position and bytes.
    windows: VecDeque<(u32, u64, Bytes)>,
}

impl<'a> PayloadReader<'a> {
    pub fn new(source: &'a Source<'a>) -> Self {
        Self { source, windows: VecDeque::new() }
    }

    /// Reads and verifies the offsets `range` of an extent.
    pub fn read(&mut self, key: u64, extent: &FileExtent, range: Range<u64>, take: TakePayload<'_>) -> io::Result<()> {
        let payload_bytes = BLOCK_PAYLOAD_BYTES as u64;
        let blocks = (range.start - extent.start) / payload_bytes..(range.end - extent.start).div_ceil(payload_bytes);
        let run_end = u64::from(extent.position) + run_bytes(extent.length.into());
        let position = |block: u64| run_end.min(u64::from(extent.position) + block * BLOCK_BYTES as u64);
        for block in blocks.clone() {
            let start = extent.start + block * payload_bytes;
            let end = extent.end().min(start + payload_bytes);
            let stored = self.block(extent.file, position(block)..position(block + 1), position(blocks.end))?;
            let payload = match check_block(&stored, extent.file, key, start, (end - start) as usize) {
                Err(_) if active(Bug::OffsiteUploadsCorruption) => stored.get(BLOCK_HEADER_BYTES..),
                checked => checked.ok(),
            };
            let part = range.start.max(start)..range.end.min(end);
            let within = (part.start - start) as usize..(part.end - start) as usize;
            take(part, payload.map(|payload| &payload[within]))?;
        }
        Ok(())
    }

    /// The bytes at `at`, or fewer if they are lost. The caller will go on to read up to `until`.
    fn block(&mut self, file: u32, at: Range<u64>, until: u64) -> io::Result<Bytes> {
        for (own, start, bytes) in self.windows.iter().rev() {
            if *own == file && *start <= at.start && at.end <= start + bytes.len() as u64 {
                return Ok(bytes.slice((at.start - start) as usize..(at.end - start) as usize));
            }
        }
        let exact = at.end - at.start;
        // Sequential reads grow, so that round trips matter less.
        let continued = self.windows.back().filter(|(own, start, bytes)| {
            *own == file && at.start.abs_diff(start + bytes.len() as u64) <= BLOCK_BYTES as u64
        });
        let wanted = (until - at.start).max(continued.map_or(0, |(.., bytes)| 2 * bytes.len() as u64));
        // A bad sector further on must not cost this block.
        for length in [wanted.clamp(READ_AHEAD_BYTES, READ_BYTES_MAX), exact] {
            let bytes = match (self.source.read)(&names::file_name(file), at.start, length) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => continue,
                read => read?,
            };
            self.windows.retain(|(_, _, bytes)| bytes.len() as u64 <= READ_AHEAD_BYTES);
            if self.windows.len() == WINDOWS_MAX {
                self.windows.pop_front();
            }
            self.windows.push_back((file, at.start, bytes.clone()));
            return Ok(bytes.slice(..bytes.len().min(exact as usize)));
        }
        Ok(Bytes::new())
    }
}
