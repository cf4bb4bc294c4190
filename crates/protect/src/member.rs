//! Starts and ends the captures of real files.

mod leaving;
mod saves;
pub(crate) mod successors;

use crate::arrival;
use crate::descriptors;
use crate::driver::Host;
use crate::error::{Error, Result};
use crate::inventory::{DirectoryRecord, bound_url};
use crate::leftovers::Leftovers;
use crate::names::stream_url;
use crate::ownership::{Guard, Ownership};
use crate::platform::Watcher;
use crate::renames::{Captured, Renames};
use crate::rotation::{Age, Awaited, Rotations};
use crate::tree::classify::{has_no_place_for_folder, has_stream};
use crate::tree::exclude::{Exclusions, is_excluded};
use crate::tree::files::OsFiles;
use crate::words::warn_of_default_window;
use highwater_base::Lock as _;
use highwater_sqlite::capture::{
    Capture, Condition, Event, FileGuard, Options, ReplacedFile, ReplacementGuard, Setup, StreamEnd,
    discard_moved_mirror, is_interference, is_unlogged_successor, is_unsent_successor, key_flag, quoted,
};
use highwater_sqlite::engine::Layout;
use leaving::Left;
use saves::Saves;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};
use successors::Root;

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

    /// A file of the command line matches by its name, or by its path as it could have been given.
    pub fn matches(&self, patterns: &[String]) -> bool {
        if self.is_in_directory() {
            return is_excluded(patterns, self.relative.as_ref());
        }
        let bases = std::env::current_dir().into_iter().chain([PathBuf::from("/")]);
        bases.filter_map(|base| self.file.strip_prefix(base).ok()).any(|path| is_excluded(patterns, path))
    }
}

/// Maps the files of a protected directory to streams.
#[derive(Clone)]
pub(crate) struct Directory {
    pub root: PathBuf,
    /// The start found nothing there, so it gets its recorded owner and mode.
    pub is_new: bool,
    pub excluded: Exclusions,
    pub ownership: Arc<Ownership>,
}

impl Directory {
    /// Whether a database at this real path is captured.
    pub fn covers(&self, file: &Path) -> bool {
        file.strip_prefix(&self.root).is_ok_and(|relative| !self.excluded.matches(&self.root, relative))
    }

    /// Whether a symbolic link leads from `file` to a path that is captured under its own name.
    pub fn is_alias(&self, file: &Path) -> bool {
        let real = Layout::of(file).database;
        real != file && self.covers(&real)
    }

    /// A program may take an empty folder for a tenant, or for a staged restore. Any other folder stays.
    pub fn remove_empty_folders_above(&self, file: &Path) {
        let mut folders = file.ancestors().skip(1).take_while(|folder| *folder != self.root);
        drop(folders.try_for_each(std::fs::remove_dir));
    }

    /// Notes this run's start beside `file`, whose record may be new or may have come from a backup.
    fn record_own_start(&self, file: &Path) {
        if let Some(line) = self.ownership.starts.get().and_then(|starts| starts.own_line()) {
            DirectoryRecord::set_last_start(file, Some(line));
        }
    }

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

    /// Behind a symbolic link, its events would carry a name that is not the database's.
    fn has_events(&self) -> bool {
        Watcher::IS_EXACT && self.capture.watched_paths()[0] == self.name.file
    }

    /// Whether the program has closed it, and deleted or renamed it.
    pub fn is_departing(&self) -> bool {
        self.name.is_in_directory() && self.capture.has_left() && self.capture.is_closed()
    }

    /// The command that restores this commit into a new file.
    pub fn restore_command(&self, commit: u64) -> String {
        let url = &self.name.url;
        format!("highwater db restore {} restored.db --commit {commit}{}", quoted(url), key_flag(url))
    }

    /// Why it may not claim its stream.
    pub fn refusal(&self) -> Option<Error> {
        self.guard.refusal()
    }
}

impl Captured for Database {
    fn relative(&self) -> &str {
        &self.name.relative
    }

    fn capture(&self) -> &Capture {
        &self.capture
    }
}

