//! Shows, without a lock, whether a watched database may have changed.

use super::index::Index;
use super::os::{Identity, file_clock};
use crate::formats::wal_format::{self, Chain, FRAME_HEADER_BYTES, Frame};
use crate::local::engine::Layout;
use highwater_disk::{Disk, File, OpenMode};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The coarsest times that a file system keeps.
const COARSE_TIME: Duration = Duration::from_secs(2);
const CLOCK_POLL: Duration = Duration::from_millis(1);

/// What any write to a file changes, once the clock has moved on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct Version {
    pub identity: Identity,
    bytes: u64,
    /// Unlike the modification time, no program can set it back.
    changed_at: Duration,
}

impl Version {
    pub fn at(path: &Path) -> io::Result<Option<Self>> {
        Ok(if_found(path.symlink_metadata())?.filter(|file| file.is_file()).map(|file| Self {
            identity: Identity::of(&file),
            bytes: file.len(),
            changed_at: Duration::new(file.ctime().max(0) as u64, file.ctime_nsec() as u32),
        }))
    }

    /// Waits until a further write would get another time.
    pub fn await_next_tick(self) {
        let precision = if self.changed_at.subsec_nanos() == 0 { COARSE_TIME } else { Duration::ZERO };
        // A time far ahead means that the clock was set back.
        let same_tick = self.changed_at.saturating_sub(COARSE_TIME)..=self.changed_at + precision;
        while same_tick.contains(&file_clock()) {
            std::thread::sleep(CLOCK_POLL);
        }
    }
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

pub(super) fn open_sidecar(disk: &dyn Disk, layout: &Layout, suffix: &str) -> io::Result<Option<Arc<dyn File>>> {
    let path = layout.sidecar(suffix);
    if Version::at(&path)?.is_some() { if_found(disk.open(&path, OpenMode::Read)) } else { Ok(None) }
}

/// The start of a journal or a `-wal`, which has a new random number whenever the file is reused. Zeros if it has none.
pub(super) type Header = [u8; wal_format::HEADER_BYTES];

pub(super) fn header_of(file: Option<&dyn File>) -> io::Result<Header> {
    let mut header = Header::default();
    file.map(|file| file.read_at(&mut header, 0)).transpose()?;
    Ok(header)
}

/// Whether a frame after `end` claims to commit. SQLite 3.40 can commit frames with a blank salt, so those count.
pub(super) fn has_commit_frame(wal: &dyn File, end: Option<Chain>) -> io::Result<bool> {
    let Some(mut at) = end.or(Chain::read(wal, 0)?) else { return Ok(false) };
    let mut header = [0; FRAME_HEADER_BYTES];
    while wal.read_at(&mut header, at.offset())? == header.len() {
        let frame = Frame::decode(&header);
        if frame.page == 0 || (header[8..16] != at.salt && header[8..16] != [0; 8]) {
            break;
        }
        if frame.pages_after != 0 {
            return Ok(true);
        }
        at.frames += 1;
    }
    Ok(false)
}

/// The files as they were before an image of them was read.
#[derive(Clone)]
pub(super) struct Marks {
    pub disk: Arc<dyn Disk>,
    pub layout: Layout,
    pub database: Version,
    /// `None` unless the image has undone its transaction. Ending the journal then commits.
    pub journal: Option<Header>,
    pub wal: Option<Version>,
    /// The position after the image's last frame.
    pub end: Option<Chain>,
    /// A crashed writer has left a torn commit there.
    pub has_torn_commit: bool,
    /// The wal-index said where the commits end.
    pub is_indexed: bool,
}

impl Marks {
    fn open(&self, suffix: &str) -> io::Result<Option<Arc<dyn File>>> {
        open_sidecar(&*self.disk, &self.layout, suffix)
    }

    pub fn sync_journal(&self) -> io::Result<()> {
        self.open("-journal")?.map_or(Ok(()), |journal| journal.sync_data())?;
        self.disk.sync_directory(&self.layout.parent())
    }

    /// Whether nothing that the image reads has been overwritten. Later commits may be in the `-wal`.
    pub fn is_intact(&self) -> io::Result<bool> {
        if self.journal.is_some() && self.journal != Some(header_of(self.open("-journal")?.as_deref())?) {
            return Ok(false);
        }
        if let Some(end) = self.end {
            let start = self.open("-wal")?.map(|wal| Chain::read(&*wal, 0)).transpose()?.flatten();
            if start.is_none_or(|start| start.salt != end.salt) {
                return Ok(false);
            }
        }
        // Last, because a checkpoint moves commits from the other files into this one.
        Ok(Version::at(&self.layout.database)? == Some(self.database))
    }

    /// Whether the image has every commit so far. `false` if in doubt.
    pub fn is_current(&self) -> bool {
        self.has_later_frames().is_ok_and(|has| !has) && self.is_intact().unwrap_or(false)
    }

    fn has_later_frames(&self) -> io::Result<bool> {
        let Some(wal) = self.open("-wal")? else { return Ok(false) };
        if self.is_indexed
            && let Some(shm) = self.open("-shm")?
            && Index::read(&*shm)?.end != self.end
        {
            return Ok(true);
        }
        // A write sets the time before it copies its bytes, so the time alone can miss a commit.
        let is_written = wal.length()? > 0 && Version::at(&self.layout.sidecar("-wal"))? != self.wal;
        Ok(is_written || (!self.has_torn_commit && has_commit_frame(&*wal, self.end)?))
    }
}
