//! Handles SQLite's I/O on the `-wal`. The write that completes a commit also appends that commit to the commit log,
//! the extension's own durable log from which the database is replicated.

use super::Database;
use crate::formats::wal_format::Chain;
use crate::frontend::vfs::detector::{Commit, CommitDetector, FRAME_HEADER_BYTES, Logged, Unexpected, WalWrite};
use crate::frontend::vfs::failure::Failure;
use crate::frontend::vfs::frames::Frames;
use crate::frontend::vfs::locks::{ConnectionId, SLOT_WRITE};
use crate::local::engine::{AppendFailed, CommitShape, PageNumber};
use crate::local::shared::{Table, Word};
use crate::sys::ffi::api::version_text;
use crate::sys::ffi::code;
use crate::sys::guard::lock;
use highwater_disk::File;
use std::ffi::c_int;
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A larger `-wal` is truncated when the last connection closes. A smaller one is reused.
const WAL_KEPT_BYTES: u64 = 8 << 20;

impl Database {
    /// Opens the `-wal`.
    /// # Errors
    /// Any I/O error.
    pub fn open_wal(&self) -> Result<Arc<dyn File>, Failure> {
        self.usable()?;
        self.engine.wal().map_err(|error| Failure::io(code::CANTOPEN, "cannot open the -wal file", &error))
    }

    /// Whether there is a `-wal` with something in it.
    #[must_use]
    pub fn has_wal(&self) -> bool {
        self.is_ours() && self.engine.shared.get(Word::WalPages) > 0
    }

    /// Handles SQLite's deletion of the `-wal`, after the last connection has copied all of it into the database file.
    /// The file is not removed, because other processes keep it open.
    /// # Errors
    /// Any I/O error.
    pub fn delete_wal(&self) -> Result<(), Failure> {
        self.usable()?;
        let failed = |error: io::Error| Failure::io(code::IOERR_DELETE, "cannot delete the -wal file", &error);
        // SQLite also deletes the -wal beside a database file that it finds empty.
        if self.index.frame_max() != Some(self.index.backfilled()) {
            return Ok(());
        }
        if self.frame_bytes(self.engine.shared.get(Word::WalPages) as u32) > WAL_KEPT_BYTES {
            self.index.clear();
            self.engine.wal().and_then(|wal| wal.set_length(0)).map_err(failed)?;
        }
        self.engine.backfilled(self.engine.confirmed_end()).map_err(failed)
    }

    /// Truncates the `-wal`.
    /// # Errors
    /// Any I/O error.
    pub fn truncate_wal(&self, wal: &Arc<dyn File>, length: u64) -> Result<(), Failure> {
        self.usable()?;
        let mut detector = self.detector();
        let cut = wal.set_length(length);
        cut.map_err(|error| Failure::io(code::IOERR_TRUNCATE, "cannot truncate the -wal file", &error))?;
        detector.cut(length);
        Ok(())
    }

