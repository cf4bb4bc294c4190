//! Restoring a database from its stream.

mod chunks;
mod download;
mod history;
mod image;
mod intact;
#[doc(hidden)]
pub mod resume;
pub(crate) mod source;
pub(crate) mod store;
mod width;
pub(crate) mod workers;

pub use history::{History, history};
pub use source::RestoreProgress;

use crate::formats::batch::{StreamReader, Until};
use crate::local::bind::{BindError, Restoring};
use crate::local::engine::Layout;
use crate::local::settings::set_retention_ms;
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::replicator::nodes::{ConnectOptions, remember};
use highwater_base::Millis;
use highwater_disk::Disk;
use source::{Rebuilt, Source};
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;

/// The result of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    /// The last commit.
    pub lsn: u64,
    /// The owner epoch under which it was written.
    pub epoch: u64,
    /// Pages of the database.
    pub pages: u32,
    /// Bytes of the stream that were read.
    pub bytes: u64,
    /// A commit began whose last part never came: it was never acknowledged, and is not in the database.
    pub incomplete: bool,
}

/// Restores the database in the stream at `url` to the unused `path`, and binds it to that stream.
///
/// Starts from the snapshot, if there is one, then verifies and applies every complete commit in order. Nothing appears
/// at `path` until the restore is complete. After an interruption, it keeps what it had downloaded.
/// The database claims the stream at its first write, and only then fences a
/// running owner.
/// # Errors
/// See [`StreamError`]. Nothing is left at `path`.
pub fn restore(
    disk: &Arc<dyn Disk>,
    url: &str,
    path: &Path,
    client: highwater_client::Options,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<Restored, StreamError> {
    restore_as(disk, url, path, RestoreMode::Bound, client, progress)
}

/// What a restore produces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreMode {
    /// The latest commit, bound to the stream.
    Bound,
    /// The latest commit, as a plain SQLite file.
    Detached,
    /// This commit, as a plain SQLite file: a database cannot continue a stream from its middle.
    Commit(NonZeroU64),
    /// The last commit made at or before this time, as a plain SQLite file.
    At(Millis),
}

/// Like [`restore`], with a choice of the result.
/// # Errors
/// As [`restore`].
pub fn restore_as(
    disk: &Arc<dyn Disk>,
    url: &str,
    path: &Path,
    mode: RestoreMode,
    client: impl Into<ConnectOptions>,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<Restored, StreamError> {
    let client = client.into();
    let nodes = client.nodes.clone();
    let remote = RemoteStream::new(url, client)?;
    Ok(restore_from(Source::open(&remote)?, disk, path, mode, nodes, progress)?.0)
}

/// Like [`restore_as`], for a caller that has just read the stream's head, and needs no later commit.
/// # Errors
/// As [`restore`].
#[doc(hidden)]
pub fn restore_recent(
    disk: &Arc<dyn Disk>,
    url: &str,
    path: &Path,
    mode: RestoreMode,
    client: ConnectOptions,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<Restored, StreamError> {
    Ok(restore_recent_with_time(disk, url, path, mode, client, progress)?.0)
}

/// Like [`restore_recent`], and also returns the time of the last commit, if it has one.
/// # Errors
/// As [`restore`].
#[doc(hidden)]
pub fn restore_recent_with_time(
    disk: &Arc<dyn Disk>,
    url: &str,
    path: &Path,
    mode: RestoreMode,
    client: ConnectOptions,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<(Restored, Option<Millis>), StreamError> {
    let nodes = client.nodes.clone();
    let remote = RemoteStream::new(url, client)?;
    restore_from(Source::open_found(&remote, remote.find_recent()?, false)?, disk, path, mode, nodes, progress)
}

pub(crate) fn restore_from(
    mut source: Source<'_>,
    disk: &Arc<dyn Disk>,
    path: &Path,
    mode: RestoreMode,
    nodes: Option<highwater_client::Nodes>,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<(Restored, Option<Millis>), StreamError> {
    let until = match mode {
        RestoreMode::Commit(commit) => Until::commit(commit.get()),
        RestoreMode::At(time) => Until { time, ..Until::END },
        RestoreMode::Bound | RestoreMode::Detached => Until::END,
    };
    let mut bytes = 0;
    let Rebuilt { restoring, reader } = source.rebuild(disk, path, until, &mut |at| {
        bytes = at.bytes;
        progress(at);
    })?;
    let lsn = reader.lsn();
    let epoch = reader.epoch();
    let url = source.remote.url();
    let time_fault = crate::remote::catalog::time_fault(&reader);
    let missing = match mode {
        RestoreMode::At(_) if time_fault.is_some() => time_fault.map(|fault| BindError::Option(fault).into()),
        _ if lsn == 0 => Some(StreamError::Empty { url }),
        RestoreMode::Commit(_) if lsn < until.lsn => Some(StreamError::NoCommit { url, commit: until.lsn, last: lsn }),
        _ => None,
    };
    if let Some(error) = missing {
        drop(restoring.abandon());
        return Err(error);
    }
    let pages = restoring.pages();
    let incomplete = restoring.partial_bytes() > 0 && !reader.is_done();
    if mode == RestoreMode::Bound {
        finish_bound(disk.as_ref(), &Layout::of(path), &source, restoring, &reader)?;
        remember(disk.as_ref(), path, &nodes.unwrap_or_default())?;
    } else {
        restoring.finish_detached()?;
    }
    Ok((Restored { lsn, epoch, pages, bytes, incomplete }, reader.boundary().time))
}

/// Binds a restored database to its stream.
pub(crate) fn finish_bound(
    disk: &dyn Disk,
    layout: &Layout,
    source: &Source<'_>,
    restoring: Restoring,
    reader: &StreamReader,
) -> Result<(), BindError> {
    // Before the binding exists, because another worker's first claim records the window in the stream.
    let window = reader.retention_ms().unwrap_or(source.manifest.retention_ms);
    set_retention_ms(disk, &layout.database, window)?;
    crate::remote::branch::record(disk, layout, source.snapshot.forked_from.as_deref())?;
    resume::save(disk, layout, reader)?;
    let stream = source.remote.bound(&source.found, reader.offset());
    match source.snapshot.forked_from {
        Some(_) => restoring.finish_as(&stream, crate::remote::branch::new_lineage(&stream.url)?),
        None => restoring.finish(&stream),
    }
}
