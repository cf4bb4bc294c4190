//! Opens a database that several processes share. The first one to attach recovers it, and the last one cleans up.

use super::file_locks::{Locks, busy, lock_attach, lock_database, lock_folder, lock_process};
use super::open::{self, Opened};
use super::shared_file::{self, Naming};
use super::state::Identity;
use super::{Engine, Layout, OpenError, OpenOptions};
use crate::formats::meta::{Meta, MetaFile};
use crate::local::log::Log;
use crate::local::shared::{Shared, Table, Text, Word, origin};
use highwater_disk::{Disk, File, OpenMode};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A dying process releases its locks one by one, so a conflict is retried briefly.
const ATTEMPTS: u32 = 20;
const RETRY: Duration = Duration::from_millis(10);

pub(super) fn identity(layout: &Layout) -> Identity {
    [&layout.database, &layout.meta].map(|path| path.metadata().ok().map(|found| (found.dev(), found.ino())))
}

impl Engine {
    /// Like [`Engine::open`], but other processes may attach too, and page reads are verified.
    /// # Errors
    /// See [`OpenError`]. `Busy` while a process has the database open exclusively.
    pub fn attach(disk: Arc<dyn Disk>, path: &Path, options: OpenOptions) -> Result<Arc<Self>, OpenError> {
        Self::attach_with(disk, path, options, Naming::Named)
    }

    /// `naming` applies if this process is the first to attach.
    pub(crate) fn attach_with(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: OpenOptions,
        naming: Naming,
    ) -> Result<Arc<Self>, OpenError> {
        let layout = open::bound(&*disk, path)?;
        let _attach_lock = lock_attach(&*disk, &layout).map_err(OpenError::io(&layout))?;
        let attempt = || match lock_process(&*disk, &layout) {
            Err(OpenError::Busy { .. }) => Self::join(&disk, &layout, &options),
            process => Self::attach_first(&disk, open::recover(&disk, layout.clone(), process?)?, &options, naming),
        };
        for _ in 1..ATTEMPTS {
            match attempt() {
                Err(OpenError::Busy { .. }) => std::thread::sleep(RETRY),
                result => return result,
            }
        }
        attempt()
    }

    /// Attaches a command that needs only the log, and so also works if the database file is corrupt.
    pub(crate) fn attach_for_command(disk: &Arc<dyn Disk>, path: &Path) -> Result<Arc<Self>, OpenError> {
        let options = OpenOptions { sync_close_ms: 0, ..OpenOptions::default() };
        match Self::attach(disk.clone(), path, options.clone()) {
            Err(OpenError::Foreign { .. }) => Self::open(disk.clone(), path, options),
            attached => attached,
        }
    }

    fn attach_first(
        disk: &Arc<dyn Disk>,
        opened: Opened,
        options: &OpenOptions,
        naming: Naming,
    ) -> Result<Arc<Self>, OpenError> {
        let io_error = OpenError::io(&opened.layout);
        let process = opened.locks.process.clone();
        let shared = match create_shared(&**disk, &opened, naming) {
            // One process can still use the database.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::Unsupported
                ) =>
            {
                Shared::private()
            }
            shared => shared.map_err(&io_error)?,
        };
        let engine = Self::recovered(disk.clone(), opened, shared, options.clone())?;
        engine.verify_reads()?;
        engine.register(&*process)?;
        if !engine.shared.is_private() && !process.try_lock_shared().map_err(io_error)? {
            return Err(busy(&engine.layout, &*process));
        }
        Ok(engine)
    }

    fn join(disk: &Arc<dyn Disk>, layout: &Layout, options: &OpenOptions) -> Result<Arc<Self>, OpenError> {
        let io_error = OpenError::io(layout);
        let process = lock_folder(&**disk, layout, |file| file.try_lock_shared())?;
        let (database, slot) = lock_database(&**disk, layout)?;
        let locks = Locks { process: process.clone(), database, slot };
        if !locks.has_peer().map_err(&io_error)? {
            return Err(busy(layout, &*process));
        }
        let Some(file) = shared_file::open(&**disk, layout, &*process).map_err(&io_error)? else {
            return Err(busy(layout, &*process));
        };
        let open = |path: &Path| disk.open(path, OpenMode::Write).map_err(&io_error);
        let shared = Shared::map(file, &process, slot).map_err(&io_error)?;
        shared.allocate(Table::WalIndex, 0).map_err(&io_error)?;
        let meta = Meta::decode(shared.text(Text::Meta).into()).map_err(|error| io_error(io::Error::other(error)))?;
        let log = Log::join(disk.clone(), layout, meta.binding.lineage, shared.clone());
        let database = open(&layout.database)?;
        let meta_file = MetaFile::resume(open(&layout.meta)?, 0);
        let opened = Opened { layout: layout.clone(), locks, database, meta_file, meta, log };
        let engine = Self::new(disk.clone(), opened, shared, options.clone());
        match engine.stop_reason() {
            Some(reason) if reason.code.is_reset() => Err(OpenError::Reset { reason, url: engine.binding().url }),
            Some(reason) => Err(io_error(io::Error::other(format!("{reason}; every process must close it first")))),
            None => engine.register(&*process).map(|()| engine),
        }
    }

    /// Shows other processes that this one is alive.
    pub(super) fn register(&self, process: &dyn File) -> Result<(), OpenError> {
        let locked = process.try_lock_range(self.shared.id, 1).map_err(OpenError::io(&self.layout))?;
        if locked { Ok(()) } else { Err(busy(&self.layout, process)) }
    }

    /// Returns a lock that keeps other processes from attaching, and whether this one must clean up.
    pub(super) fn begin_detach(&self, locks: &Locks) -> (Option<Arc<dyn File>>, bool) {
        if !self.is_at_original_path() || self.shared.is_private() {
            return (None, self.is_at_original_path());
        }
        let attach_lock = lock_attach(&*self.disk, &self.layout).ok();
        let last = attach_lock.is_some() && locks.process.try_lock().unwrap_or(false);
        (attach_lock, last)
    }

    /// `false` once the files were deleted or replaced. Their paths may then belong to another database.
    pub(crate) fn is_at_original_path(&self) -> bool {
        identity(&self.layout) == self.identity
    }
}

/// Creates the shared memory file, and allocates everything that reading needs.
fn create_shared(disk: &dyn Disk, opened: &Opened, naming: Naming) -> io::Result<Arc<Shared>> {
    let file = shared_file::create(disk, &opened.layout, naming)?;
    let shared = Shared::map(file.clone(), &opened.locks.process, opened.locks.slot)?;
    shared.set(Word::Origin, origin(disk, &*file).unwrap_or(0));
    shared.set(Word::Checkpoint, opened.meta.checkpoint.lsn);
    shared.allocate(Table::WalIndex, 0)?;
    shared.allocate(Table::DatabaseChecksums, opened.meta.checkpoint.pages as usize)?;
    Ok(shared)
}