    /// Writes to the `-wal`. The write that completes a commit also logs it.
    /// # Errors
    /// `SQLITE_FULL` or `SQLITE_IOERR_WRITE`; a commit is then not in the log, and SQLite rolls it back.
    pub fn write_wal(
        &self,
        wal: &Arc<dyn File>,
        connection: ConnectionId,
        mut bytes: &[u8],
        mut offset: u64,
    ) -> Result<(), Failure> {
        self.usable()?;
        let mut detector = self.detector();
        // One write may hold several headers and pages.
        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(detector.part_bytes(offset).min(bytes.len()));
            self.write_wal_part(&mut detector, &**wal, connection, part, offset)?;
            offset += part.len() as u64;
            bytes = rest;
        }
        Ok(())
    }

    fn write_wal_part(
        &self,
        detector: &mut CommitDetector,
        wal: &dyn File,
        connection: ConnectionId,
        bytes: &[u8],
        offset: u64,
    ) -> Result<(), Failure> {
        let next_frame_offset = detector.frame_offset(detector.frames() + 1);
        let chunk = match detector.write(connection, bytes, offset) {
            // The commit was recognized by its checksum, because the frame already held this very page.
            Err(Unexpected::AfterCommit { .. }) if holds_bytes(wal, bytes, offset) => return Ok(()),
            chunk => chunk.map_err(|error| self.unsupported(&error))?,
        };
        if offset == 0 {
            // The -wal restarts only once all of it is in the database file.
            self.engine.shared.raise(Word::Backfilled, self.engine.confirmed_end().0);
        }
        if offset == 0 || detector.record().is_some() {
            return wal.write_at(bytes, offset).map_err(write_failure);
        }
        let mut frames = lock(&self.frames);
        self.buffering.store(connection.0, Ordering::Relaxed);
        let commit = match (chunk, detector.announced()) {
            (WalWrite::CommitPage(commit), _) => Some(commit),
            (WalWrite::Plain, Some(commit)) if offset < next_frame_offset => {
                frames.flush(wal).map_err(write_failure)?;
                completes_frame(wal, commit.frame, bytes).map_err(write_failure)?.then_some(commit)
            }
            (WalWrite::Plain, _) => None,
        };
        if offset == next_frame_offset + FRAME_HEADER_BYTES {
            // A page ahead of its header. The placeholder keeps the buffer contiguous.
            frames.write(wal, &[0; FRAME_HEADER_BYTES as usize], next_frame_offset).map_err(write_failure)?;
        }
        frames.write(wal, bytes, offset).map_err(write_failure)?;
        match commit {
            Some(commit) => self.log_commit(detector, &std::mem::take(&mut *frames), wal, commit),
            None => Ok(()),
        }
    }

    /// The error for I/O that cannot be logged, which most likely comes from a new SQLite release.
    pub(super) fn unsupported(&self, what: &dyn Display) -> Failure {
        let version = version_text(self.sqlite_version.load(Ordering::Relaxed));
        Failure::new(code::IOERR_WRITE, format!("unsupported: cannot replicate this write of SQLite {version}: {what}"))
    }

    /// Notes which SQLite library is about to write. A process may have several.
    pub(crate) fn set_sqlite_version(&self, version: c_int) {
        self.sqlite_version.store(version, Ordering::Relaxed);
    }

    /// Lets a writer read its own frames.
    pub(crate) fn flush_wal(&self, wal: &dyn File, connection: ConnectionId) -> Result<(), Failure> {
        if self.buffering.load(Ordering::Relaxed) != connection.0 {
            return Ok(());
        }
        lock(&self.frames).flush(wal).map_err(write_failure)
    }

    fn log_commit(
        &self,
        detector: &mut CommitDetector,
        frames: &Frames,
        wal: &dyn File,
        commit: Commit,
    ) -> Result<(), Failure> {
        let frame_end = self.engine.shared.entry(Table::FrameEnds, commit.frame as usize).map_err(write_failure)?;
        self.engine.begin_commit(commit.frame);
        frames.write_through(wal).map_err(write_failure)?;
        // Not at the first write to the -wal, because a large transaction may still be rolled back.
        if let Some(standby) = self.standby.as_ref().filter(|_| self.engine.is_standby()) {
            standby.take_over().map_err(|stale| Failure::new(code::BUSY_SNAPSHOT, standby.explain(stale)))?;
        }
        let images = detector.images(commit);
        let pages: Vec<PageNumber> = images.iter().map(|(page, _)| *page).collect();
        let shape = CommitShape { page_size: detector.page_size(), pages_after: commit.pages_after, pages: &pages };
        let mut read_page = |at: usize, image: &mut [u8]| {
            let (_, frame) = images.get(at).ok_or(io::ErrorKind::InvalidInput)?;
            frames.read(wal, image, detector.frame_offset(*frame) + FRAME_HEADER_BYTES)
        };
        let end = self.engine.append_commit(shape, &mut read_page).map_err(|error| append_failure(&error))?;
        frame_end.store(end.0, Ordering::SeqCst);
        detector.logged(Logged { commit, end });
        Ok(())
    }

    /// Handles SQLite's sync of the `-wal`. Syncs the log after a commit (`synchronous=FULL`) and before a checkpoint,
    /// and otherwise does nothing.
    /// # Errors
    /// Any I/O error. The commit is rolled back.
    pub fn sync_wal(&self, connection: ConnectionId) -> Result<(), Failure> {
        self.usable()?;
        let commits = self.holds(connection, SLOT_WRITE) && self.detector().record().is_some();
        if commits || self.checkpoints(connection) {
            let synced = if commits { self.engine.sync_commit() } else { self.engine.sync_log() };
            synced.map_err(|error| Failure::io(code::IOERR_FSYNC, "cannot sync the commit log", &error))?;
        }
        Ok(())
    }
}

pub(super) fn write_failure(error: io::Error) -> Failure {
    Failure::io(code::IOERR_WRITE, "cannot write the -wal file", &error)
}

fn holds_bytes(wal: &dyn File, bytes: &[u8], offset: u64) -> bool {
    let mut stored = vec![0; bytes.len()];
    wal.read_exact_at(&mut stored, offset).is_ok() && stored == bytes
}

/// Whether `header` has the checksum of the page that `frame` already holds.
fn completes_frame(wal: &dyn File, frame: u32, header: &[u8]) -> io::Result<bool> {
    let (Some(mut chain), Ok(header)) = (Chain::read(wal, frame - 1)?, header.try_into()) else { return Ok(false) };
    let mut page = vec![0; chain.page_size as usize];
    wal.read_at(&mut page, chain.offset() + FRAME_HEADER_BYTES)?;
    Ok(chain.accept(header, &page))
}

fn append_failure(error: &AppendFailed) -> Failure {
    let result = match error {
        AppendFailed::Full => code::FULL,
        AppendFailed::Io(error) if error.kind() == io::ErrorKind::StorageFull => code::FULL,
        AppendFailed::Stopped(_) => code::IOERR,
        _ => code::IOERR_WRITE,
    };
    Failure::new(result, error.to_string())
}
