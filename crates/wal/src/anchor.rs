//! Detects that the log was replaced by an older copy, with the *anchor*: a file outside the log's directory that
//! records how far the log was synced.
//!
//! An older copy of a log is a valid log, so only a record kept elsewhere can reveal a rollback. The anchor is overwritten
//! after each sync and is itself synced only on close. It may lag or be unreadable after a power failure, but it is never
//! ahead of the log.

use crate::files::{Files, IoFailure, with_context};
use crate::format::state::LogOffset;
use crate::format::u64_at;
use highwater_base::codec::Writer;
use highwater_disk::{File, OpenMode};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

const MAGIC: [u8; 8] = *b"HWLOGANC";
const VERSION: u16 = 1;
const BYTES: usize = 38;

/// The content of an anchor file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Anchor {
    pub identity: u64,
    pub synced: LogOffset,
}

impl Anchor {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut out = Writer::new();
        out.raw(&MAGIC).u16(VERSION).u64(self.identity).u64(self.synced.segment).u64(self.synced.offset);
        let mut bytes = out.into_vec();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..BYTES)?;
        let synced = LogOffset { segment: u64_at(bytes, 18), offset: u64_at(bytes, 26) };
        Some(Self { identity: u64_at(bytes, 10), synced }).filter(|anchor| anchor.encode() == bytes)
    }

    /// `None` if the file is missing or torn.
    pub(crate) fn read(files: &Files, path: &Path) -> Result<Option<Self>, IoFailure> {
        let mut bytes = [0; BYTES];
        match files.disk.open(path, OpenMode::Read).and_then(|file| file.read_at(&mut bytes, 0)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => with_context(read, "reading", path).map(|length| Self::decode(&bytes[..length])),
        }
    }

    /// Writes the file and keeps it open. `None` on a full disk, where the log must still open.
    pub(crate) fn create(self, files: &Files, path: &Path) -> Result<Option<Arc<dyn File>>, IoFailure> {
        let written =
            files.disk.open(path, OpenMode::Create).and_then(|file| file.write_at(&self.encode(), 0).map(|()| file));
        match with_context(written, "writing", path) {
            Err(failure) if failure.is_full() => Ok(None),
            Err(failure) => Err(failure),
            Ok(file) => sync_name(files, path).map(|()| Some(file)),
        }
    }

    /// Removes the file durably.
    pub(crate) fn remove(files: &Files, path: &Path) -> Result<(), IoFailure> {
        files.remove(path)?;
        sync_name(files, path)
    }
}

fn sync_name(files: &Files, path: &Path) -> Result<(), IoFailure> {
    let parent = path.parent().unwrap_or(Path::new(""));
    with_context(files.disk.sync_directory(parent), "syncing", parent)
}
