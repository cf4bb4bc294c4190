//! Binds a database file to the stream that it will replicate to, and installs restored databases.
//!
//! Binding creates the commit log and the `meta` file, which names the stream, in a folder beside the database.
//!
//! Renaming `meta` into place is the commit point. A crash before it leaves the file unbound and usable; the next open
//! finishes the steps after it. A new or restored database file is renamed into place last.

pub(crate) mod existing;
pub(crate) mod fresh;
pub(crate) mod install;
mod parallel;
mod pipeline;
mod restored;
mod second_copy;
#[cfg(test)]
mod tests;

pub use restored::Restoring;
pub(crate) use second_copy::SecondCopy;

use crate::formats::meta::{CLUSTER_ID_BYTES_MAX, MetaFile, URL_BYTES_MAX};
use crate::local::engine::file_locks::{lock_attach, lock_database, lock_process};
use crate::local::engine::{Binding, Layout, OpenError};
use crate::local::settings::{RETENTION_MS_DEFAULT, set_retention_ms};
use highwater_base::{Incarnation, Millis, Offset};
use highwater_client::code::{Code, Coded};
use highwater_disk::{Disk, OpenMode};
use std::io;
use std::path::Path;
use std::sync::Arc;
use thiserror::Error;

/// The stream that a database is bound to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BoundStream {
    /// The stream's URL.
    pub url: String,
    /// The stream's incarnation ID, which changes when the stream is recreated or restored.
    pub incarnation: Incarnation,
    /// The cluster ID.
    pub cluster_id: String,
    /// The server's protocol version.
    pub protocol: u32,
    /// Where it ends.
    pub end: Offset,
}

/// Options for creating a database file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BindOptions {
    /// Bytes of a page of a new database; an existing one keeps its own.
    pub page_size: u32,
    /// 0 none, 1 full, 2 incremental; for a new database.
    pub auto_vacuum: u8,
}

impl Default for BindOptions {
    fn default() -> Self {
        Self { page_size: 4096, auto_vacuum: 0 }
    }
}

/// Identifies a local log: 128 random bits, generated at its creation.
pub type Lineage = [u8; 16];

/// Pages done, pages in all.
pub type BindProgress<'a> = &'a mut dyn FnMut(u64, u64);

/// What binding did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bound {
    /// The file was bound to this URL before; nothing changed.
    Already,
    /// A new database.
    Created,
    /// An existing database, logged whole as the first commit.
    Existing {
        /// The file's pages.
        pages: u32,
    },
}

/// Why a bind or restore failed. The file is unchanged, and the message says what to do.
#[derive(Debug, Error)]
pub enum BindError {
    /// The database is open elsewhere, or its binding cannot be read.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The database is bound to another stream.
    #[error(
        "bound_elsewhere: {path} is bound to {url}; if that stream moved, run `highwater db set-url`. \
         Otherwise copy it with `VACUUM INTO` and bind the copy to \
         the new stream"
    )]
    Elsewhere {
        /// The database's path.
        path: String,
        /// The URL it is bound to.
        url: String,
    },
    /// The restore's target path already exists.
    #[error("exists: {path} already exists; restore to another path")]
    Exists {
        /// The path.
        path: String,
    },
    /// The file is not an SQLite database.
    #[error("not_a_database: {path} is not an SQLite database ({why}); nothing was changed")]
    NotADatabase {
        /// The path.
        path: String,
        /// What is wrong.
        why: String,
    },
    /// A journal next to the file holds a transaction of stock SQLite.
    #[error(
        "hot_journal: {journal} holds a transaction that is not in the database yet; open and close the database once \
         with sqlite3, then bind it"
    )]
    HotJournal {
        /// The journal or `-wal`.
        journal: String,
    },
    /// An option has an invalid value.
    #[error("invalid_option: {0}")]
    Option(&'static str),
    /// The stream has no commit to restore.
    #[error("empty_stream: the stream has no complete commit; there is nothing to restore")]
    Empty,
    /// An I/O error.
    #[error("io: {0}")]
    Io(#[from] io::Error),
    /// A file of another database is beside the path.
    #[error(
        "exists: {path} belongs to an earlier database of this name and may hold its last commits; move it away, or choose another name"
    )]
    Leftover {
        /// The file.
        path: String,
    },
}

impl BindError {
    /// The code an application can switch on.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.kind().name()
    }

    pub(crate) fn io(layout: &Layout) -> impl Fn(io::Error) -> Self + use<> {
        let path = layout.database.display().to_string();
        move |error| Self::Io(io::Error::new(error.kind(), format!("{path}: {error}")))
    }
}

impl Coded for BindError {
    fn kind(&self) -> Code {
        match self {
            Self::Open(error) => error.kind(),
            Self::Elsewhere { .. } => Code::BoundElsewhere,
            Self::Exists { .. } | Self::Leftover { .. } => Code::Exists,
            Self::NotADatabase { .. } => Code::NotADatabase,
            Self::HotJournal { .. } => Code::HotJournal,
            Self::Option(_) => Code::InvalidOption,
            Self::Empty => Code::EmptyStream,
            Self::Io(_) => Code::Io,
        }
    }
}

