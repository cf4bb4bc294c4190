//! Comparing a database with its stream.

mod stopped;

use crate::formats::batch::Until;
use crate::local::bind::{BindError, Restoring};
use crate::local::engine::{Engine, Layout, OpenError, OpenOptions, StopReason};
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::replicator::nodes::ConnectOptions;
use crate::remote::restore::RestoreProgress;
use crate::remote::restore::source::{Rebuilt, Source};
use highwater_client::code::{Code, Coded};
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::path::Path;
use std::sync::Arc;
use thiserror::Error;

/// Limit on the differing pages that are listed.
const DIFFERENT_MAX: usize = 20;

/// Bytes compared at once.
const COMPARE_BYTES: usize = 1 << 20;

/// What a comparison found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verified {
    /// The last commit that the stream acknowledged; the comparison is made there.
    pub acknowledged_lsn: u64,
    /// The last local commit. Pending commits were applied on top of the stream's.
    pub lsn: u64,
    /// Pages compared.
    pub pages: u64,
    /// Pages that differ.
    pub different: u64,
    /// The first of them.
    pub different_pages: Vec<u32>,
    /// Set if the database had stopped. Its file was then compared with the whole current stream, and both LSNs above
    /// are the stream's last commit.
    pub stopped: Option<Stopped>,
}

/// Why a database that was compared is no longer replicated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stopped {
    /// What it stopped with.
    pub reason: StopReason,
}

/// Why nothing was compared.
#[derive(Debug, Error)]
pub enum VerifyError {
    /// The database does not open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The database's stream cannot be read.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The stream is not the one that the database is bound to.
    #[error("other_stream: {path} is bound to {bound}, not to {given}")]
    OtherStream {
        /// The database.
        path: String,
        /// The database's stream.
        bound: String,
        /// The stream that was named.
        given: String,
    },
    /// The stream lacks commits that it acknowledged.
    #[error(
        "server_lost_data: the stream holds {found} commits, {acknowledged} were acknowledged; keep the local files"
    )]
    Lost {
        /// Commits in the stream.
        found: u64,
        /// Commits that were acknowledged.
        acknowledged: u64,
    },
    /// An I/O error.
    #[error("{0}")]
    Io(#[from] io::Error),
}

impl VerifyError {
    /// The code an application can switch on.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Stream(error) => error.code(),
            _ => self.kind().name(),
        }
    }
}

impl Coded for VerifyError {
    fn kind(&self) -> Code {
        match self {
            Self::Open(error) => error.kind(),
            Self::Stream(error) => error.kind(),
            Self::OtherStream { .. } => Code::OtherStream,
            Self::Lost { .. } => Code::ServerLostData,
            Self::Io(_) => Code::Io,
        }
    }
}

