//! Decides whether a logged commit succeeded, from SQLite's `-wal`. A record is committed if and only if the published
//! wal-index covers its last frame.
//!
//! The writer applies this rule when it releases the write lock. If it dies first, another process does.

use super::checked::{CheckedFile, Geometry};
use super::pages::Change;
use super::{Engine, LogPosition};
use crate::formats::record::{Event, page_hash};
use crate::formats::wal_format::frame_offset;
use crate::local::shared::wal_index::Index;
use crate::local::shared::{Lock, Table, Word};
use crate::sys::guard::lock;
use highwater_disk::{File, OpenMode};
use std::io;
use std::sync::Arc;

/// Bytes of the header of a `-wal`.
pub const HEADER_BYTES: u64 = crate::formats::wal_format::HEADER_BYTES as u64;

/// Bytes of the header of a frame.
pub const FRAME_HEADER_BYTES: u64 = crate::formats::wal_format::FRAME_HEADER_BYTES as u64;

impl Engine {
    /// The scratch `-wal`. It exists until the last process detaches.
    pub(crate) fn wal(&self) -> io::Result<Arc<dyn File>> {
        let mut wal = lock(&self.wal);
        if let Some(wal) = &*wal {
            return Ok(wal.clone());
        }
        let file = self.disk.open(&self.layout.wal, OpenMode::Create)?;
        let page = u64::from(self.page_size());
        let geometry = Geometry { first: HEADER_BYTES + FRAME_HEADER_BYTES, stride: FRAME_HEADER_BYTES + page, page };
        let checked = CheckedFile::new(
            file,
            &self.layout.wal,
            geometry,
            self.shared.clone(),
            (Table::WalChecksums, Word::WalPages),
        );
        Ok(wal.insert(Arc::new(checked)).clone())
    }

    /// Called before the commit frame is written to the `-wal`.
    pub(crate) fn begin_commit(&self, frame: u32) {
        let _committing = self.shared.lock(Lock::Commit);
        self.shared.set(Word::CommitFrame, frame.into());
        self.shared.set(Word::Writer, self.shared.id);
    }

    /// Confirms or removes this process's commit, if it began one.
    pub(crate) fn end_commit(&self) -> io::Result<()> {
        if self.shared.get(Word::Writer) != self.shared.id {
            return Ok(());
        }
        let decided = if self.is_published() {
            self.confirm();
            Ok(())
        } else {
            self.void_frame().and(self.cut())
        };
        self.shared.set(Word::Writer, 0);
        decided
    }

    /// Confirms or removes the commit of a process that died. If the caller holds SQLite's write lock, the writer of an
    /// undecided commit is known to be dead.
    pub(crate) fn recover_commit(&self, has_write_lock: bool) -> io::Result<()> {
        let writer = self.shared.get(Word::Writer);
        if writer == 0 || (!has_write_lock && self.shared.is_alive(writer)) {
            return Ok(());
        }
        let committing = self.shared.lock(Lock::Commit);
        self.writable()?;
        if self.shared.get(Word::Writer) != writer {
            return Ok(());
        }
        let decided = if self.is_published() {
            self.confirm_from_log()
        } else {
            self.void_frame().and_then(|()| self.log.truncate())
        };
        decided.map_err(|error| self.fail("cannot recover the commit of a process that died", error))?;
        self.shared.set(Word::Writer, 0);
        drop(committing);
        self.announce();
        Ok(())
    }

    fn confirm_from_log(&self) -> io::Result<()> {
        let written = self.log.written();
        let mut hashes = Vec::new();
        // The -wal already has the new images, and applying a page's ranges again changes nothing.
        let mut published = |number, page: &mut [u8]| self.read_published(number, page);
        self.log.decode((self.confirmed_end(), written.position), &mut published, &mut |event| {
            if let Event::Pages { numbers, images } = event {
                let pages = numbers.iter().zip(images.chunks_exact(self.page_size() as usize));
                hashes.extend(pages.map(|(number, page)| (*number, page_hash(*number, page))));
            }
            Ok(())
        })?;
        self.apply(&Change { pages_after: written.pages, checksum: written.checksum, hashes });
        Ok(())
    }

    fn is_published(&self) -> bool {
        let frame = self.shared.get(Word::CommitFrame);
        Index(self.shared.clone()).frame_max().is_some_and(|published| u64::from(published) >= frame)
    }

    /// Erases the commit frame's header, so that rebuilding the wal-index cannot bring the commit back.
    fn void_frame(&self) -> io::Result<()> {
        let offset = frame_offset(self.shared.get(Word::CommitFrame) as u32, self.page_size());
        let erase = |wal: Arc<dyn File>| match wal.length()? > offset + FRAME_HEADER_BYTES {
            true => wal.write_at(&[0; FRAME_HEADER_BYTES as usize], offset),
            false => Ok(()),
        };
        self.wal().and_then(erase).map_err(|error| self.fail("cannot remove a failed commit from the -wal file", error))
    }

    /// The last commit that a reader may have seen, which its writer may not have confirmed yet.
    pub(crate) fn visible_lsn(&self) -> u64 {
        let written = self.log.written().lsn;
        let published = self.shared.get(Word::Writer) != 0 && self.is_published();
        self.log.confirmed().lsn.max(if published { written } else { 0 })
    }

    /// How much of the confirmed log the `-wal` holds up to a commit frame.
    pub(crate) fn frame_end(&self, frame: u32) -> io::Result<LogPosition> {
        Ok(LogPosition(self.shared.read(Table::FrameEnds, frame as usize)?).min(self.confirmed_end()))
    }
}
