//! Moves one stream: a database, or the catalog of the other files.

use crate::db::capture::report;
use crate::db::failure::failure;
use crate::db::local::disk;
use crate::db::names::stream_url;
use crate::db::privacy::Privacy;
use crate::db::{files, last_commits, whole};
use crate::db::{list, rollback};
use crate::exit::{self, Status};
use crate::stream_requests::{fetch_head, into_result, open};
use anyhow::{Result, ensure};
use highwater_base::Offset;
use highwater_client::{Append, Key, Nodes, Options, Stream};
use highwater_protect::counted;
use highwater_protect::files::{Copying, Stored};
use highwater_sqlite::batch::{CONTENT_TYPE, PRODUCER_ID, Until};
use highwater_sqlite::capture::{self, Capture};
use highwater_sqlite::replicator::{ConnectOptions, StreamError};
use highwater_sqlite::restore::{self, RestoreMode, RestoreProgress};
use std::fs::File;
use std::io::{Seek as _, SeekFrom};
use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

/// How long the new stream may make no progress.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// SQLite's header, which capture may change when it takes a file over.
const HEADER_BYTES: u64 = 100;
/// Above the epoch of any owner.
const LAST_EPOCH: u64 = 1 << 48;

pub(super) struct Move<'a> {
    pub from: String,
    pub to: String,
    pub nodes: &'a Nodes,
}

/// The hash of a database file without its header.
fn contents(file: &Path) -> Result<blake3::Hash> {
    let mut file = File::open(file)?;
    file.seek(SeekFrom::Start(HEADER_BYTES))?;
    Ok(blake3::Hasher::new().update_reader(file)?.finalize())
}

fn close(old: &Stream, before: &highwater_client::Head) -> Result<()> {
    let incarnation = Some(before.incarnation);
    // A server lets only an owner close a database's stream, so the request is also a claim.
    let key = Some(Key { id: PRODUCER_ID.to_owned(), epoch: LAST_EPOCH, seq: 0 });
    let close = Append { body: &[], content_type: CONTENT_TYPE, incarnation, key, close: true };
    if !before.closed {
        into_result(old, old.append(&close).1)?;
    }
    Ok(())
}

/// The program has deleted or renamed that database since it was copied.
pub(super) fn delete_copy(url: &str, nodes: &Nodes) -> Result<()> {
    let stream = open(url, nodes)?;
    match fetch_head(&stream) {
        Err(error) if exit::is(&error, Status::NotFound) => Ok(()),
        head => into_result(&stream, stream.delete(Some(head?.incarnation)).1).map(drop),
    }
}