/// The members as other threads see them. The driver's own lock can be held while a folder is being copied.
#[derive(Default)]
pub(crate) struct Registry {
    /// In the order of their starts.
    pub databases: Mutex<Vec<Arc<Database>>>,
    /// The members that have left, until they are concluded.
    pub left: Mutex<Vec<Left>>,
    /// The program has ended, so those wait no longer than the timeout.
    pub is_closing: AtomicBool,
    /// Held during a report to the server, so that none follows the close of one of its databases.
    pub reporting: Mutex<()>,
    /// Held while successors are recorded, so that no record overwrites the state of a successor's own capture.
    pub recording: Mutex<()>,
    /// The protected directory, once the run follows it.
    pub root: OnceLock<Root>,
    /// Set before the first start, if the directory's files are protected.
    pub files: OnceLock<Arc<dyn FileGuard>>,
    /// The databases that have left since the last cut.
    pub departed: Mutex<Vec<PathBuf>>,
    /// Used only without a catalog, which records every departure.
    pub renames: Renames,
    pub rotations: Rotations,
    /// Why the directory as a whole is not protected.
    pub whole_condition: Mutex<Option<Condition>>,
    /// The streams that the start has listed. A start in an outage leaves it unset.
    pub listed: OnceLock<BTreeSet<String>>,
    /// The stored paths that the start has not restored because of a new pattern, relative to the directory.
    pub unrestored: OnceLock<Vec<PathBuf>>,
}

impl Registry {
    /// The members that a move or a copy of their folder could have brought to `file`.
    fn namesakes(&self, file: &Path) -> Vec<Arc<Database>> {
        self.databases.locked().iter().filter(|it| it.name.file.file_name() == file.file_name()).cloned().collect()
    }

    pub fn list_left(&self) -> Vec<Arc<Database>> {
        self.left.locked().iter().map(|left| left.database.clone()).collect()
    }

    fn remove(&self, database: &Arc<Database>) {
        let _recording = self.recording.locked();
        self.databases.locked().retain(|other| !Arc::ptr_eq(other, database));
    }
}

/// One name's view of the [`Rotations`].
#[derive(Debug)]
struct Turn {
    registry: Weak<Registry>,
    name: String,
    file: PathBuf,
    awaited: Awaited,
    alarm: Sender<()>,
}

impl ReplacementGuard for Turn {
    fn note_overwrite(&self) {
        let Some(registry) = self.registry.upgrade() else { return };
        let is_closing = || registry.is_closing.load(Ordering::SeqCst);
        registry.rotations.note_overwrite(&self.name, Age::of(&self.file), is_closing);
        // Asks for an examination. The run may have ended.
        _ = self.alarm.send(());
    }

    fn awaited_bytes(&self) -> Option<u64> {
        let registry = self.registry.upgrade()?;
        registry.rotations.awaited_bytes(&self.name, self.awaited, || registry.databases.locked().clone())
    }
}

pub(crate) struct Launcher {
    pub options: Options,
    pub setup: Setup,
    pub directory: Option<Directory>,
    pub registry: Arc<Registry>,
    /// Signals that a database has a [`Database::stop_reason`], can be concluded, or was overwritten.
    pub alarm: Sender<()>,
    pub stop_program: Box<dyn Fn() + Send + Sync>,
    pub is_stopping: bool,
    /// The new databases that wait for one more examination.
    pub deferred: BTreeSet<PathBuf>,
    pub left_alone: Vec<String>,
    /// When the last removal ended.
    pub paused_at: Option<Instant>,
    pub saves: Saves,
    pub leftovers: Leftovers,
    /// Until they are closed.
    pub replaced: Vec<ReplacedFile>,
}

/// A [`Database`] whose capture has yet to start.
pub(crate) struct Launch {
    pub name: Named,
    has_stopped: Arc<AtomicBool>,
    guard: Arc<Guard>,
}

impl Launcher {
    /// The database's settings. `is_listed` says that its stream is known to have no other owner.
    pub fn prepare(&self, name: Named, is_listed: bool) -> (Launch, Options, Setup) {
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
        setup.file_guard = self.registry.files.get().cloned();
        setup.has_responded = name.ownership.has_responded();
        setup.has_hung = name.ownership.has_hung.load(Ordering::SeqCst);
        if name.is_in_directory() {
            setup.root = self.directory.as_ref().map(|directory| directory.root.clone());
            setup.overwrite_guard = Some(self.replacement_guard(&name, Awaited::All));
        }
        setup.leaves_alone = name.matches(&self.left_alone);
        let options = Options { report: Arc::new(report), ..self.options.clone() };
        (Launch { name, has_stopped, guard }, options, setup)
    }

