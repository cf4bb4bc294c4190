//! Repair commands: adopt another program's changes to the file, export commits that were never replicated, and change
//! the stream's URL.
//!
//! A reset is a permanent stop of a database, for example after another owner fenced it.

mod changes;

use crate::formats::meta::Meta;
use crate::formats::reserved::protects_header;
use crate::formats::wal_format::{self, Chain};
use crate::local::bind::existing::{FileGeometry, roll_back_journal};
use crate::local::bind::{BindError, BindProgress, Restoring, check_stream};
use crate::local::engine::file_locks::{lock_database, lock_process};
use crate::local::engine::open::{Recovery, bound, fingerprint, open_meta, remove_if_exists};
use crate::local::engine::role::Role;
use crate::local::engine::{Engine, Layout, OpenError, OpenOptions, StopCode, StopReason, about_mirror, lost, wall};
use crate::local::log::{Entry, Log};
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::replicator::nodes::remember;
use crate::remote::replicator::{ConnectOptions, StreamError};
use changes::Changes;
use highwater_client::code::{Code, Coded};
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::path::Path;
use std::sync::Arc;
use thiserror::Error;

/// The offset of the schema cookie in the database header.
pub(crate) const SCHEMA_COOKIE: usize = 40;

/// Why a repair was not made.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RepairError {
    /// The files or the stream cannot be used.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The repair would be unsafe or pointless: a code and the explanation.
    #[error("{0}: {1}")]
    Refused(&'static str, String),
}

impl RepairError {
    pub(crate) fn refused(code: Code, text: String) -> Self {
        Self::Refused(code.name(), text)
    }

    /// The code an application can switch on.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Stream(error) => error.code(),
            Self::Refused(code, _) => code,
        }
    }
}

