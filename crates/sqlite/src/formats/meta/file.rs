//! Reads and writes the `meta` file. It has two checksummed slots, so that a torn write leaves the last synced one.

use super::Meta;
use bytes::Bytes;
use highwater_base::codec::DecodeError;
use highwater_disk::File;
use std::io;
use std::sync::Arc;
use thiserror::Error;

/// The size of one slot. Most disks write this much atomically.
pub const SLOT_BYTES: usize = 4096;

const MAGIC: [u8; 8] = *b"HWDBMETA";
const VERSION: u16 = 1;
const HEAD_BYTES: usize = 24;
const BODY_BYTES_MAX: usize = SLOT_BYTES - HEAD_BYTES - 4;

// The texts and everything else fit.
const _: () =
    assert!(super::URL_BYTES_MAX + super::CLUSTER_ID_BYTES_MAX + super::STOP_TEXT_BYTES_MAX + 512 <= BODY_BYTES_MAX);

/// Why `meta` cannot be read.
#[derive(Debug, Error)]
pub enum MetaError {
    /// Neither slot is intact.
    #[error("both metadata slots are corrupt")]
    Damaged,
    /// The format version is unsupported.
    #[error("unsupported format version {0}; upgrade Highwater")]
    Version(u16),
    /// A slot's checksum is valid, but its contents are not.
    #[error("its checksum is valid but its contents are not: {0}")]
    Content(#[from] DecodeError),
    /// An I/O error.
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// The open file, and which slot holds the last synced save.
pub struct MetaFile {
    file: Arc<dyn File>,
    generation: u64,
    /// The slot of the last synced save; the next save goes to the other one.
    synced_slot: usize,
    /// Whether a save since then waits for a sync.
    unsynced: bool,
    /// Whether `synced_slot` may be only in the page cache, left by a process that died.
    inherited_slot: bool,
}

impl MetaFile {
    /// Fills an empty file, synced.
    /// # Errors
    /// Any I/O error.
    pub fn create(file: Arc<dyn File>, meta: &Meta) -> io::Result<Self> {
        let mut new = Self { file, generation: 0, synced_slot: 1, unsynced: false, inherited_slot: false };
        // Write zeros instead of extending the file, so that a save succeeds on a full disk.
        new.file.write_at(&[0; 2 * SLOT_BYTES], 0)?;
        new.save(meta, true)?;
        Ok(new)
    }

    /// Reads the newest intact slot.
    /// # Errors
    /// See [`MetaError`].
    pub fn open(file: Arc<dyn File>) -> Result<(Self, Meta), MetaError> {
        let mut newest: Option<(u64, usize, Bytes)> = None;
        for slot in 0..2 {
            let mut bytes = vec![0; SLOT_BYTES];
            let read = file.read_at(&mut bytes, (slot * SLOT_BYTES) as u64)?;
            if let Some((generation, body)) = read_slot(&bytes[..read])?
                && newest.as_ref().is_none_or(|(other, ..)| *other < generation)
            {
                newest = Some((generation, slot, body));
            }
        }
        let (generation, slot, body) = newest.ok_or(MetaError::Damaged)?;
        let meta = Meta::decode(body)?;
        Ok((Self { file, generation, synced_slot: slot, unsynced: false, inherited_slot: true }, meta))
    }

    /// Whether nothing was saved since creation. Its directory entry may then not be durable.
    #[must_use]
    pub fn is_fresh(&self) -> bool {
        self.generation <= 1
    }

    /// Writes the slot other than the last synced one, and syncs if requested.
    ///
    /// A power loss may drop unsynced saves, but never the last synced one.
    /// # Errors
    /// Any I/O error.
    pub fn save(&mut self, meta: &Meta, sync: bool) -> io::Result<()> {
        self.save_encoded(&meta.encode(), sync)
    }

    pub(crate) fn save_encoded(&mut self, body: &[u8], sync: bool) -> io::Result<()> {
        self.sync_inherited_slot()?;
        let bytes = write_slot(self.generation + 1, body)?;
        self.file.write_at(&bytes, ((1 - self.synced_slot) * SLOT_BYTES) as u64)?;
        self.generation += 1;
        self.unsynced = true;
        if sync { self.sync() } else { Ok(()) }
    }

    /// Makes the last save durable; a no-op if it already is.
    /// # Errors
    /// Any I/O error.
    pub fn sync(&mut self) -> io::Result<()> {
        self.sync_inherited_slot()?;
        if self.unsynced {
            self.file.sync_data()?;
            self.unsynced = false;
            self.synced_slot = 1 - self.synced_slot;
        }
        Ok(())
    }

    /// Everything but the handle, for the next process that saves.
    pub(crate) fn state(&self) -> u64 {
        self.generation << 3
            | (self.synced_slot as u64) << 2
            | u64::from(self.unsynced) << 1
            | u64::from(self.inherited_slot)
    }

    pub(crate) fn resume(file: Arc<dyn File>, state: u64) -> Self {
        Self {
            file,
            generation: state >> 3,
            synced_slot: (state >> 2 & 1) as usize,
            unsynced: state & 2 != 0,
            inherited_slot: state & 1 != 0,
        }
    }

    pub(crate) fn into_file(self) -> Arc<dyn File> {
        self.file
    }

    fn sync_inherited_slot(&mut self) -> io::Result<()> {
        if self.inherited_slot {
            self.file.sync_data()?;
            self.inherited_slot = false;
        }
        Ok(())
    }
}

fn write_slot(generation: u64, body: &[u8]) -> io::Result<Vec<u8>> {
    if body.len() > BODY_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the metadata exceeds its slot size"));
    }
    let mut bytes = Vec::with_capacity(HEAD_BYTES + body.len() + 4);
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&[0; 2]);
    bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&generation.to_le_bytes());
    bytes.extend_from_slice(body);
    let checksum = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    Ok(bytes)
}

/// The generation and body of an intact slot, `None` for anything else, an error for an intact slot of another version.
fn read_slot(bytes: &[u8]) -> Result<Option<(u64, Bytes)>, MetaError> {
    if bytes.len() < HEAD_BYTES || bytes[..8] != MAGIC {
        return Ok(None);
    }
    let length = u32::from_le_bytes([bytes[12], bytes[13], bytes[14], bytes[15]]) as usize;
    if length > BODY_BYTES_MAX || bytes.len() < HEAD_BYTES + length + 4 {
        return Ok(None);
    }
    let (covered, rest) = bytes.split_at(HEAD_BYTES + length);
    if rest[..4] != crc32c::crc32c(covered).to_le_bytes() {
        return Ok(None);
    }
    let version = u16::from_le_bytes([bytes[8], bytes[9]]);
    if version != VERSION {
        return Err(MetaError::Version(version));
    }
    let mut generation = [0; 8];
    generation.copy_from_slice(&bytes[16..24]);
    Ok(Some((u64::from_le_bytes(generation), Bytes::copy_from_slice(&covered[HEAD_BYTES..]))))
}
