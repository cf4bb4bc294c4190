//! Starts and ends the captures of real files.

use crate::driver::Host;
use crate::error::{Error, Result};
use crate::inventory::DirectoryRecord;
use crate::names::stream_url;
use crate::ownership::{Guard, Ownership};
use crate::platform::Watcher;
use highwater_base::Lock as _;
use highwater_sqlite::capture::{Capture, Event, Options, Setup, key_flag, quoted};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};

/// A database and its stream.
#[derive(Clone)]
pub(crate) struct Named {
    pub url: String,
    pub file: PathBuf,
    /// Its path in the directory. Empty if the command line names it.
    pub relative: String,
    /// That of its URL, or of its directory's.
    pub ownership: Arc<Ownership>,
}

impl Named {
    pub fn is_in_directory(&self) -> bool {
        !self.relative.is_empty()
    }
}

/// Maps the files of a protected directory to streams.
#[derive(Clone)]
pub(crate) struct Directory {
    pub root: PathBuf,
    pub excluded: Vec<String>,
    pub ownership: Arc<Ownership>,
}

impl Directory {
    pub fn name(&self, file: &Path) -> Result<Named> {
        let Some(relative) = file.strip_prefix(&self.root).ok().and_then(Path::to_str) else {
            return Err(Error::Other(format!("the name of {} is not UTF-8; rename or exclude it", file.display())));
        };
        let url = stream_url(&self.ownership.url, relative);
        Ok(Named { url, file: file.to_owned(), relative: relative.to_owned(), ownership: self.ownership.clone() })
    }
}

pub(crate) struct Database {
    pub name: Named,
    pub capture: Capture,
    has_stopped: Arc<AtomicBool>,
    guard: Arc<Guard>,
}

impl Database {
    /// Why its capture cannot continue.
    pub fn stop_reason(&self) -> Option<Error> {
        if self.has_stopped.load(Ordering::SeqCst) {
            return self.capture.health().cause.map(Error::Capture);
        }
        self.refusal()
    }

    /// Why it may not claim its stream.
    pub fn refusal(&self) -> Option<Error> {
        self.guard.refusal()
    }
}

/// The members as other threads see them. The driver's own lock can be held for a whole timeout.
#[derive(Default)]
pub(crate) struct Registry {
    /// In the order of their starts.
    pub databases: Mutex<Vec<Arc<Database>>>,
    /// Held during a report to the server, so that none follows the close of one of its databases.
    pub reporting: Mutex<()>,
}

pub(crate) struct Launcher {
    pub options: Options,
    pub setup: Setup,
    pub directory: Option<Directory>,
    pub registry: Arc<Registry>,
    /// Signals that a database has a [`Database::stop_reason`].
    pub alarm: Sender<()>,
    pub stop_program: Box<dyn Fn() + Send + Sync>,
}

impl Launcher {
    /// Runs `start` with the database's settings. `is_listed` says that its stream is known to have no other owner.
    pub fn launch(
        &self,
        name: Named,
        is_listed: bool,
        start: impl FnOnce(&Named, Options, Setup) -> Result<Option<Capture>>,
    ) -> Result<Option<Arc<Database>>> {
        let has_stopped = Arc::new(AtomicBool::new(false));
        let (flag, alarm, print) = (has_stopped.clone(), self.alarm.clone(), self.options.report.clone());
        let report = move |event| match event {
            Event::Stopped => {
                flag.store(true, Ordering::SeqCst);
                // The run may have ended.
                _ = alarm.send(());
            }
            other => print(other),
        };
        let unlisted = (name.is_in_directory() && !is_listed).then(|| name.relative.clone());
        let guard = Arc::new(Guard::new(name.ownership.clone(), unlisted, self.alarm.clone()));
        let mut setup = self.setup.clone();
        setup.claim_guard = Some(guard.clone());
        setup.has_responded = name.ownership.has_responded();
        let options = Options { report: Arc::new(report), ..self.options.clone() };
        let Some(capture) = start(&name, options, setup)? else { return Ok(None) };
        match &self.directory {
            Some(directory) if name.is_in_directory() => {
                DirectoryRecord::store(&name.file, &directory.root, &directory.excluded)
            }
            _ => DirectoryRecord::remove(&name.file),
        }
        Ok(Some(Arc::new(Database { name, capture, has_stopped, guard })))
    }
}

impl Host for Launcher {
    type Handle = Arc<Database>;

    fn start(&mut self, file: &Path) -> Result<Arc<Database>> {
        let name = self.directory.as_ref().expect("only a directory gains members").name(file)?;
        // A new database never claims an existing stream, so only a folder above it can have another owner.
        let is_listed = !name.relative.contains('/');
        let start = |name: &Named, options, setup| Ok(Some(Capture::start_new(&name.url, &name.file, options, setup)?));
        let database = self.launch(name, is_listed, start)?.expect("that start is never skipped");
        log!("capturing {} to {}", file.display(), database.name.url);
        self.registry.databases.locked().push(database.clone());
        Ok(database)
    }

    fn wake(&mut self, database: &Arc<Database>) -> Result<()> {
        Ok(database.capture.wake()?)
    }

    fn try_sleep(&mut self, database: &Arc<Database>) -> bool {
        // Behind a symbolic link, its events would carry a name that is not the database's.
        let has_events = Watcher::IS_EXACT && database.capture.watched_paths()[0] == database.name.file;
        has_events && database.capture.try_sleep()
    }

    fn check_sleep(&mut self, database: &Arc<Database>) -> bool {
        database.capture.check_sleep()
    }

    fn remove_if_deleted(&mut self, database: &Arc<Database>) -> Result<bool> {
        if !database.capture.is_deleted() {
            return Ok(false);
        }
        let _reporting = self.registry.reporting.locked();
        let finished = database.capture.finish_deleted();
        self.registry.databases.locked().retain(|other| !Arc::ptr_eq(other, database));
        finished?;
        // A start that failed may have left a stream without a database.
        if database.capture.has_existed() {
            let Named { url, file, .. } = &database.name;
            log!(
                "{} was deleted or renamed. The next start restores it, unless you run `highwater db delete {}{}`",
                file.display(),
                quoted(url),
                key_flag(url)
            );
        }
        Ok(true)
    }

    fn has_nothing_pending(&self, database: &Arc<Database>) -> bool {
        database.capture.has_nothing_pending()
    }

    fn stop_program(&mut self) {
        (self.stop_program)();
    }
}