/// Replays the stream at `url` up to the last acknowledged commit, applies the pending commits, and compares the result
/// with the database at `path` page by page.
///
/// The database must be checkpointed, and must not be written meanwhile. Nothing is claimed or sent. The replay needs
/// as much free space as the database's size. A stopped database is compared with the whole stream.
/// # Errors
/// See [`VerifyError`]. Differing pages are a result, not an error.
pub fn verify(
    disk: &Arc<dyn Disk>,
    path: &Path,
    url: &str,
    client: highwater_client::Options,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<Verified, VerifyError> {
    verify_with(disk, path, url, client.into(), progress)
}

/// Like [`verify()`], with further nodes for failover.
/// # Errors
/// As [`verify()`].
pub fn verify_with(
    disk: &Arc<dyn Disk>,
    path: &Path,
    url: &str,
    client: ConnectOptions,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<Verified, VerifyError> {
    let client = client.or_remembered(disk.as_ref(), &Layout::of(path))?;
    let engine = match Engine::open(Arc::clone(disk), path, OpenOptions::default()) {
        Err(OpenError::Reset { reason, url: bound }) if bound == url => {
            return stopped::verify(disk, path, reason, url, client, progress);
        }
        Err(busy @ OpenError::Busy { .. }) => {
            return verify_attached(disk, path, url, client, progress)?.ok_or(busy.into());
        }
        engine => engine?,
    };
    let result = verify_open(disk, &engine, url, client, progress);
    engine.close();
    result
}

/// Compares while other processes have the database open. `None` unless the file holds every commit throughout.
fn verify_attached(
    disk: &Arc<dyn Disk>,
    path: &Path,
    url: &str,
    client: ConnectOptions,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<Option<Verified>, VerifyError> {
    let engine = Engine::attach_for_command(disk, path)?;
    let snapshots = engine.shared.lock(crate::local::shared::Lock::Snapshot);
    drop(engine.sync_backfilled());
    let in_file = engine.meta().checkpoint.lsn;
    let result = (engine.visible_lsn() == in_file).then(|| verify_open(disk, &engine, url, client, progress));
    let result = if engine.visible_lsn() == in_file { result } else { None };
    drop(snapshots);
    engine.close();
    result.transpose()
}

fn verify_open(
    disk: &Arc<dyn Disk>,
    engine: &Engine,
    url: &str,
    client: ConnectOptions,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<Verified, VerifyError> {
    let bound = engine.binding().url;
    if bound != url {
        let path = engine.layout().database.display().to_string();
        return Err(VerifyError::OtherStream { path, bound, given: url.to_owned() });
    }
    let scratch_path = engine.layout().folder.join("verify.db");
    let result = compare(disk, engine, &scratch_path, url, client, progress);
    clear(disk.as_ref(), &scratch_path)?;
    result
}

fn compare(
    disk: &Arc<dyn Disk>,
    engine: &Engine,
    scratch_path: &Path,
    url: &str,
    client: ConnectOptions,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<Verified, VerifyError> {
    clear(disk.as_ref(), scratch_path)?;
    let remote = RemoteStream::new(url, client)?;
    let local = engine.progress();
    let mut source = Source::open(&remote)?;
    let Rebuilt { mut restoring, reader } =
        source.rebuild(disk, scratch_path, Until::commit(local.acknowledged_lsn), progress)?;
    if reader.lsn() < local.acknowledged_lsn {
        return Err(VerifyError::Lost { found: reader.lsn(), acknowledged: local.acknowledged_lsn });
    }
    restoring.void();
    overlay(engine, local, &mut restoring)?;
    restoring.finish_detached()?;
    let replayed = disk.open(scratch_path, OpenMode::Read)?;
    let page_bytes = u64::from(engine.page_size());
    let (pages, different, different_pages) = differences(engine.database().as_ref(), replayed.as_ref(), page_bytes)?;
    let acknowledged_lsn = local.acknowledged_lsn;
    let lsn = local.last_lsn;
    Ok(Verified { acknowledged_lsn, lsn, pages, different, different_pages, stopped: None })
}

/// Applies the unreplicated commits on top of the stream's.
fn overlay(engine: &Engine, local: crate::local::engine::Progress, restoring: &mut Restoring) -> io::Result<()> {
    let mut at = engine.record_start(local.acknowledged).unwrap_or(local.acknowledged);
    while at < local.confirmed_end {
        let length = usize::try_from(local.confirmed_end.since(at)).unwrap_or(usize::MAX).min(COMPARE_BYTES);
        let mut bytes = Vec::with_capacity(length);
        engine.read_log(at, length, &mut bytes)?;
        restoring.push(&bytes)?;
        at = at.plus(length as u64);
    }
    Ok(())
}

/// Pages in the longer file, how many of them differ, and the first of those.
fn differences(one: &dyn File, other: &dyn File, page_bytes: u64) -> io::Result<(u64, u64, Vec<u32>)> {
    let (shorter, length) = {
        let one = one.length()?;
        let other = other.length()?;
        (one.min(other), one.max(other))
    };
    let mut different = 0;
    let mut numbers = Vec::new();
    let mut left = vec![0; COMPARE_BYTES];
    let mut right = vec![0; COMPARE_BYTES];
    let mut at = 0;
    while at < length {
        let found_left = fill(one, &mut left, at)?;
        let found_right = fill(other, &mut right, at)?;
        let longer = found_left.max(found_right);
        let pages = left[..longer].chunks(page_bytes as usize).zip(right[..longer].chunks(page_bytes as usize));
        for (number, (local_page, stream_page)) in (at / page_bytes + 1..).zip(pages) {
            // A page that only one of them has differs, zeros or not.
            if local_page != stream_page || number * page_bytes > shorter {
                different += 1;
                if numbers.len() < DIFFERENT_MAX {
                    numbers.push(u32::try_from(number).unwrap_or(u32::MAX));
                }
            }
        }
        at += COMPARE_BYTES as u64;
    }
    Ok((length.div_ceil(page_bytes), different, numbers))
}

/// Reads what the file has, and fills the rest with zeros.
fn fill(file: &dyn File, buffer: &mut [u8], at: u64) -> io::Result<usize> {
    let mut found = 0;
    while found < buffer.len() {
        match file.read_at(&mut buffer[found..], at + found as u64)? {
            0 => break,
            more => found += more,
        }
    }
    buffer[found..].fill(0);
    Ok(found)
}

/// Removes a comparison's temporary files.
fn clear(disk: &dyn Disk, scratch_path: &Path) -> io::Result<()> {
    let layout = Layout::of(scratch_path);
    for folder in [&layout.log, &layout.folder] {
        let names = match disk.list(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            names => names?,
        };
        for name in names {
            let path = folder.join(name);
            if path != layout.log {
                disk.remove(&path)?;
            }
        }
        disk.remove_directory(folder)?;
    }
    if disk.exists(&layout.database)? { disk.remove(&layout.database) } else { Ok(()) }
}

impl From<BindError> for VerifyError {
    fn from(error: BindError) -> Self {
        Self::Stream(StreamError::Files(error))
    }
}