impl Coded for RepairError {
    fn kind(&self) -> Code {
        match self {
            Self::Stream(error) => error.kind(),
            Self::Refused(code, _) => Code::named(code),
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
    adopt_changes(disk, path, None, force, progress)
}

/// Like [`adopt`]. If `before` holds the last commit's state, only the pages that differ from it are logged.
pub(crate) fn adopt_changes(
    disk: &Arc<dyn Disk>,
    path: &Path,
    before: Option<&dyn File>,
    force: bool,
    progress: BindProgress<'_>,
) -> Result<Option<u64>, RepairError> {
    let layout = bound(&**disk, path)?;
    // A change to capture's mirror is corruption, and must reach neither the stream nor the application's file.
    if let Some(text) = about_mirror(&layout.database.to_string_lossy(), "it is never adopted") {
        return Err(RepairError::refused(Code::ForeignWrite, text));
    }
    let (_process, (file, _)) = (lock_process(&**disk, &layout)?, lock_database(&**disk, &layout)?);
    let ((mut meta_file, meta), recovery) = (open_meta(&**disk, &layout)?, Recovery { disk: &**disk, layout: &layout });
    let earlier_cookie =
        meta.fingerprint.and_then(|earlier| earlier.header[SCHEMA_COOKIE - 24..].first_chunk().copied());
    if let Some(reason) = meta.stop {
        return Err(OpenError::Reset { reason, url: meta.binding.url }.into());
    }
    if Role::read(&**disk, &layout)? == Role::Replica {
        return Err(RepairError::refused(
            Code::Replica,
            "a replica cannot adopt changes; make them on the writer".into(),
        ));
    }
    roll_back_journal(&**disk, &layout, &*file)?;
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
    let shape = FileGeometry::of(&*file, &layout)?;
    let last = scanned.index.last_lsn();
    if shape.page_size != meta.binding.page_size {
        return Err(RepairError::refused(
            Code::PageSize,
            "the page size changed; bind a copy of the file to a new stream".into(),
        ));
    }
    if last > meta.checkpoint.lsn && !force {
        return Err(RepairError::refused(
            Code::CommitsMissing,
            format!(
                "the application did not close the database, so the file may lack commits {} to {last}. With --force it is \
             adopted anyway, and `highwater db restore {} FILE --commit {last}` recovers them to another file",
                meta.checkpoint.lsn + 1,
                meta.binding.url
            ),
        ));
    }
    apply_leftover_wal(&**disk, &layout, &*file, shape.page_size)?;
    if let Some(earlier) = earlier_cookie {
        raise_schema_cookie(&*file, u32::from_be_bytes(earlier))?;
    }
    let shape = FileGeometry::of(&*file, &layout)?;
    meta_file.save(&meta, true)?;
    let log = Log::open(disk.clone(), &layout, meta.binding.lineage, scanned)?;
    let mut record = log.begin()?;
    let changes = match before {
        Some(before) if last == meta.checkpoint.lsn => {
            Changes::find(&*file, &shape, before, (meta.checkpoint.pages, meta.checkpoint.checksum))?
        }
        _ => None,
    };
    let checksum = match changes {
        Some(changes) => changes.encode(last + 1, &mut |bytes| record.write(bytes))?,
        None => shape.encode(&*file, (last + 1, Some(wall())), &mut |bytes| record.write(bytes), progress)?,
    };
    log.finish(&record, Entry { start: record.start, pages_after: shape.pages, checksum });
    log.sync()?;
    remove_if_exists(&**disk, &layout.shared())?;
    // The next open recovers as after any crash, and the new record covers every changed page.
    meta_file.save(&Meta { image_end: record.end, ..meta }, true)?;
    Ok(Some(last + 1))
}

/// A tool that exits without closing the database leaves its commits in the `-wal` beside it.
fn apply_leftover_wal(
    disk: &dyn Disk,
    layout: &Layout,
    database: &dyn File,
    page_size: u32,
) -> Result<(), RepairError> {
    let path = layout.sidecar("-wal");
    if disk.exists(&path)? {
        let wal = disk.open(&path, OpenMode::Read)?;
        if Chain::read(&*wal, 0)?.is_some_and(|chain| chain.page_size != page_size) {
            return Err(BindError::Leftover { path: path.display().to_string() }.into());
        }
        wal_format::checkpoint(&*wal, database)?;
    }
    remove_if_exists(disk, &path)?;
    remove_if_exists(disk, &layout.sidecar("-shm"))?;
    Ok(disk.sync_directory(&layout.parent())?)
}

/// Makes open connections on a standby read the schema again. The file may be another database with the same cookie.
pub(crate) fn raise_schema_cookie(database: &dyn File, earlier: u32) -> io::Result<()> {
    let mut cookie = [0; 4];
    database.read_exact_at(&mut cookie, SCHEMA_COOKIE as u64)?;
    if u32::from_be_bytes(cookie) <= earlier && !protects_header(database)? {
        database.write_at(&earlier.wrapping_add(1).to_be_bytes(), SCHEMA_COOKIE as u64)?;
    }
    Ok(())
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
/// If the database has caught up since, it writes the file that was set aside last.
/// # Errors
/// See [`RepairError`].
pub fn export_lost(
    disk: &Arc<dyn Disk>,
    path: &Path,
    output: &Path,
    progress: BindProgress<'_>,
) -> Result<Lost, RepairError> {
    export_lost_file(disk, path, None, output, progress)
}

/// Like [`export_lost`]. `kept` chooses a file in `lost/` by its name or path.
/// # Errors
/// See [`RepairError`].
pub fn export_lost_file(
    disk: &Arc<dyn Disk>,
    path: &Path,
    kept: Option<&Path>,
    output: &Path,
    progress: BindProgress<'_>,
) -> Result<Lost, RepairError> {
    let layout = bound(&**disk, path)?;
    let meta = open_meta(&**disk, &layout)?.1;
    if meta.stop.is_none() || kept.is_some() {
        let is_chosen = |file: &lost::SetAside| kept.is_none_or(|kept| kept.file_stem() == file.path.file_stem());
        let Some(kept) = lost::list(&**disk, &layout).into_iter().rfind(is_chosen) else {
            let text = match kept {
                Some(_) => "there is no such file in lost/; `highwater db status` lists them",
                None => "no reset has stopped this database; `highwater db push` sends its pending commits",
            };
            return Err(RepairError::refused(Code::NotFound, text.into()));
        };
        if kept.is_delta() {
            let plain = kept.path.with_extension("export");
            let copied = lost::expand(&**disk, &kept, &plain)
                .map_err(BindError::Io)
                .and_then(|()| copy_database(disk, &Layout::of(&plain), output, progress));
            remove_if_exists(&**disk, &plain)?;
            copied?;
        } else {
            copy_database(disk, &Layout::of(&kept.path), output, progress)?;
        }
        let code = StopCode::of(kept.kind()).unwrap_or(StopCode::Fenced);
        let reason = StopReason::new(code, kept.to_string());
        return Ok(Lost { reason, url: meta.binding.url, acknowledged_lsn: kept.acknowledged, lsn: kept.commit });
    }
    let (reason, url) = match Engine::open(disk.clone(), path, OpenOptions::default()) {
        Err(OpenError::Reset { reason, url }) => (reason, url),
        other => {
            return Err(
                other.map_or_else(Into::into, |_| RepairError::refused(Code::Busy, "the database was replaced".into()))
            );
        }
    };
    let meta = open_meta(&**disk, &layout)?.1;
    copy_database(disk, &layout, output, progress)?;
    Ok(Lost { reason, url, acknowledged_lsn: meta.acknowledged_lsn, lsn: meta.checkpoint.lsn })
}

fn copy_database(
    disk: &Arc<dyn Disk>,
    source: &Layout,
    output: &Path,
    progress: BindProgress<'_>,
) -> Result<(), BindError> {
    let file = disk.open(&source.database, OpenMode::Read)?;
    let shape = FileGeometry::of(&*file, source)?;
    let mut copy = Restoring::begin(disk, output)?;
    if let Err(error) = shape.encode(&*file, (1, None), &mut |bytes| copy.push(bytes), progress) {
        drop(copy.abandon());
        return Err(error.into());
    }
    copy.finish_detached()
}

/// Points a database at its stream's new address, and replaces its further nodes. Running processes follow.
/// # Errors
/// `other_stream` if the address serves anything else; see [`RepairError`].
pub fn set_url(disk: &Arc<dyn Disk>, path: &Path, url: &str, client: ConnectOptions) -> Result<(), RepairError> {
    let meta = open_meta(&**disk, &bound(&**disk, path)?)?.1;
    let nodes = client.nodes.clone().unwrap_or_default();
    let remote = RemoteStream::new(url, client)?;
    let found = remote.find()?.ok_or_else(|| StreamError::NotFound { url: remote.url() })?;
    let stream = remote.bound(&found, found.head.next);
    check_stream(&stream)?;
    if stream.cluster_id != meta.binding.cluster_id
        || stream.incarnation != meta.binding.incarnation
        || stream.end < meta.stream_end
    {
        let text = format!(
            "{url} is another stream, or an older copy of this database's. If its server was restored from a backup, run \
             `highwater db rejoin FILE --server URL`; otherwise bind a copy of the file to a new stream instead"
        );
        return Err(RepairError::refused(Code::OtherStream, text));
    }
    let engine = Engine::attach_for_command(disk, path)?;
    let saved = engine.update_meta(true, |meta| meta.binding.url = stream.url);
    engine.close();
    saved?;
    Ok(remember(&**disk, path, &nodes)?)
}
