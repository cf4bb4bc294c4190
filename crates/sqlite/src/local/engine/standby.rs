//! Appends another machine's commits to a standby: a database that follows its stream and has not written to it.
//!
//! If SQLite has the database open, each commit also goes into the `-wal` and the wal-index, as if another connection
//! had made it. Readers then keep their snapshots. The caller holds the write lock.

use super::role::Role;
use super::{AppendFailed, CommitShape, Engine, PageNumber};
use crate::formats::first_page::{has_other_page_size, hides_new_schema, other_page_size};
use crate::formats::meta::Meta;
use crate::formats::record::{Header, lock_page};
use crate::formats::wal_format::{Chain, FRAME_HEADER_BYTES, Frame, frame_offset};
use crate::local::outbox::detect::mentions_outbox;
use crate::local::shared::wal_index::Index;
use crate::local::shared::{Lock, Table, Text, Word};
use highwater_base::Random;
use highwater_base::planted::{Bug, active};
use highwater_disk::{File, SystemRandom};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

/// The server repeats a vacancy every second.
const VACANCY_VALID_MS: u64 = 3_000;

/// A commit whose pages are being written to the `-wal`, after its last published frame.
pub(crate) struct IncomingCommit {
    header: Header,
    wal: Arc<dyn File>,
    /// `None` if no connection uses the `-wal`, which then only holds the pages until they are logged.
    index: Option<Index>,
    chain: Chain,
    pages: Vec<PageNumber>,
    /// Written last, because it makes the commit visible to a recovery of the wal-index.
    commit_header: [u8; FRAME_HEADER_BYTES],
}

impl IncomingCommit {
    pub fn add_page(&mut self, number: PageNumber, page: &[u8]) -> io::Result<()> {
        self.pages.push(number);
        let is_last = self.pages.len() == self.header.page_count as usize;
        let frame = Frame { page: number, pages_after: if is_last { self.header.pages_after } else { 0 } };
        let offset = self.chain.offset();
        let mut header = self.chain.advance(frame, page);
        if is_last {
            self.commit_header = std::mem::take(&mut header);
        }
        self.wal.write_at(&[&header, page].concat(), offset)
    }
}

