//! Keeps the stream bytes of a long replay in a file, so that an interrupted restore does not download them again.
//!
//! A database's first commit can be all of it, and cannot be decoded from the middle. So the next attempt replays
//! these bytes too. The file is not synced: the batches' checksums reveal damage.

use crate::local::engine::open::remove_if_exists;
use bytes::Bytes;
use highwater_base::{Digest, Offset};
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::path::Path;
use std::sync::Arc;

const HEADER_BYTES: u64 = size_of::<Digest>() as u64;

pub(super) struct DownloadCache {
    file: Arc<dyn File>,
    start: Offset,
    /// The bytes that earlier attempts left.
    pub kept_bytes: u64,
}

impl DownloadCache {
    /// Keeps an existing file only if it holds this stream from `start` on.
    pub fn open(disk: &dyn Disk, path: &Path, stream: &str, start: Offset) -> io::Result<Self> {
        let header = Digest::of(format!("1 {stream} {}", start.0).as_bytes()).0;
        let mut found = [0; HEADER_BYTES as usize];
        if let Ok(file) = disk.open(path, OpenMode::Write)
            && file.read_exact_at(&mut found, 0).is_ok()
            && found == header
        {
            return Ok(Self { kept_bytes: file.length()?.saturating_sub(HEADER_BYTES), file, start });
        }
        remove_if_exists(disk, path)?;
        let file = disk.open(path, OpenMode::CreateNew)?;
        file.write_at(&header, 0)?;
        Ok(Self { file, start, kept_bytes: 0 })
    }

    /// `None` if no earlier attempt got this far, or the file cannot be read.
    pub fn read(&self, at: Offset, bytes_max: u64) -> Option<Bytes> {
        let position = Some(at.since(self.start)).filter(|position| *position < self.kept_bytes)?;
        let mut bytes = vec![0; (self.kept_bytes - position).min(bytes_max) as usize];
        self.file.read_exact_at(&mut bytes, HEADER_BYTES + position).ok()?;
        Some(bytes.into())
    }

    pub fn write(&self, at: Offset, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(bytes, HEADER_BYTES + at.since(self.start))
    }
}
