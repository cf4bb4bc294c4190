//! What every part of capture shares: the options, the paths and the reporting of events.

use super::decide::stray::Overwriting;
use super::end::End;
pub(super) use super::options::{CaptureError, Event, Options, Result};
use super::platform::os::Identity;
use super::platform::{OsFiles, overlay};
use super::setup::{ClaimGuard, FileGuard, Predecessor, ReplacementGuard, Setup};
use super::source::{ReadError, Snapshot, Source, Target};
use crate::formats::journal_format::{JOURNAL_MODE, ROLLBACK_JOURNAL};
use crate::formats::layout::{CAPTURE_SUFFIX, MIRROR};
use crate::local::bind::BindError;
use crate::local::bind::install::require_regular_file;
use crate::local::engine::{Layout, OpenError};
use crate::remote::replicator::{ConnectOptions, StreamError};
use crate::sys::guard::lock;
use crate::sys::permissions::DatabaseDisk;
use highwater_client::code::Code;
use highwater_disk::{Disk, File, OpenMode};
use std::fmt::Display;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io};

const LOCK_RETRY: Duration = Duration::from_millis(20);
const SILENT_WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Context {
    pub disk: Arc<dyn Disk>,
    /// The paths are shared, because each of a thousand databases keeps several contexts.
    pub source: Arc<Layout>,
    /// The path that was given, if a symbolic link leads from there to the source.
    pub link: Option<Arc<Path>>,
    pub folder: PathBuf,
    pub mirror: Arc<Layout>,
    pub options: Options,
    /// `None` for a command that works on the files without capturing.
    pub setup: Option<Setup>,
    /// The stream, if it holds only the start of a first commit whose writer is gone.
    pub abandoned: Option<crate::local::bind::BoundStream>,
    /// The start could not check that the stream still has the mirror's history, so the claim does.
    pub has_started_in_outage: bool,
    /// The commit of the copy that a start has made of the mirror, to become the source.
    pub restored_copy: Arc<Mutex<Option<crate::formats::meta::Checkpoint>>>,
    /// The last line of the stream of its mode and owner, or `null`, if the start has read that beside its claim.
    pub recorded_access: Arc<Mutex<Option<serde_json::Value>>>,
    /// The source has taken a database's name while empty, and counts as one without tables until its first commit.
    pub is_blank: Arc<AtomicBool>,
    /// The earlier captures of this name, until this one has taken their mirror away. They may still append to the stream.
    pub awaited_ends: Arc<Mutex<Vec<Arc<End>>>>,
    /// A later capture has the folder, so this one must not write its state. It is locked during each such write.
    pub has_ceded_folder: Arc<Mutex<bool>>,
}

impl Context {
    pub fn new(file: &Path, options: Options) -> Self {
        let source = Arc::new(Layout::of(file));
        let folder = source.sidecar(CAPTURE_SUFFIX);
        let mirror = Arc::new(Layout::of(&folder.join(MIRROR)));
        Self {
            disk: Arc::new(DatabaseDisk::default()),
            link: (file != source.database).then(|| file.into()),
            source,
            folder,
            mirror,
            options,
            setup: None,
            abandoned: None,
            has_started_in_outage: false,
            restored_copy: Arc::default(),
            recorded_access: Arc::default(),
            is_blank: Arc::default(),
            awaited_ends: Arc::default(),
            has_ceded_folder: Arc::default(),
        }
    }

    pub fn with_setup(self, setup: Setup) -> Self {
        Self { setup: Some(setup), ..self }
    }

    /// `None` if the source is missing or empty.
    pub fn open_source(&self) -> Result<Option<Arc<Source>>> {
        require_regular_file(&self.source)?;
        if self.is_source_empty() && !self.is_blank.load(Ordering::SeqCst) {
            return Ok(None);
        }
        overlay::copy_up(&self.source.database);
        Ok(Source::open(Arc::new(OsFiles::watch(&self.source.database)))?.map(Arc::new))
    }

    /// Fails if the file is neither empty nor a database.
    pub fn compare(&self, source: &Source, target: &mut dyn Target) -> Result<Snapshot> {
        let mut snapshot = source.compare(target).map_err(|error| self.unreadable(error))?;
        snapshot.view.defect.take().map_or(Ok(snapshot), |why| Err(self.not_a_database(why)))
    }

    pub fn not_a_database(&self, why: String) -> CaptureError {
        BindError::NotADatabase { path: self.name().to_string(), why }.into()
    }

    pub fn unreadable(&self, error: ReadError) -> CaptureError {
        let code = match error {
            ReadError::Io(error) => return self.naming_file(error.into()),
            ReadError::Ended => Code::FileReplaced,
            ReadError::Locked => Code::ExclusiveLock,
            ReadError::TooBusy | ReadError::NoChecksums | ReadError::Undecided => Code::Io,
        };
        self.error(code, format!("cannot be captured: {error}"))
    }

    pub fn overwriting(&self) -> Overwriting {
        match self.root() {
            _ if self.leaves_alone() => Overwriting::Always,
            Some(_) => Overwriting::WhileClosed,
            None => Overwriting::Never,
        }
    }

    /// Its path in a protected directory, which names its stream wherever a symbolic link leads.
    pub fn member_path(&self) -> &Path {
        self.link.as_deref().filter(|_| self.root().is_some()).unwrap_or(&self.source.database)
    }

    /// The database that had the source's name before it.
    pub fn predecessor(&self) -> Option<Predecessor> {
        let file = self.member_path();
        let of_this_run = lock(&self.setup.as_ref()?.predecessors).get(file).cloned();
        of_this_run.or_else(|| self.file_guard()?.was_deleted(file).then(Predecessor::default))
    }