impl Engine {
    /// Whether the database was restored or caught up, and has not been written here since.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.shared.get(Word::Standby) != 0 && self.meta().epoch == 0
    }

    /// The file's role.
    #[must_use]
    pub fn role(&self) -> Role {
        // An unknown one comes from a newer release, and must not write.
        Role::ALL.get(self.shared.get(Word::Role) as usize).copied().unwrap_or(Role::Replica)
    }

    /// Makes a replaced owner a standby, if its role allows that and the stream has all its commits. Returns whether
    /// it did. The caller holds the replicator lock.
    ///
    /// A write transaction may be open. Its commit then fails, and so do the `synced()` calls that have begun.
    #[doc(hidden)]
    pub fn step_down(&self) -> bool {
        // Twice, because a call may begin between the first change and the new state.
        self.note_deposition();
        let stepped_down = self.resign();
        self.note_deposition();
        stepped_down
    }

    /// Marks what was read as the owner as possibly outdated.
    #[doc(hidden)]
    pub fn note_deposition(&self) {
        if self.role() == Role::Failover {
            self.shared.increment(Word::Depositions);
            self.shared.notify();
        }
    }

    /// A `synced()` call must fail if this has changed since the reads that it covers.
    #[doc(hidden)]
    #[must_use]
    pub fn depositions(&self) -> u64 {
        self.shared.get(Word::Depositions)
    }

    /// Whether the server has just said that the database has no writer.
    pub(crate) fn is_vacant(&self) -> bool {
        super::wall().0.abs_diff(self.shared.get(Word::VacantAt)) < VACANCY_VALID_MS
    }

    /// Whether another machine has written to the stream recently.
    pub(crate) fn has_seen_owner(&self) -> bool {
        self.shared.get(Word::OwnerSeenAt) != 0
    }

    /// Like [`Self::step_down`], on request. The caller must then check that no other writer came first.
    #[doc(hidden)]
    pub fn resign(&self) -> bool {
        if self.role() != Role::Failover || self.stop_reason().is_some() {
            return false;
        }
        // A commit names its writer under this lock, before it checks whether the database is a standby.
        let committing = self.shared.lock(Lock::Commit);
        let has_unsent = self.shared.get(Word::Writer) != 0 || self.pending_bytes() > 0;
        if has_unsent && !active(Bug::StepDownWithUnsent) {
            return false;
        }
        // These come first, in case this process dies. The new `meta` completes the change.
        self.shared.set(Word::Claimed, 0);
        self.shared.increment(Word::ReplicationSteps);
        self.shared.set(Word::Standby, 1);
        if self.update_meta(true, Meta::become_standby).is_err() {
            return false;
        }
        drop(committing);
        self.shared.set_text(Text::Replication, b"");
        self.status_changed();
        true
    }

    #[doc(hidden)]
    pub fn leave_standby(&self) {
        self.shared.set(Word::Standby, 0);
    }

    /// The database checksum after a commit, if the log still has that commit.
    pub(crate) fn checksum_after(&self, lsn: u64) -> Option<u64> {
        let found = self.with_index(self.confirmed_end(), |index| index.checkpoint_at(index.record_end(lsn)?));
        found.map(|checkpoint| checkpoint.checksum)
    }

    pub(crate) fn begin_incoming(&self, header: Header) -> io::Result<IncomingCommit> {
        if header.page_size != self.page_size() || header.page_count == 0 {
            return Err(mismatch(header.lsn));
        }
        let wal = self.wal()?;
        let index = Index(self.shared.clone());
        let published = index.frame_max();
        let chain = match published {
            Some(frames @ 1..) => {
                Chain::read(&*wal, frames)?.ok_or_else(|| io::Error::other("the -wal has no header"))?
            }
            _ => {
                if published.is_some() {
                    // An empty -wal means that every commit is in the database file.
                    self.shared.raise(Word::Backfilled, self.confirmed_end().0);
                }
                // A simulation has no timer, and its bytes must not depend on the system's entropy.
                let salt = if self.options.timer { SystemRandom.next_u64() } else { header.lsn };
                Chain::start(&*wal, header.page_size, salt.to_le_bytes())?
            }
        };
        if published.is_none() {
            // A page that is not in memory then costs a checkpoint, so keep a segment's worth.
            self.keep_recent_pages(self.options.segment_bytes);
        }
        let index = published.map(|_| index);
        Ok(IncomingCommit { header, wal, index, chain, pages: Vec::new(), commit_header: [0; FRAME_HEADER_BYTES] })
    }

    /// Logs the commit and shows it to readers.
    /// # Errors
    /// `InvalidData` if the database would not have the stream's `checksum` afterwards. Nothing is committed on any error.
    pub(crate) fn commit_incoming(&self, commit: &IncomingCommit, checksum: u64) -> io::Result<()> {
        let Some(index) = &commit.index else {
            if let Err(error) = self.log_incoming(commit, checksum) {
                self.cut()?;
                return Err(error);
            }
            self.confirm();
            return Ok(());
        };
        self.require_readable(commit)?;
        let last_frame = commit.chain.frames;
        let frame_end = self.shared.entry(Table::FrameEnds, last_frame as usize)?;
        self.begin_commit(last_frame);
        let publish = || {
            commit.wal.write_at(&commit.commit_header, frame_offset(last_frame, commit.header.page_size))?;
            self.log_incoming(commit, checksum)?;
            frame_end.store(self.log.written().position.0, SeqCst);
            index.publish(&commit.chain, &commit.pages, commit.header.pages_after)
        };
        let published = publish();
        self.end_commit().and(published)
    }

    /// Capture can continue a stream with another file, which open connections would misread.
    fn require_readable(&self, commit: &IncomingCommit) -> io::Result<()> {
        let Header { page_size, pages_after, .. } = commit.header;
        let refuse = |why| Err(io::Error::new(io::ErrorKind::InvalidData, why));
        let mut is_resized = has_other_page_size(&*self.database, page_size)?;
        if commit.pages.first() == Some(&1) {
            let first_frame = commit.chain.frames - commit.pages.len() as u32 + 1;
            let mut pages = vec![0; 2 * page_size as usize];
            let (before, after) = pages.split_at_mut(page_size as usize);
            self.read_published(1, before)?;
            commit.wal.read_exact_at(after, frame_offset(first_frame, page_size) + FRAME_HEADER_BYTES as u64)?;
            is_resized |= other_page_size(after, page_size).is_some();
            let lock_pages = u32::from(pages_after >= lock_page(page_size));
            let is_whole = commit.pages.len() as u32 + lock_pages >= pages_after;
            if is_whole && !is_resized && hides_new_schema(before, after) {
                return refuse("another database has replaced this one");
            }
        }
        if is_resized {
            refuse("the database has a new page size, which only `db follow` keeps up with")
        } else {
            Ok(())
        }
    }

    fn log_incoming(&self, commit: &IncomingCommit, checksum: u64) -> io::Result<()> {
        let Header { lsn, page_size, pages_after, .. } = commit.header;
        let first_frame = commit.chain.frames - commit.pages.len() as u32 + 1;
        let mut read_page = |at: usize, page: &mut [u8]| {
            let offset = frame_offset(first_frame + at as u32, page_size) + FRAME_HEADER_BYTES as u64;
            commit.wal.read_exact_at(page, offset)?;
            // Any commit of the other machine may have inserted outbox rows.
            if self.shared.get(Word::OutboxCommit) != 0 || mentions_outbox(page) {
                self.shared.raise(Word::OutboxCommit, lsn);
            }
            Ok(())
        };
        match self.append_record(CommitShape { page_size, pages_after, pages: &commit.pages }, &mut read_page) {
            Ok(_) => {}
            Err(AppendFailed::Io(error)) => return Err(error),
            Err(error) => return Err(io::Error::other(error)),
        }
        let written = self.log.written();
        if (written.lsn, written.checksum) == (lsn, checksum) { Ok(()) } else { Err(mismatch(lsn)) }
    }
}

pub(crate) fn mismatch(lsn: u64) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("commit {lsn} of the stream does not continue the local file"))
}