impl Move<'_> {
    fn client(&self) -> ConnectOptions {
        ConnectOptions { client: Options::from_environment(), nodes: Some(self.nodes.clone()) }
    }

    fn old_stream(&self) -> Result<Stream> {
        open(&self.from, self.nodes)
    }

    /// Whether this move or an earlier one has closed the old stream.
    pub fn is_closed(&self) -> Result<bool> {
        Ok(fetch_head(&self.old_stream()?)?.closed)
    }

    /// Restores into a new directory, which is removed with the result.
    fn restore(&self, url: &str, mode: RestoreMode, scratch: &Path) -> Result<Restored> {
        let directory = tempfile::tempdir_in(scratch)?;
        // The upload records this copy's mode, which stays if the move is interrupted.
        let _privacy = Privacy::of_original(url, &directory.path().join(COPY), Some(self.nodes.clone()))?;
        let mut progress = rollback::progress();
        let mut report = |at: RestoreProgress| progress("reading", at.bytes, at.bytes_total);
        restore::restore_as(&disk(), url, &directory.path().join(COPY), mode, self.client(), &mut report)
            .inspect_err(|error| whole::hand_over(url, error, Some(self.nodes)))
            .map_err(exit::of)?;
        Ok(Restored(directory))
    }

    fn has_commit(&self, url: &str) -> Result<bool> {
        match restore::history(url, self.client(), Until::commit(1), 1, &mut |_| ()) {
            Ok(history) => Ok(history.oldest.is_some()),
            Err(StreamError::NotFound { .. } | StreamError::Empty { .. }) => Ok(false),
            // The restore that follows shows whether the latest state needs that part.
            Err(StreamError::Damaged { .. }) => Ok(true),
            Err(error) => Err(exit::of(error)),
        }
    }

    /// Returns whether the destination holds a database. It may only if an earlier run of this move has put it there.
    pub fn check_destination(&self, scratch: &Path, is_reserved: bool) -> Result<bool> {
        if !self.has_commit(&self.to)? {
            return Ok(false);
        }
        // Nothing has written to that copy, so replacing it loses nothing.
        if is_reserved && self.last_copied_commit()? == 1 {
            return Ok(true);
        }
        if self.is_closed()? {
            let last = contents(&self.restore(&self.from, RestoreMode::Detached, scratch)?.file())?;
            let is_last = |commit| {
                let copy = self.restore(&self.to, RestoreMode::Commit(commit), scratch);
                copy.and_then(|copy| contents(&copy.file())).is_ok_and(|copy| copy == last)
            };
            // The second commit has what was written during the first one's upload.
            if is_last(NonZeroU64::MIN) || is_last(NonZeroU64::MIN.saturating_add(1)) {
                return Ok(true);
            }
        }
        let text = format!("not_empty: {} already holds a database; nothing was moved", self.to);
        Err(exit::with(Status::Failed, text))
    }

    fn last_copied_commit(&self) -> Result<u64> {
        Ok(restore::history(&self.to, self.client(), Until::END, 0, &mut |_| ()).map_err(exit::of)?.last.lsn)
    }

    fn has_moved_files(&self) -> Result<bool> {
        let stored = Stored::open(&self.to, &files::options(Some(self.nodes))).map_err(failure)?;
        Ok(stored.is_some_and(|stored| !stored.is_new()))
    }

    /// Like [`Self::check_destination`], for the other files.
    pub fn check_catalog(&self) -> Result<bool> {
        let has_files = self.has_moved_files()?;
        if has_files && !self.is_closed()? {
            return Err(exit::with(
                Status::Failed,
                format!("not_empty: {} already holds files; nothing was moved", self.to),
            ));
        }
        Ok(has_files)
    }

    /// `None` if an earlier run has moved them.
    pub fn begin_files(&self) -> Result<Option<Copying>> {
        if self.has_moved_files()? {
            return Ok(None);
        }
        files::open(&self.from, Some(self.nodes))?.begin_copy(&self.to).map(Some).map_err(failure)
    }

    pub fn close_files(&self) -> Result<()> {
        let old = self.old_stream()?;
        close(&old, &fetch_head(&old)?)
    }

    /// Follows the close of the databases, whose last commits decide which files count.
    pub fn finish_files(&self, copying: Copying, databases: &[Self]) -> Result<()> {
        let mut stored = files::open(&self.from, Some(self.nodes))?;
        // A closed bucket can still get the cut that was on its way, so this state may be later than the plan's.
        stored.note_copied_databases(|name| databases.iter().any(|it| it.from == stream_url(&self.from, name)));
        if !stored.awaited_databases().is_empty() {
            stored.follow_commits(&last_commits::read(&self.from, Some(self.nodes))?);
        }
        copying.finish(&stored).map_err(failure)?;
        eprintln!("{} moved to {}", counted(stored.contents().paths, "other path"), self.to);
        Ok(())
    }

    /// Reads the database, so that one which cannot be restored closes nothing. If it has also uploaded that copy, it
    /// returns where the old stream ended before the read.
    pub fn copy_ahead(&self, scratch: &Path, is_reserved: bool) -> Result<Option<Offset>> {
        let before = fetch_head(&self.old_stream()?)?;
        if before.closed || !self.has_commit(&self.from)? {
            return Ok(None);
        }
        let copy = self.restore(&self.from, RestoreMode::Detached, scratch)?;
        if !is_reserved || self.has_commit(&self.to)? {
            return Ok(None);
        }
        self.upload(&copy.file(), false).map(|()| Some(before.next))
    }

    /// Closes the old stream, and copies what its owner has confirmed after `copied_end`.
    pub fn finish(&self, scratch: &Path, copied_end: Option<Offset>, is_reserved: bool) -> Result<()> {
        let old = self.old_stream()?;
        let before = fetch_head(&old)?;
        let has_copy = self.has_commit(&self.to)?;
        // A copy that something else may have written to is never replaced.
        if has_copy && !(is_reserved && self.last_copied_commit()? == 1) {
            ensure!(before.closed, "not_empty: something has written to {} meanwhile", self.to);
            return Ok(());
        }
        close(&old, &before)?;
        if (has_copy && Some(fetch_head(&old)?.next) == copied_end) || !self.has_commit(&self.from)? {
            return Ok(());
        }
        self.upload(&self.restore(&self.from, RestoreMode::Detached, scratch)?.file(), has_copy)
    }

    /// With `adopt`, the file replaces an earlier copy, as its next commit.
    fn upload(&self, file: &Path, adopt: bool) -> Result<()> {
        let options = capture::Options { nodes: Some(self.nodes.clone()), timeout: TIMEOUT, ..report::options() };
        let report = options.report.clone();
        // Notices are about the temporary file.
        let only_progress = move |event| {
            if !matches!(event, capture::Event::Notice(..)) {
                report(event);
            }
        };
        let options = capture::Options { report: std::sync::Arc::new(only_progress), adopt, ..options };
        // The first claim records the window, so no interruption leaves the new stream with a shorter one.
        let mut setup = capture::Setup::default();
        setup.retention = Some(capture::Retention(list::retention_ms(&self.from, self.nodes)?));
        let started = Capture::start_if(&self.to, file, options.clone(), setup, &|| true);
        let sent = started.and_then(|capture| capture.expect("nothing withholds the claim").finish());
        sent.and_then(|_| capture::copy_access(&self.from, &self.to, options)).map_err(exit::of)
    }
}

const COPY: &str = "copy.db";

/// A restored database in a directory of its own.
struct Restored(tempfile::TempDir);

impl Restored {
    fn file(&self) -> std::path::PathBuf {
        self.0.path().join(COPY)
    }
}