    pub fn file_guard(&self) -> Option<&Arc<dyn FileGuard>> {
        self.setup.as_ref()?.file_guard.as_ref()
    }

    pub fn leaves_alone(&self) -> bool {
        self.setup.as_ref().is_some_and(|setup| setup.leaves_alone)
    }

    /// The protected directory in which the source was found.
    pub fn root(&self) -> Option<&Path> {
        self.setup.as_ref()?.root.as_deref()
    }

    pub fn name(&self) -> impl Display {
        self.source.database.display()
    }

    pub fn client(&self) -> ConnectOptions {
        self.options.client()
    }

    pub fn claim_guard(&self) -> Option<&dyn ClaimGuard> {
        self.setup.as_ref()?.claim_guard.as_deref()
    }

    pub fn overwrite_guard(&self) -> Option<&Arc<dyn ReplacementGuard>> {
        self.setup.as_ref()?.overwrite_guard.as_ref()
    }

    pub fn replacement_guard(&self) -> Option<&Arc<dyn ReplacementGuard>> {
        self.setup.as_ref()?.replacement_guard.as_ref()
    }

    pub fn notice(&self, text: impl Display) {
        (self.options.report)(Event::Notice(self.source.database.clone(), text.to_string()));
    }

    pub fn progress(&self, step: &'static str, done: u64, total: u64) {
        (self.options.report)(Event::Progress(step, done, total));
    }

    /// `text` continues a sentence that starts with the file's name.
    pub fn error(&self, code: Code, text: impl Display) -> CaptureError {
        CaptureError::refused(code, format!("{} {text}", self.name()))
    }

    /// Adds the file's name to an error of the operating system, which has none.
    pub fn naming_file(&self, error: CaptureError) -> CaptureError {
        match error {
            CaptureError::Stream(StreamError::Files(
                BindError::Io(error) | BindError::Open(OpenError::Io { error, .. }),
            )) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                self.error(Code::DiskFull, format!("cannot be captured until its disk has more space: {error}"))
            }
            CaptureError::Stream(StreamError::Files(BindError::Io(error))) if error.raw_os_error().is_some() => {
                BindError::io(&self.source)(error).into()
            }
            other => other,
        }
    }

    pub fn has_mirror(&self) -> io::Result<bool> {
        self.disk.exists(&self.mirror.meta)
    }

    /// Whether the source is missing or empty, and so holds no commit.
    pub fn is_source_empty(&self) -> bool {
        match self.source.database.metadata() {
            Ok(file) => file.is_file() && file.len() == 0,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// The regular file that has the source's name now, unless a symbolic link leads to it.
    pub fn file_in_place(&self) -> Option<Identity> {
        let path = &self.source.database;
        path.canonicalize().ok().filter(|real| real == path && real.is_file()).and_then(|real| Identity::at(&real))
    }

    pub fn has_rollback_journal(&self) -> bool {
        let mut mode = [0; 2];
        let mut read = || self.disk.open(&self.source.database, OpenMode::Read)?.read_at(&mut mode, JOURNAL_MODE);
        self.source.database.is_file() && read().is_ok() && mode == ROLLBACK_JOURNAL
    }

    /// Fails unless the folder's disk has this much free space. `purpose` follows "needs … MiB".
    pub fn require_space(&self, bytes: u64, purpose: &str) -> Result<()> {
        // Not every file system can tell. A write then fails, and is cleaned up.
        let free_bytes = self.disk.free_bytes(&self.folder).unwrap_or(u64::MAX);
        if free_bytes >= bytes {
            return Ok(());
        }
        let (needed, free) = (bytes.div_ceil(1 << 20), free_bytes >> 20);
        Err(self.error(Code::DiskFull, format!("needs about {needed} MiB {purpose}, but its disk has {free} MiB free")))
    }

    /// Creates the folder, and keeps other capture processes out of it until the result is dropped.
    pub fn lock(&self) -> Result<Arc<dyn File>> {
        let io_error = OpenError::io(&self.source);
        match fs::DirBuilder::new().mode(0o700).create(&self.folder) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => {
                created.map_err(&io_error)?;
                // Only root can. An application that lists its data directory must be able to enter.
                let parent = self.source.parent().metadata()?;
                drop(lchown(&self.folder, Some(parent.uid()), Some(parent.gid())));
                self.disk.sync_directory(&self.source.parent())?;
            }
        }
        let open = || self.disk.open(&self.folder.join("lock"), OpenMode::Create);
        let file = super::entries::with_write_access(&self.folder, open).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => self.error(
                Code::Io,
                format!(
                    "cannot be captured, because this user may not write to {}. Give that folder to this user with chown -R",
                    self.folder.display()
                ),
            ),
            _ => io_error(error).into(),
        })?;
        let started = Instant::now();
        let announced = std::sync::Once::new();
        while !file.try_lock_range(0, 1)? {
            if started.elapsed() >= self.options.timeout {
                return Err(self.error(Code::Busy, "is being captured by another process; stop that one first"));
            }
            if started.elapsed() >= SILENT_WAIT_MAX {
                announced.call_once(|| self.notice("waiting for another process that captures it to end"));
            }
            std::thread::sleep(LOCK_RETRY);
        }
        Ok(file)
    }

    /// A running capture deletes this file once it has logged the commits that preceded it.
    pub fn flush_request(&self) -> PathBuf {
        self.folder.join("flush")
    }

    pub fn is_running(&self) -> bool {
        let file = self.disk.open(&self.folder.join("lock"), OpenMode::Read);
        file.and_then(|file| file.is_range_locked(0, 1)).unwrap_or(false)
    }
}