/// Binds the database at `path` to `stream`, creating it if it is missing or empty.
///
/// An existing database is logged in full as the first commit, with periodic calls to `progress`. It is switched to WAL
/// mode, which stock SQLite can read too. A crash leaves it either unbound and usable, or bound and intact.
/// # Errors
/// See [`BindError`].
pub fn bind(
    disk: &Arc<dyn Disk>,
    path: &Path,
    options: BindOptions,
    stream: &BoundStream,
    progress: BindProgress<'_>,
) -> Result<Bound, BindError> {
    bind_at(disk, path, options, stream, (install::random_lineage()?, Some(crate::local::engine::wall())), progress)
}

/// As [`bind`], with a given lineage, for deterministic simulations.
/// # Errors
/// As [`bind`].
pub fn bind_as(
    disk: &Arc<dyn Disk>,
    path: &Path,
    options: BindOptions,
    stream: &BoundStream,
    lineage: Lineage,
    progress: BindProgress<'_>,
) -> Result<Bound, BindError> {
    bind_at(disk, path, options, stream, (lineage, None), progress)
}

fn bind_at(
    disk: &Arc<dyn Disk>,
    path: &Path,
    options: BindOptions,
    stream: &BoundStream,
    origin: (Lineage, Option<Millis>),
    progress: BindProgress<'_>,
) -> Result<Bound, BindError> {
    let layout = Layout::of(path);
    let io_error = BindError::io(&layout);
    check_stream(stream)?;
    if let Some(bound) = already_bound(&**disk, &layout, stream)? {
        return Ok(bound);
    }
    install::require_regular_file(&layout)?;
    disk.create_directory(&layout.log).map_err(&io_error)?;
    // Processes that start together all try to bind, so they wait for each other here.
    let _attach_lock = lock_attach(&**disk, &layout).map_err(&io_error)?;
    if let Some(bound) = already_bound(&**disk, &layout, stream)? {
        return Ok(bound);
    }
    let _process = lock_process(&**disk, &layout)?;
    // The process that held the lock until now may have bound it.
    if let Some(bound) = already_bound(&**disk, &layout, stream)? {
        return Ok(bound);
    }
    install::clear(&**disk, &layout).map_err(&io_error)?;
    let exists = disk.exists(&layout.database).map_err(&io_error)?;
    let guard = exists.then(|| lock_database(&**disk, &layout)).transpose()?.map(|(file, _)| file);
    let populated = match &guard {
        Some(file) => file.length().map_err(&io_error)? > 0,
        None => false,
    };
    existing::reject_journals(&**disk, &layout)?;
    if origin.1.is_some() {
        // Set this before binding. Afterwards another process may become the stream's writer, and it records the
        // current retention window in the stream when it does.
        set_retention_ms(&**disk, path, Some(RETENTION_MS_DEFAULT)).map_err(&io_error)?;
    }
    match guard {
        Some(file) if populated => existing::bind(disk, &layout, &*file, stream, origin, progress),
        _ => fresh::bind(disk, &layout, options, stream, origin),
    }
}

/// Finds what would keep an unbound file from being bound, without creating or changing anything.
pub(crate) fn check(disk: &dyn Disk, path: &Path, options: BindOptions) -> Result<(), BindError> {
    let layout = Layout::of(path);
    let io_error = BindError::io(&layout);
    install::require_regular_file(&layout)?;
    let exists = disk.exists(&layout.database).map_err(&io_error)?;
    let file = match exists.then(|| lock_database(disk, &layout)).transpose() {
        // Another worker may be binding it. The bind itself waits for that.
        Err(OpenError::InUse { .. }) if disk.exists(&layout.folder).map_err(&io_error)? => return Ok(()),
        locked => locked?,
    };
    existing::reject_journals(disk, &layout)?;
    if let Some((file, _)) = file
        && file.length().map_err(&io_error)? > 0
    {
        return existing::FileGeometry::of(&*file, &layout).map(drop);
    }
    fresh::check_options(options)?;
    install::require_vacant(disk, &layout)
}

/// The stream that the database at `path` is bound to, `None` if it is not bound.
/// # Errors
/// See [`BindError`].
pub fn bound_to(disk: &dyn Disk, path: &Path) -> Result<Option<Binding>, BindError> {
    binding(disk, &Layout::of(path))
}

fn binding(disk: &dyn Disk, layout: &Layout) -> Result<Option<Binding>, BindError> {
    if !disk.exists(&layout.meta).map_err(BindError::io(layout))? {
        return Ok(None);
    }
    let file = disk.open(&layout.meta, OpenMode::Read).map_err(BindError::io(layout))?;
    let (_, meta) =
        MetaFile::open(file).map_err(|error| OpenError::Meta { path: layout.meta.display().to_string(), error })?;
    Ok(Some(meta.binding))
}

fn already_bound(disk: &dyn Disk, layout: &Layout, stream: &BoundStream) -> Result<Option<Bound>, BindError> {
    match binding(disk, layout)? {
        Some(binding) if binding.url == stream.url => Ok(Some(Bound::Already)),
        Some(Binding { url, .. }) => Err(BindError::Elsewhere { path: layout.database.display().to_string(), url }),
        None => Ok(None),
    }
}

pub(crate) fn check_stream(stream: &BoundStream) -> Result<(), BindError> {
    if stream.url.is_empty() || stream.url.len() > URL_BYTES_MAX {
        return Err(BindError::Option("the stream URL must be 1 to 2,048 bytes long"));
    }
    if stream.cluster_id.len() > CLUSTER_ID_BYTES_MAX {
        return Err(BindError::Option("the cluster ID must be at most 64 bytes"));
    }
    Ok(())
}