    /// Makes the database of this name wait for those that may have the rows which it replaces.
    pub fn replacement_guard(&self, name: &Named, awaited: Awaited) -> Arc<dyn ReplacementGuard> {
        Arc::new(Turn {
            registry: Arc::downgrade(&self.registry),
            name: name.relative.clone(),
            file: name.file.clone(),
            awaited,
            alarm: self.alarm.clone(),
        })
    }

    pub fn complete(&self, launch: Launch, capture: Capture) -> Arc<Database> {
        let Launch { name, has_stopped, guard } = launch;
        match &self.directory {
            Some(directory) if name.is_in_directory() => {
                let mut old_names = self.old_names_of(&name);
                // Once another database has joined under an old name, only this record orders their uploads after a kill.
                if is_unsent_successor(&name.file) {
                    let recorded = DirectoryRecord::load(&name.file).unwrap_or_default().renamed_from;
                    old_names =
                        recorded.into_iter().filter(|(old, _)| *old != name.relative).chain(old_names).collect();
                }
                // Its old capture could not tell the new path after a link and a deletion, or has ended with an earlier run.
                for old in old_names.keys() {
                    self.registry.rotations.note_move(old, &name.relative);
                }
                DirectoryRecord::store(&name.file, &directory.root, &directory.excluded, old_names);
                directory.record_own_start(&name.file);
                if let Some(condition) = &*self.registry.whole_condition.locked() {
                    DirectoryRecord::set_condition(&name.file, Some(condition));
                }
            }
            _ => DirectoryRecord::remove(&name.file),
        }
        Arc::new(Database { name, capture, has_stopped, guard })
    }

    fn old_names_of(&self, name: &Named) -> BTreeMap<String, StreamEnd> {
        let mut old_names = self.registry.renames.old_names_of(&name.file);
        old_names.remove(&name.relative);
        old_names
    }
}

impl Host for Launcher {
    type Handle = Arc<Database>;

    fn note_sequence(&mut self, files: &[PathBuf]) {
        let root = &self.directory.as_ref().expect("only a directory is examined").root;
        self.registry.rotations.note_events(files.iter().filter_map(|file| file.strip_prefix(root).ok()?.to_str()));
    }

    fn await_folders(&mut self, files: &BTreeSet<PathBuf>) {
        let root = &self.directory.as_ref().expect("only a directory gains members").root;
        let started = Instant::now();
        for file in files.iter().filter(|file| !self.saves.was_in_series(file, started)) {
            let replaces_database = self.setup.has_predecessor(file);
            let is_in_new_folder = file.parent().is_some_and(|folder| folder != root && arrival::is_new(folder));
            if replaces_database || is_in_new_folder || !self.registry.namesakes(file).is_empty() {
                arrival::await_folder(file, replaces_database, started);
            }
        }
    }

