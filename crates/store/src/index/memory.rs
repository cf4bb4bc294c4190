//! Reads and encodes index files that are not on a disk.

use super::block::{ALIGNMENT, BlockWriter, Identity, Kind, Layout};
use super::record::{Head, ObjectEntry, Record};
use super::scan::{Scan, ScanError, corrupt};
use highwater_base::Lock as _;
use highwater_disk::File;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

const BODY_BYTES: usize = 8 << 10;

/// The end of a complete checkpoint in an index file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cursor {
    pub identity: Identity,
    pub checkpoint: u64,
    pub end: u64,
    pub base_bytes: u64,
    pub deltas: u64,
}

/// Calls `each` for every object of a whole index file. Unlike after a crash, a torn tail is corruption.
pub(crate) fn read_all(
    identity: Identity,
    bytes: Vec<u8>,
    each: &mut dyn FnMut(u64, ObjectEntry),
) -> Result<(Cursor, Head), ScanError> {
    let file = Arc::new(Tail { start: 0, bytes: bytes.into() });
    let opened = super::open(file, PathBuf::new(), identity.owner, identity.generation)?;
    if opened.torn_bytes > 0 {
        return corrupt(opened.end, "the last index delta is corrupt");
    }
    let head = opened.head.clone();
    let loaded = opened.read(&mut |key, entry| {
        each(key, entry);
        Ok(())
    })?;
    let super::Position { view, checkpoint, end, .. } = loaded.position;
    let deltas = checkpoint - view.layers[0].checkpoint;
    Ok((Cursor { identity, checkpoint, end, base_bytes: view.base_bytes, deltas }, head))
}

/// Calls `each` for the records in `bytes`, which follow `cursor`, and advances it. Returns the last delta's head.
pub(crate) fn read_deltas(
    cursor: &mut Cursor,
    bytes: Vec<u8>,
    each: &mut dyn FnMut(Record) -> Result<(), ScanError>,
) -> Result<Option<Head>, ScanError> {
    let file = Tail { start: cursor.end, bytes: bytes.into() };
    let scan = Scan::new(&file, cursor.identity)?;
    let mut head = None;
    while cursor.end < scan.file_bytes() {
        cursor.checkpoint += 1;
        cursor.deltas += 1;
        (cursor.end, head) = scan.delta_records(cursor.end.next_multiple_of(ALIGNMENT), cursor.checkpoint, each)?;
    }
    Ok(head)
}

/// The bytes of one more checkpoint after `cursor`, which advances. In an empty file it is the base.
pub(crate) fn encode(cursor: &mut Cursor, records: &[Record], head: &Head) -> io::Result<Vec<u8>> {
    let file = Tail { start: cursor.end, bytes: Mutex::default() };
    let kind = if cursor.end == 0 { Kind::Base } else { Kind::Delta };
    cursor.checkpoint += 1;
    let layout = Layout { kind, identity: cursor.identity, checkpoint: cursor.checkpoint, body_bytes: BODY_BYTES };
    let mut writer = BlockWriter::new(&file, cursor.end.next_multiple_of(ALIGNMENT), layout);
    records.iter().try_for_each(|record| writer.record(record))?;
    (cursor.end, _) = writer.finish(head)?;
    match kind {
        Kind::Base => cursor.base_bytes = cursor.end,
        Kind::Delta => cursor.deltas += 1,
    }
    Ok(std::mem::take(&mut file.bytes()))
}

/// A file from the position `start` on. Nothing before it is accessed.
struct Tail {
    start: u64,
    bytes: Mutex<Vec<u8>>,
}

impl Tail {
    fn bytes(&self) -> MutexGuard<'_, Vec<u8>> {
        self.bytes.locked()
    }
}

impl File for Tail {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        io::Read::read(&mut self.bytes().get((offset - self.start) as usize..).unwrap_or_default(), buffer)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.set_length(offset)?;
        self.bytes().extend_from_slice(bytes);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.bytes().resize((length - self.start) as usize, 0);
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.start + self.bytes().len() as u64)
    }

    fn reserve(&self, _: u64, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn try_lock(&self) -> io::Result<bool> {
        Ok(true)
    }
}
