//! Commands for a database whose file or stream changed without the extension.

use crate::bind::existing::{Shape, refuse_journals};
use crate::bind::{BindError, BindProgress, Restoring, check_stream};
use crate::engine::file_locks::{lock_database, lock_process};
use crate::engine::open::{Recovery, bound, fingerprint, open_meta, remove_if_there};
use crate::engine::{Engine, OpenError, OpenOptions, StopReason, wall};
use crate::log::{Entry, Log};
use crate::meta::Meta;
use crate::replicator::connect::Remote;
use crate::replicator::nodes::remember;
use crate::replicator::{ConnectOptions, StreamError};
use highwater_disk::{Disk, OpenMode};
use std::path::Path;
use std::sync::Arc;
use thiserror::Error;

/// Why a repair was not made.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RepairError {
    /// The files or the stream cannot be used.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// It would be unsafe or pointless: a code and the explanation.
    #[error("{0}: {1}")]
    Refused(&'static str, String),
}

impl RepairError {
    /// The code an application can switch on.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Stream(error) => error.code(),
            Self::Refused(code, _) => code,
        }
    }
}

impl<E: Into<BindError>> From<E> for RepairError {
    fn from(error: E) -> Self {
        Self::Stream(StreamError::Files(error.into()))
    }
}

/// Logs the file's whole content as the next commit, if another program changed it. Returns that commit.
///
/// `force` accepts a file that lacks logged commits, as it does after a crash. They stay in the stream's history.
/// # Errors
/// See [`RepairError`].
pub fn adopt(
    disk: &Arc<dyn Disk>,
    path: &Path,
    force: bool,
    progress: BindProgress<'_>,
) -> Result<Option<u64>, RepairError> {
    let layout = bound(&**disk, path)?;
    let (_process, (file, _)) = (lock_process(&**disk, &layout)?, lock_database(&**disk, &layout)?);
    refuse_journals(&**disk, &layout)?;
    let ((mut meta_file, meta), recovery) = (open_meta(&**disk, &layout)?, Recovery { disk: &**disk, layout: &layout });
    if let Some(reason) = meta.stop {
        return Err(OpenError::Reset { reason, url: meta.binding.url }.into());
    }
    let scanned = recovery.scan(&meta)?;
    // Replaying the log could hide the change, or undo it.
    let maybe_hidden = scanned.index.last_lsn() > meta.checkpoint.lsn && meta.fingerprint != Some(fingerprint(&*file)?);
    // Without a fingerprint the content is always compared.
    let meta = Meta { fingerprint: None, ..meta };
    match recovery.check(&*file, &meta, &scanned) {
        Err(OpenError::Foreign { .. }) => {}
        Ok(_) if maybe_hidden => {}
        other => return Ok(other.map(|_| None)?),
    }
    let (shape, last) = (Shape::of(&*file, &layout)?, scanned.index.last_lsn());
    if shape.page_size != meta.binding.page_size {
        return Err(RepairError::Refused(
            "page_size",
            "the page size changed; bind a copy of the file to a new stream".into(),
        ));
    }
    if last > meta.checkpoint.lsn && !force {
        return Err(RepairError::Refused(
            "commits_missing",
            format!(
                "the application did not close the database, so the file may lack commits {} to {last}. With --force it is \
             adopted anyway, and `highwater db restore --commit {last}` recovers them to another file",
                meta.checkpoint.lsn + 1
            ),
        ));
    }
    meta_file.save(&meta, true)?;
    let log = Log::open(disk.clone(), &layout, meta.binding.lineage, scanned)?;
    let mut record = log.begin()?;
    let checksum = shape.encode(&*file, (last + 1, Some(wall())), &mut |bytes| record.write(bytes), progress)?;
    log.finish(&record, Entry { start: record.start, pages_after: shape.pages, checksum });
    log.sync()?;
    remove_if_there(&**disk, &layout.shared())?;
    // The next open recovers as after any crash, and the new record covers every page.
    meta_file.save(&Meta { image_end: record.end, ..meta }, true)?;
    Ok(Some(last + 1))
}

/// What [`export_lost`] wrote.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Lost {
    /// The reset.
    pub reason: StopReason,
    /// The stream's URL.
    pub url: String,
    /// The last commit that the stream acknowledged.
    pub acknowledged_lsn: u64,
    /// The last commit in the export.
    pub lsn: u64,
}

/// Writes a database that a reset stopped, with every local commit, to a plain SQLite file.
/// # Errors
/// See [`RepairError`].
pub fn export_lost(
    disk: &Arc<dyn Disk>,
    path: &Path,
    output: &Path,
    progress: BindProgress<'_>,
) -> Result<Lost, RepairError> {
    let layout = bound(&**disk, path)?;
    if open_meta(&**disk, &layout)?.1.stop.is_none() {
        return Err(RepairError::Refused(
            "not_found",
            "no reset has stopped this database; `highwater db push` sends its pending commits".into(),
        ));
    }
    let (reason, url) = match Engine::open(disk.clone(), path, OpenOptions::default()) {
        Err(OpenError::Reset { reason, url }) => (reason, url),
        other => {
            return Err(
                other.map_or_else(Into::into, |_| RepairError::Refused("busy", "the database was replaced".into()))
            );
        }
    };
    let (meta, file) = (open_meta(&**disk, &layout)?.1, disk.open(&layout.database, OpenMode::Read)?);
    let (shape, mut copy) = (Shape::of(&*file, &layout)?, Restoring::begin(disk, output)?);
    shape.encode(&*file, (1, None), &mut |bytes| copy.push(bytes), progress)?;
    copy.finish_detached()?;
    Ok(Lost { reason, url, acknowledged_lsn: meta.acknowledged_lsn, lsn: meta.checkpoint.lsn })
}

/// Points a database at its stream's new address, and replaces its further nodes. Running processes follow.
/// # Errors
/// `other_stream` if the address serves anything else; see [`RepairError`].
pub fn set_url(disk: &Arc<dyn Disk>, path: &Path, url: &str, client: ConnectOptions) -> Result<(), RepairError> {
    let meta = open_meta(&**disk, &bound(&**disk, path)?)?.1;
    let nodes = client.nodes.clone().unwrap_or_default();
    let remote = Remote::new(url, client)?;
    let found = remote.look()?.ok_or_else(|| StreamError::NotFound { url: remote.url() })?;
    let stream = remote.bound(&found, found.head.next);
    check_stream(&stream)?;
    if stream.cluster_id != meta.binding.cluster_id
        || stream.incarnation != meta.binding.incarnation
        || stream.end < meta.stream_end
    {
        let text = format!(
            "{url} is another stream, or an older copy of this database's; bind a copy of the file to a new stream instead"
        );
        return Err(RepairError::Refused("other_stream", text));
    }
    let engine = Engine::attach_for_command(disk, path)?;
    let saved = engine.update_meta(true, |meta| meta.binding.url = stream.url);
    engine.close();
    saved?;
    Ok(remember(&**disk, path, &nodes)?)
}