    fn start(&mut self, file: &Path) -> Result<Option<Arc<Database>>> {
        let namesakes = self.registry.namesakes(file);
        let replaces_database = self.setup.has_predecessor(file);
        let directory = self.directory.as_ref().expect("only a directory gains members");
        // The examination may have found it under its new name before the event of the move.
        let was_deferred = self.deferred.remove(file);
        if !was_deferred && has_stream(&OsFiles::default(), file) && namesakes.iter().any(|it| it.capture.has_left()) {
            self.deferred.insert(file.to_owned());
            return Ok(None);
        }
        let name = directory.name(file)?;
        // Before anything can fail, or the next start would take this run for another machine's.
        directory.record_own_start(file);
        // The program's backup can bring back a database, and its mirror, after an operator has deleted its stream.
        let has_no_stream = self.registry.listed.get().is_some_and(|listed| !listed.contains(&name.relative));
        if has_no_stream && !replaces_database && bound_url(file).is_some_and(|url| url == name.url) {
            // The start of its capture reports a mirror that has stayed.
            drop(discard_moved_mirror(file, Options { timeout: Duration::ZERO, ..self.options.clone() }));
        }
        // A new database claims no stream that this run has not had, so only a folder above it can have another owner.
        let is_listed = !name.relative.contains('/');
        // A start in an outage leaves a replacement of the last run to this one.
        let is_replacement = replaces_database || is_unlogged_successor(file);
        self.registry.rotations.note_join(&name.relative, is_replacement);
        if is_replacement {
            self.registry.rotations.note_age(&name.relative, Age::of(file));
        }
        let (launch, options, mut setup) = self.prepare(name, is_listed);
        // A cut needs every member logged at once, so the other waits then precede only the upload.
        let awaited = if setup.file_guard.is_some() { Awaited::NewNames } else { Awaited::All };
        setup.replacement_guard = Some(self.replacement_guard(&launch.name, awaited));
        self.leftovers.remove_now(file);
        let database = match Capture::start_new(&launch.name.url, file, options, setup) {
            Err(_) if !file.is_file() => return Ok(None),
            // The program has made the folder read-only since the examination. The next one reports that.
            Err(_) if has_no_place_for_folder(&OsFiles::default(), file) => return Ok(None),
            // The program is still changing the folder.
            Err(error) if is_interference(&error) && arrival::is_arriving(file) => return Ok(None),
            started => self.complete(launch, started?),
        };
        note!("capturing {} to {}", file.display(), database.name.url);
        if self.setup.retention.is_none() && self.registry.files.get().is_none() && !replaces_database {
            // One that has just left may have been renamed to this file.
            let mut others = self.registry.list_left();
            others.extend(self.registry.databases.locked().clone());
            warn_of_default_window(file, others.iter().filter_map(|it| it.capture.retention()));
        }
        self.registry.databases.locked().push(database.clone());
        descriptors::warn_if_scarce(self.registry.databases.locked().len());
        self.registry.renames.note_arrival(&database.name.relative);
        Ok(Some(database))
    }

    fn wake(&mut self, database: &Arc<Database>) {
        // The member stays among those that responses wait for, reports the failure, and is tried again at each tick.
        drop(database.capture.wake());
    }

    fn try_sleep(&mut self, database: &Arc<Database>) -> bool {
        database.has_events() && database.capture.try_sleep()
    }

    fn keep_awake(&mut self, database: &Arc<Database>, is_watched: bool) {
        if !is_watched || !database.has_events() || database.capture.needs_waking() {
            self.wake(database);
        }
    }

    fn check_sleep(&mut self, database: &Arc<Database>) -> bool {
        database.capture.check_sleep()
    }

    fn remove_if_deleted(&mut self, database: &Arc<Database>) -> bool {
        let is_removed = self.await_removal(database);
        if is_removed {
            self.begin_end(database);
        }
        is_removed
    }

    fn lingers(&self, database: &Arc<Database>) -> bool {
        database.capture.lingers()
    }

    fn check_replaced(&mut self) -> Result<()> {
        for file in std::mem::take(&mut self.replaced) {
            // First, so that a commit just before the close is seen.
            let is_open = file.is_open();
            let unchanged = file.require_unchanged()?;
            self.replaced.extend(is_open.then_some(unchanged));
        }
        Ok(())
    }

    fn conclude(&mut self, database: &Arc<Database>) -> bool {
        self.conclude_within(database, Duration::ZERO)
    }

    fn is_stored(&self, database: &Arc<Database>) -> bool {
        database.capture.is_file_replicated()
    }

    fn last_path(&self, database: &Arc<Database>) -> Option<PathBuf> {
        database.capture.last_path()
    }

    fn has_freed_name(&self, database: &Arc<Database>) -> bool {
        // A catalog records the deletion, and the empty file as a file.
        database.capture.has_freed_name() && self.registry.files.get().is_none()
    }

    fn awaits_record_of_rename(&self, database: &Arc<Database>) -> bool {
        self.registry.files.get().is_none() && self.is_renamed(database)
    }

    fn has_nothing_pending(&self, database: &Arc<Database>) -> bool {
        database.capture.has_nothing_pending()
    }

    fn has_replaced(&self) -> bool {
        !self.replaced.is_empty()
    }

    fn stop_program(&mut self) {
        self.is_stopping = true;
        (self.stop_program)();
    }
}
