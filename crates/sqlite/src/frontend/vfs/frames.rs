//! Buffers a transaction's `-wal` frames, so that a small commit is one write and is logged without reading it back.

use highwater_disk::File;
use std::io;

const BYTES_MAX: usize = 96 << 10;
/// Three frames of the default page size, so that a small commit allocates once.
const USUAL_BYTES: usize = 13 << 10;

/// Consecutive bytes that are not in the file yet.
#[derive(Default)]
pub(super) struct Frames {
    offset: u64,
    bytes: Vec<u8>,
}

impl Frames {
    pub fn write(&mut self, wal: &dyn File, bytes: &[u8], offset: u64) -> io::Result<()> {
        let start = offset.checked_sub(self.offset);
        if let Some(buffered) = start.and_then(|at| self.bytes.get_mut(at as usize..)?.get_mut(..bytes.len())) {
            buffered.copy_from_slice(bytes);
            return Ok(());
        }
        if offset != self.offset + self.bytes.len() as u64 || self.bytes.len() + bytes.len() > BYTES_MAX {
            self.flush(wal)?;
            self.offset = offset;
        }
        if self.bytes.is_empty() {
            self.bytes.reserve(USUAL_BYTES);
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Writes the buffer and keeps it for [`Self::read`].
    pub fn write_through(&self, wal: &dyn File) -> io::Result<()> {
        if self.bytes.is_empty() { Ok(()) } else { wal.write_at(&self.bytes, self.offset) }
    }

    /// On failure the bytes stay buffered, because SQLite considers them written.
    pub fn flush(&mut self, wal: &dyn File) -> io::Result<()> {
        self.write_through(wal)?;
        self.bytes.clear();
        Ok(())
    }

    /// Reads a page after [`Self::write_through`].
    pub fn read(&self, wal: &dyn File, page: &mut [u8], offset: u64) -> io::Result<()> {
        match offset.checked_sub(self.offset).and_then(|at| self.bytes.get(at as usize..)?.get(..page.len())) {
            Some(buffered) => page.copy_from_slice(buffered),
            None => wal.read_exact_at(page, offset)?,
        }
        Ok(())
    }
}
